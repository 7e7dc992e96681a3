//! Many open pages. A browser has at most six connections to a node, and each visible page keeps one.

use std::time::Instant;

use crate::ui::{reader::Reader, world::World};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_tabs_work_side_by_side() {
    let Some(readers) = Reader::both().await else { return };
    let world = World::start().await;
    for mut reader in readers {
        let id = world.asking(&world.client(), &["web-01"]).await;
        let request = format!("requests/{id}");
        let graph = format!("{request}?view=graph");
        let paths =
            [&*request, "", "requests", "processes", "cluster", "events", "specs", "variables", "access"];
        let mut tabs = Vec::new();
        let mut slowest = 0;
        for path in paths.into_iter().chain([&*graph]) {
            let begun = Instant::now();
            tabs.push(reader.open_beside(&world.page(1, path)).await);
            reader.sees("#live.good", "live").await;
            slowest = slowest.max(begun.elapsed().as_millis());
        }
        println!("at {} px, the slowest of ten tabs was live after {slowest} ms", reader.size.width());

        // Before it is the empty tab with which the browser began.
        let first = tabs[1].clone();
        let is_hidden = reader.browser.run(&first, "document.hidden").await;
        assert_eq!(is_hidden, true, "this browser does not hide tabs behind others");
        world.approve(&world.client(), &id).await;
        world.ended(&id).await;
        reader.sees("#head", "Complete").await;
        reader.switch_to(&first).await;
        reader.sees("#head", "Complete").await;
        reader.looks_right("tab-in-front-again").await;
    }
    world.cluster.end().await;
}
