//! People read the output of a failed job, approve a request, and stop one.

use crate::ui::{reader::Reader, world::World};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_output_of_a_failed_job_is_one_tap_behind_the_link_to_its_request() {
    let Some(readers) = Reader::both().await else { return };
    let world = World::start().await;
    let failed = world.upgrade(&world.client(), &["web-01", "web-03"]).await;
    assert_eq!(world.ended(&failed).await.state, "FAIL");
    for mut reader in readers {
        reader.open(&world.page(1, &format!("requests/{failed}"))).await;
        for part in ["start-agent", "web-03", "4 tries", "address already in use"] {
            reader.has_in_sight("#problems .problem", part).await;
        }
        reader.looks_right("request-failed").await;

        reader.tap("#problems a", "start-agent").await;
        reader.has_in_sight("[data-output]", "waiting for agentd 4.1 to end (pid 811)").await;
        reader.looks_right("request-failed-output").await;

        reader.tap("#find-grep", "").await;
        reader.write("listen.+use").await;
        reader.press("Enter").await;
        reader.sees(".output .end a", "Show the last lines").await;
        reader.no_longer_sees("[data-output]", "waiting for agentd").await;
        reader.sees("[data-output]", "address already in use").await;
        reader.looks_right("request-output-search").await;
        reader.tap(".output .end a", "Show the lines around each match").await;
        reader.sees("[data-output]", "waiting for agentd").await;
    }
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_approval_takes_one_tap_and_a_confirmation() {
    let Some(readers) = Reader::both().await else { return };
    let world = World::start().await;
    // On the page of the request, and on the first page.
    for (mut reader, place) in readers.into_iter().zip(["#problems", "#approvals"]) {
        let id = world.asking(&world.client(), &["web-01"]).await;
        let path = if place == "#problems" { format!("requests/{id}") } else { String::new() };
        let state = |step: &str| format!("approval-in-{}-{step}", &place[1..]);
        reader.open(&world.page(1, &path)).await;
        reader.has_in_sight(place, "The build is ready. Release it?").await;
        reader.looks_right(&state("wanted")).await;

        reader.tap(&format!("{place} button"), "Approve").await;
        reader.sees("#ask", &id).await;
        reader.looks_right(&state("question")).await;
        reader.tap("#ask button", "Approve").await;
        reader.no_longer_sees(place, "Release it?").await;
        let request = world.ended(&id).await;
        assert_eq!((&*request.state, request.decisions[0].approved), ("COMPLETE", true));
        if place == "#problems" {
            reader.sees("#head", "Complete").await;
        }
        reader.looks_right(&state("given")).await;
    }
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_stopped_with_one_tap_and_a_confirmation() {
    let Some(readers) = Reader::both().await else { return };
    let world = World::start().await;
    for mut reader in readers {
        let id = world.upgrade(&world.client(), &["web-01", "db-09"]).await;
        reader.open(&world.page(2, &format!("requests/{id}"))).await;
        reader.sees("#steps", "loading the cache").await;
        reader.looks_right("request-running").await;

        reader.tap("#head button", "Stop").await;
        reader.sees("#ask", &id).await;
        reader.looks_right("stop-question").await;
        reader.tap("#ask button", "Stop").await;
        reader.sees("#head", "Stopped").await;
        reader.looks_right("request-stopped").await;
        assert_eq!(world.detail(&id).await.state, "STOPPED");
    }
    world.cluster.end().await;
}
