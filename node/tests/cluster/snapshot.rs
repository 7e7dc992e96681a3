//! A follower was away until the leader had purged the entries that it needs.

use std::time::Instant;

use crate::harness::{Cluster, Plan, Rounds, until, writers::Writers};

/// The number of entries that a node keeps in its log after a snapshot.
pub(crate) const ENTRIES_KEPT: u64 = 256;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_a_follower_that_was_away_returns_by_snapshot_during_writes() {
    // `CAPSTAN_ROUNDS` is a number of writes here.
    let rounds = Rounds::or(10_000);
    let timing = if rounds.is_long { "snapshot_bytes = \"16MiB\"" } else { "snapshot_bytes = \"256KiB\"" };
    let mut cluster = Cluster::start_as(Plan { timing, ..Plan::default() }).await;
    let leader = cluster.leader().await;
    let away = cluster.others(leader)[0];
    // Many writers make large batches: more writes a second, but few entries, which the purge counts.
    let writers = Writers::start(&cluster, if rounds.is_long { 256 } else { 32 });
    writers.progress(1_000).await;
    let left_at = cluster.node(away).status().await.unwrap().last_log;
    cluster.node(away).kill();

    let begun = Instant::now();
    // In steps, because a million writes take longer than the limit of one wait.
    for _ in 0..rounds.count / 1_000 {
        writers.progress(1_000).await;
    }
    let took = begun.elapsed();
    // With a snapshot the leader purges the entries that the follower needs, except those that it is trying
    // to send. That attempt has failed by the next snapshot.
    let first = snapshot_past(left_at + 2 * ENTRIES_KEPT, &cluster).await;
    snapshot_past(first, &cluster).await;

    let returned = Instant::now();
    cluster.node(away).start();
    cluster.node(away).ready().await;
    let leader = cluster.leader().await;
    let goal = cluster.node(leader).status().await.unwrap().committed;
    let node = cluster.node(away);
    let status =
        until("the follower to catch up", async || node.status().await.filter(|s| s.applied >= goal)).await;
    let back_after = returned.elapsed();
    assert!(node.logged("installing a snapshot") > 0, "it came back by log alone: {status:?}");
    assert!(status.snapshot > left_at, "{status:?}");

    let installed = status.snapshot;
    let agreed_at = cluster.states_agree(installed, async || writers.progress(50).await).await;
    let summary = writers.stop_and_verify().await;
    println!(
        "{} writes in {took:.1?} ({:.0} a second) while node {away} was away at index {left_at}; back by a snapshot of \
         {installed}, level at {goal} after {back_after:.1?}; states equal at {agreed_at}; {summary}",
        rounds.count,
        rounds.count as f64 / took.as_secs_f64(),
    );
    cluster.end().await;
}

/// Waits until the leader has a snapshot beyond `index`, and returns the index of that snapshot.
pub(crate) async fn snapshot_past(index: u64, cluster: &Cluster) -> u64 {
    until("a snapshot of the leader", async || {
        let leader = cluster.leader().await;
        let status = cluster.nodes.iter().find(|node| node.id == leader)?.status().await?;
        (status.snapshot > index).then_some(status.snapshot)
    })
    .await
}
