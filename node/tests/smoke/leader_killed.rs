//! Nodes are killed while clients write.

use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::harness::{Cluster, Rounds, Spread, writers::Writers};

const WRITERS: usize = 64;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_costs_a_pause_and_no_write() {
    let rounds = Rounds::or(3);
    let mut cluster = Cluster::start().await;
    let writers = Writers::start(&cluster, WRITERS);
    let mut pauses = Vec::new();
    let mut rng = SmallRng::seed_from_u64(1);
    for round in 1..=rounds.count {
        // A random number of writes makes the moment of the kill random.
        writers.progress(rng.random_range(64..1_000)).await;
        let leader = cluster.leader().await;
        let killed = Instant::now();
        cluster.node(leader).kill();
        let pause = pause(&writers, killed, Instant::now()).await;
        println!("kill {round}: node {leader} led, writes paused for {} ms", pause.as_millis());
        pauses.push(pause);
        cluster.node(leader).start();
        cluster.all_ready().await;
    }
    let summary = writers.stop_and_verify().await;
    let pauses = Spread::of(pauses);
    println!("killed leaders: pause {pauses}; {summary}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_killed_nodes_come_back_with_every_write() {
    let rounds = Rounds::or(2);
    let mut cluster = Cluster::start().await;
    let writers = Writers::start(&cluster, WRITERS);
    let mut pauses = Vec::new();
    let mut rng = SmallRng::seed_from_u64(1);
    for round in 1..=rounds.count {
        writers.progress(rng.random_range(64..1_000)).await;
        let killed = Instant::now();
        for node in &mut cluster.nodes {
            node.kill();
        }
        let dead = Instant::now();
        for node in &mut cluster.nodes {
            node.start();
        }
        let pause = pause(&writers, killed, dead).await;
        println!("round {round}: all killed and started, writes paused for {} ms", pause.as_millis());
        pauses.push(pause);
        cluster.all_ready().await;
    }
    let summary = writers.stop_and_verify().await;
    println!("all nodes killed: pause {}; {summary}", Spread::of(pauses));
    cluster.end().await;
}

/// The time from `killed` to the first success of a write that was sent after `dead`.
async fn pause(writers: &Writers, killed: Instant, dead: Instant) -> Duration {
    dead.duration_since(killed) + writers.first_success_after(dead).await
}
