//! The sizes and times of the pages of a request with 10,000 jobs.
//!
//! The test only prints the times, since they depend on the machine. To compare them with their goals, test a
//! release build: `CAPSTAN_BIN=target/release/capstan`.

use std::time::Instant;

use capstan_client::{Client, ReadOptions, cluster::RequestOutline};
use serde_json::json;

use crate::{
    browser::look::Size,
    harness::{until, wire::Wire},
    ui::{
        reader::Reader,
        world::{World, start},
    },
};

/// With the jobs that Capstan adds, a request for this many hosts has 9,998 jobs.
const HOSTS: usize = 1_427;
/// The largest page, without compression.
const PAGE_BYTES_MAX: usize = 60_000;
/// The number of reads of each page. The shortest time counts.
const READS: usize = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pages_of_a_request_with_10_000_jobs_are_small() {
    let Some(readers) = Reader::both().await else { return };
    let world = World::start().await;
    let client = world.client();
    let hosts: Vec<String> = (1..=HOSTS).map(|number| format!("host-{number:04}")).collect();
    let id = start(&client, "check-fleet", json!({ "hosts": hosts })).await;
    let outline = outline_of(&client, &id).await;
    let step = |name: &str| {
        let step = outline.items.iter().find(|step| step.name == name);
        step.unwrap_or_else(|| panic!("the request has no step {name}")).id.clone()
    };
    let probe = step("probe");
    let hosts = step("hosts");
    let queries = [
        ("timeline", "?view=timeline".to_owned()),
        ("job", format!("?job={probe}")),
        ("hosts", format!("?in={hosts}")),
        ("graph", "?view=graph".to_owned()),
        ("graph-job", format!("?view=graph&job={probe}")),
        ("output", "?view=output".to_owned()),
        ("events", "?view=events".to_owned()),
        ("spec", "?view=spec".to_owned()),
    ];
    let mut page = OnePage { wire: Wire::to(world.cluster.nodes[0].http), id: id.clone() };
    let mut largest = Vec::new();
    for (_, query) in &queries {
        largest.push(page.read(query).await.0);
    }
    for mut reader in readers {
        reader.checks_accessibility = false;
        for (name, query) in &queries {
            reader.open(&world.page(1, &format!("requests/{id}{query}"))).await;
            reader.sees("#head", "check-fleet").await;
            reader.looks_right(&format!("large-request-{name}")).await;
        }
    }

    client.stop_request(&id).await.unwrap();
    world.ended(&id).await;
    // The node may have closed the idle connection meanwhile.
    page.wire = Wire::to(world.cluster.nodes[0].http);
    for ((name, query), bytes) in queries.iter().zip(&mut largest) {
        let mut shortest = f64::MAX;
        for _ in 0..READS {
            let (read, millis) = page.read(query).await;
            *bytes = (*bytes).max(read);
            shortest = shortest.min(millis);
        }
        println!("{name}: {bytes} bytes of at most {PAGE_BYTES_MAX}, {shortest:.1} ms (goal: 20 ms)");
    }
    time_on_a_slow_phone(&world.page(1, &format!("requests/{id}?view=graph"))).await;
    assert!(largest.iter().all(|bytes| *bytes <= PAGE_BYTES_MAX), "too many bytes: {largest:?}");
    world.cluster.end().await;
}

/// The outline of a request, once one job has failed and hundreds are complete.
async fn outline_of(client: &Client, id: &str) -> RequestOutline {
    until("a failed job, and complete ones", async || {
        let outline = client.request_outline(id, ReadOptions::default()).await.unwrap();
        let count = |state: &str| outline.counts.get(state).copied().unwrap_or(0);
        (count("FAIL") > 0 && count("COMPLETE") >= 300).then_some(outline)
    })
    .await
}

/// The page of a request, read without a browser.
struct OnePage {
    wire: Wire,
    id: String,
}

impl OnePage {
    /// Returns the size in bytes, and the time in milliseconds.
    async fn read(&mut self, query: &str) -> (usize, f64) {
        // With `stale`, the node does not wait for other nodes.
        let path = format!("/ui/requests/{}{query}&consistency=stale", self.id);
        let begun = Instant::now();
        let response = self.wire.call("GET", &path, &[], b"").await.unwrap();
        let millis = begun.elapsed().as_secs_f64() * 1_000.0;
        assert_eq!(response.status, 200, "{}", response.text());
        (response.body.len(), millis)
    }
}

/// Prints the time until a graph shows, the first time and with the script and the style in the cache.
async fn time_on_a_slow_phone(url: &str) {
    let mut reader = Reader::start(Size::Phone).await.expect("the test has used a browser");
    reader.browser.slow_down(&reader.page).await;
    // The last part of the page, behind the graph.
    reader.browser.time_until(&reader.page, "#command").await;
    for visit in ["first", "second"] {
        reader.open(url).await;
        reader.sees("#graph", "hosts").await;
        let millis = reader.until("the time of the graph", "window.shownAfter ?? null").await;
        let millis = millis.as_f64().unwrap_or(f64::NAN);
        println!("slow phone, {visit} visit: the graph shows after {millis:.0} ms (goal: 1500 ms)");
    }
}
