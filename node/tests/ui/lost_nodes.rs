//! Pages whose node is lost, or has no leader.

use crate::ui::{reader::Reader, world::World};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_survives_the_loss_of_its_node() {
    let Some(readers) = Reader::both().await else { return };
    let mut world = World::start().await;
    for mut reader in readers {
        let id = world.asking(&world.client(), &["web-01"]).await;
        let path = format!("requests/{id}");
        reader.open(&world.page(1, &path)).await;
        reader.sees("#live.good", "live").await;

        world.cluster.node(1).kill();
        // The browser itself logs calls that fail, or that come before the node is ready.
        reader.expect(&["net::ERR_", "status of 503"]);
        reader.sees("#lost", "Node n1 does not respond.").await;
        reader.sees("#problems", "Release it?").await;
        reader.looks_right("node-lost").await;

        world.cluster.node(2).client().pause_request(&id).await.unwrap();
        world.cluster.node(1).start();
        reader.sees("#head", "Paused").await;
        reader.no_longer_sees("#lost", "").await;
        reader.looks_right("node-back").await;

        world.cluster.all_ready().await;
        world.cluster.node(1).kill();
        reader.tap("#lost a", "node n2").await;
        reader.sees("#head", "Paused").await;
        assert_eq!(reader.run("location.href").await, world.page(2, &path));
        world.cluster.node(1).start();
        world.cluster.all_ready().await;
    }
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_leader_pages_show_the_last_state() {
    let Some(readers) = Reader::both().await else { return };
    let mut world = World::start().await;
    let id = world.asking(&world.client(), &["web-01"]).await;
    for mut reader in readers {
        reader.open(&world.page(1, "")).await;
        reader.sees("#live.good", "live").await;
        for node in [2, 3] {
            world.cluster.node(node).kill();
        }
        reader.sees("#leaderless", "Changes are not possible").await;
        reader.sees("#live.again", "state of").await;
        // Other pages open too.
        reader.open(&world.page(1, &format!("requests/{id}"))).await;
        reader.sees("#problems", "Release it?").await;
        reader.sees("#leaderless", "No leader for").await;
        reader.looks_right("no-leader").await;

        for node in [2, 3] {
            world.cluster.node(node).start();
        }
        world.cluster.all_ready().await;
        reader.no_longer_sees("#leaderless", "").await;
        reader.sees("#live.good", "live").await;
    }
    world.cluster.end().await;
}
