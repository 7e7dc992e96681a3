//! Three nodes in one process, through the interfaces for the layers above and for peers.

use std::time::Duration;

use capstan_model::ids::{ClusterId, DiskId, Incarnation};
use capstan_raft_store::{
    handle::{Consistency, ProposeError, ProposeOptions, ReadError},
    peer::{Channel, Introduction, PeerIdentity},
    timing::Timing,
};
use capstan_testing::three_nodes::{Cluster, put, put_command, revision, until};

#[tokio::test]
async fn every_node_reads_the_writes_of_all_nodes() {
    let cluster = Cluster::start().await;
    for node in [1, 2, 3] {
        let written = put(cluster.node(node), "a", 10).await.unwrap();
        for reader in [1, 2, 3] {
            assert_eq!(revision(cluster.node(reader), "a").await, Some(written), "{node} to {reader}");
        }
    }
}

#[tokio::test]
async fn a_leader_without_a_quorum_neither_writes_nor_reads_and_the_others_do() {
    let cluster = Cluster::start().await;
    let old = cluster.leader().await;
    let others: Vec<u64> = [1, 2, 3].into_iter().filter(|node| *node != old).collect();
    let before = put(cluster.node(old), "a", 10).await.unwrap();
    cluster.net.isolate(old);
    let (on_old, read_on_old, by_other) = tokio::join!(
        put(cluster.node(old), "a", 10),
        cluster.node(old).read(Consistency::Linearizable),
        put(cluster.node(others[0]), "a", 10),
    );
    assert!(on_old.is_err(), "{on_old:?}");
    assert!(matches!(read_on_old, Err(ReadError::NoLeader { .. })), "{read_on_old:?}");
    let after = by_other.expect("the others elect and write within the deadline");
    assert!(after > before);
    assert_eq!(revision(cluster.node(others[1]), "a").await, Some(after));
    cluster.net.heal();
    // The entry of the old leader was never committed. If its write takes effect at all, it does so later.
    assert!(revision(cluster.node(old), "a").await >= Some(after));
    put(cluster.node(old), "b", 10).await.expect("it writes through the new leader");
}

/// With `ReadPolicy::LeaseRead`, openraft lets a leader confirm reads alone until its lease ends. Such reads
/// may be stale if the clocks of two nodes drift. The simulator cannot show that, because its timers do not
/// drift.
#[tokio::test]
async fn a_leader_that_is_cut_off_confirms_no_read_within_its_lease() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    // The quorum behind this write renews the lease.
    put(cluster.node(leader), "a", 10).await.unwrap();
    cluster.net.isolate(leader);
    let lease = Timing::default().election_max;
    let read = tokio::time::timeout(lease, cluster.node(leader).read(Consistency::Linearizable)).await;
    assert!(!matches!(read, Ok(Ok(_))), "no other node has confirmed it");
}

#[tokio::test]
async fn a_follower_that_was_away_catches_up_within_the_frame_limit() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let away = if leader == 3 { 2 } else { 3 };
    cluster.net.isolate(away);
    let largest = capstan_model::machine::command::COMMAND_BYTES_MAX - 64;
    // Apply refuses such large values, but the log carries them.
    for bytes in [largest, 900 << 10, 900 << 10, largest, largest] {
        let told = cluster.node(leader).propose(put_command("big", bytes), ProposeOptions::client()).await;
        told.expect("two of three commit it").reply.expect_err("apply refuses it");
    }
    let last = put(cluster.node(leader), "a", 10).await.unwrap();
    cluster.net.heal();
    let follower = cluster.node(away).clone();
    let name = "a".parse().unwrap();
    until("it has caught up", || {
        follower.view().state().variables.get(&name).is_some_and(|variable| variable.revision == last)
    })
    .await;
}

#[tokio::test]
async fn a_wiped_voter_is_refused_and_founds_nothing() {
    let mut cluster = Cluster::start().await;
    let written = put(cluster.node(2), "a", 10).await.unwrap();
    cluster.stop(1).await;
    cluster.wipe(1);
    cluster.up(1).await;
    let wiped = cluster.node(1).clone();
    let refusal = cluster.service(2).admit(&cluster.introduction(1)).unwrap_err().to_string();
    assert!(refusal.contains("needs a new node id"), "{refusal}");
    assert_eq!(revision(cluster.node(2), "a").await, Some(written), "the others continue");
    put(cluster.node(3), "b", 10).await.unwrap();
    let status = wiped.status();
    assert_eq!((status.cluster_id, status.last_log, status.term), (None, 0, 0), "it took no part");
}

#[tokio::test]
async fn a_voter_with_data_keeps_the_founder_from_founding() {
    let mut cluster = Cluster::down();
    cluster.net.fake_non_empty_directory(3);
    for node in [1, 2, 3] {
        cluster.up(node).await;
    }
    until("the response to the bootstrapping node", || cluster.net.non_empty_replies() > 0).await;
    // Bootstrapping a cluster takes a third of this time.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.net.non_empty_replies(), 1, "the founder calls only once");
    for node in [1, 2, 3] {
        let status = cluster.node(node).status();
        assert_eq!((status.term, status.voters, status.cluster_id), (0, vec![], None), "node {node}");
    }
}

#[tokio::test]
async fn a_peer_is_known_by_cluster_disk_and_incarnation() {
    let cluster = Cluster::start().await;
    let one = cluster.service(1);
    let introduction = cluster.introduction(2);
    let admit = |identity| one.admit(&Introduction { identity, ..introduction.clone() });
    let identity = introduction.identity.clone();
    assert_eq!(admit(identity.clone()), Ok(()));
    let incarnation = identity.incarnation;
    let cases = [
        ("another cluster", PeerIdentity { cluster: Some(ClusterId(5)), ..identity.clone() }),
        ("another disk", PeerIdentity { disk: DiskId(5), ..identity.clone() }),
        (
            "an older incarnation",
            PeerIdentity {
                incarnation: Incarnation { boot: incarnation.boot - 1, ..incarnation },
                ..identity.clone()
            },
        ),
        (
            "a copy of this incarnation",
            PeerIdentity {
                incarnation: Incarnation { nonce: incarnation.nonce + 1, ..incarnation },
                ..identity.clone()
            },
        ),
        ("this node itself", one.identity()),
        ("another version", PeerIdentity { cluster_version: 99, ..identity.clone() }),
    ];
    for (name, peer) in cases {
        assert!(admit(peer).is_err(), "{name}");
    }
    let next = Incarnation { boot: incarnation.boot + 1, nonce: incarnation.nonce + 1, ..incarnation };
    assert_eq!(admit(PeerIdentity { incarnation: next, ..identity }), Ok(()));
}

#[tokio::test]
async fn a_stopped_node_releases_its_folder_and_refuses_writes() {
    let mut cluster = Cluster::start().await;
    let written = put(cluster.node(1), "a", 10).await.unwrap();
    let stopped = cluster.node(3).clone();
    cluster.stop(3).await;
    assert_eq!(put(&stopped, "a", 10).await, Err(ProposeError::ShuttingDown));
    drop(stopped);
    cluster.up(3).await;
    assert_eq!(revision(cluster.node(3), "a").await, Some(written));
}

/// A task that never yields would block the runtime, so the test waits outside of it.
#[test]
fn a_founder_can_be_stopped_before_the_cluster_has_its_id() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let mut cluster = {
        let _inside = runtime.enter();
        Cluster::down()
    };
    let (stopped, waits) = std::sync::mpsc::channel();
    runtime.spawn(async move {
        // All voters report that they are empty, and no leader can be elected.
        cluster.net.mute(Channel::Raft);
        for node in [1, 2, 3] {
            cluster.up(node).await;
        }
        let founder = cluster.node(1).clone();
        until("it has founded", || !founder.status().voters.is_empty()).await;
        founder.shutdown().await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        stopped.send(()).expect("the test waits");
    });
    let ended = waits.recv_timeout(Duration::from_secs(60));
    runtime.shutdown_background();
    ended.expect("the runtime is not blocked");
}
