//! Everything works without a mouse.

use crate::ui::{reader::Reader, world::World};

/// The last line of a job that fails on this host.
const ERROR: &str = "address already in use";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_lead_from_the_first_page_to_the_output_of_a_failed_job() {
    let Some(readers) = Reader::both().await else { return };
    let world = World::start().await;
    let failed = world.upgrade(&world.client(), &["web-01", "web-03"]).await;
    world.ended(&failed).await;
    for mut reader in readers {
        // The address of the node alone leads to the first page.
        reader.open(&format!("http://{}/", world.cluster.nodes[0].http)).await;
        reader.sees("#failed", "web-03").await;
        reader.press("e l").await;
        reader.sees("[data-output]", ERROR).await;

        // The same through the list, and the page of the request.
        reader.press("g r").await;
        reader.sees("#requests-rows", "upgrade-fleet").await;
        reader.press("j Enter").await;
        reader.sees("#problems", ERROR).await;
        reader.press("e").await;
        reader.looks_right("focused-failure").await;
        reader.press("Enter").await;
        reader.sees("[data-output]", ERROR).await;

        reader.press("v").await;
        reader.sees("#graph", "check-quorum").await;
        reader.press("u").await;
        reader.sees("#requests-rows", "upgrade-fleet").await;
        reader.press("/").await;
        reader.write("type:check-fleet").await;
        reader.press("Enter").await;
        reader.sees("#requests", "No request matches.").await;
        // The focus stays in the field, where keys write text.
        reader.press("Tab ?").await;
        reader.sees("#keys", "next failure").await;
        reader.looks_right("keys").await;
        reader.press("Escape").await;
        reader.no_longer_sees("#keys", "").await;
    }
    world.cluster.end().await;
}
