//! Nodes that run and can send heartbeats, but do not get the log.

use std::{process::Command, time::Duration};

use capstan_model::{ids::NodeId, machine::versions::NEWEST};
use capstan_raft_store::{cluster::Options, handle::ClusterHandle, timing::Timing};
use capstan_testing::{
    raise,
    three_nodes::{Cluster, put, revision, until},
};

/// Heartbeats of all kinds are smaller.
const MTU: usize = 1_000;

/// A cluster, its leader and a follower.
async fn start() -> (Cluster, u64, u64) {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    (cluster, leader, if leader == 3 { 2 } else { 3 })
}

/// Whether the leader takes a node for unreachable. The placement of all work follows from this.
fn is_unreachable(leader: &ClusterHandle, node: u64) -> bool {
    let seen = leader.heartbeats().into_iter().find(|seen| seen.incarnation.node == NodeId(node));
    seen.unwrap().silence > Duration::from_secs(3)
}

#[tokio::test]
#[ignore = "slow"]
async fn a_follower_that_gets_only_small_messages_is_not_ready_not_fresh_and_not_admitted() {
    let (mut cluster, leader, follower) = start().await;
    let leading = cluster.node(leader).clone();
    let following = cluster.node(follower).clone();
    // At the first version a leader does not tell its commit index, and only the end of the lease shows it.
    raise(&leading, None).await;
    until("it has the version", || following.view().state().version() == NEWEST).await;
    cluster.net.limit_calls(leader, follower, MTU);
    put(&leading, "a", 2 * MTU).await.unwrap();
    until("it is not ready", || !following.readiness().caught_up).await;
    assert!(!following.is_acknowledged());
    assert!(following.silence() > Some(Timing::default().lag_max()));
    until("the leader takes it for unreachable", || is_unreachable(&leading, follower)).await;
    let stalled = leading.stalled_peers();
    assert!(stalled.len() == 1 && stalled[&NodeId(follower)].contains("no response"), "{stalled:?}");

    drop(following);
    cluster.stop(follower).await;
    cluster.up(follower).await;
    let following = cluster.node(follower).clone();
    let before = leading.heartbeats();
    let silence = before.iter().map(|seen| seen.silence).max().unwrap() + Duration::from_secs(2);
    until("it stays unreachable", || leading.heartbeats().iter().any(|seen| seen.silence > silence)).await;
    assert_eq!(*following.lease().borrow(), None);

    cluster.net.heal();
    until("it is ready", || following.readiness().is_ready()).await;
    assert!(leading.stalled_peers().is_empty());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_follower_behind_a_closed_port_is_unreachable_even_in_an_idle_cluster() {
    let (cluster, leader, follower) = start().await;
    cluster.net.limit_calls(leader, follower, 0);
    until("the leader takes it for unreachable", || is_unreachable(cluster.node(leader), follower)).await;
    cluster.net.heal();
    until("it reports again", || !is_unreachable(cluster.node(leader), follower)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_can_send_only_small_messages_steps_down() {
    let (cluster, leader, follower) = start().await;
    let leading = cluster.node(leader);
    for to in 1..=3 {
        cluster.net.limit_calls(leader, to, MTU);
    }
    put(leading, "a", 2 * MTU).await.unwrap_err();
    let leads = |node: u64| node != leader && cluster.node(node).leadership().borrow().is_some();
    until("another node leads", || (1..=3).any(leads)).await;
    put(cluster.node(follower), "b", 2 * MTU).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn a_follower_whose_disk_was_rolled_back_catches_up_under_the_same_leader() {
    // A new leader would repair the follower anyway, so a busy machine must not cause an election.
    let patient = |options: &mut Options| {
        options.timing.election_min = Duration::from_millis(1_200);
        options.timing.election_max = Duration::from_millis(1_600);
    };
    let mut cluster = Cluster::start().await;
    for node in 1..=3 {
        cluster.stop(node).await;
        cluster.up_with(node, patient).await;
    }
    until("all are ready", || (1..=3).all(|node| cluster.node(node).readiness().is_ready())).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    let snapshot = tempfile::tempdir().unwrap();
    // Nothing writes in an idle cluster, so the copy is consistent. It has the newest boot count.
    revision(cluster.node(follower), "a").await;
    let copied = Command::new("cp").arg("-aT").args([cluster.directory(follower), snapshot.path()]).status();
    assert!(copied.unwrap().success());
    let written = put(cluster.node(follower), "a", 10).await.unwrap();
    let has_acknowledged =
        || cluster.node(leader).peer_lags().get(&NodeId(follower)).is_none_or(|lag| *lag == 0);
    until("it has acknowledged the entry", has_acknowledged).await;
    cluster.stop(follower).await;
    cluster.roll_back(follower, snapshot);
    cluster.up_with(follower, patient).await;
    until("it is ready", || cluster.node(follower).readiness().is_ready()).await;
    assert_eq!(revision(cluster.node(follower), "a").await, Some(written));
    assert_eq!(cluster.leader().await, leader);
    for node in 1..=3 {
        cluster.stop(node).await;
    }
}
