//! Nodes identify the other end, and refuse strangers.

use std::{sync::atomic::Ordering, time::Instant};

use bytes::Bytes;
use capstan_model::{ids::NodeId, machine::versions};
use capstan_raft_store::peer::{Introduction, PeerReply, PeerRequest};
use tokio::net::TcpListener;

use crate::peer_net::ends::{A, B, End, PATIENCE, identity, is_unreachable, pair, raft};

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_dialler_gets_the_reason() {
    let (a, mut b) = pair().await;
    b.service.enemies.lock().unwrap().push(A);
    let response = a.append(B, "x").await;
    assert!(is_unreachable(&response, "node 1 is no member"), "{response:?}");
    b.service.enemies.lock().unwrap().clear();
    assert_eq!(a.append_until_answered(B, b"y").await, PeerReply::Raft("y".into()));
    assert_eq!(b.seen.recv().await, Some((A, PeerRequest::Append("y".into()))), "x never arrived");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dialler_may_refuse_its_peer() {
    let (a, mut b) = pair().await;
    a.service.enemies.lock().unwrap().push(B);
    let response = a.append(B, "x").await;
    assert!(is_unreachable(&response, "node 2 is no member"), "{response:?}");
    assert!(b.seen.try_recv().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn another_node_than_the_dialled_one_is_refused() {
    let b = End::start(B, "127.0.0.1:0", &[]).await;
    let a = End::start(A, "127.0.0.1:0", &[(NodeId(3), b.address)]).await;
    let response = a.append(NodeId(3), "x").await;
    assert!(is_unreachable(&response, "node 2 responded where node 3 was dialled"), "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_dials_itself_is_refused() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let a = End::start(A, &address.to_string(), &[(B, address)]).await;
    let response = a.append(B, "x").await;
    assert!(is_unreachable(&response, "same id"), "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn both_ends_learn_the_key_and_the_address_of_the_other() {
    let (a, b) = pair().await;
    assert_eq!(a.append(B, "x").await, raft(b"x"));
    for (end, other) in [(&a, &b), (&b, &a)] {
        let met = end.service.met.lock().unwrap();
        let expected = Introduction {
            identity: identity(other.service.node),
            key: Some(other.key),
            newest: versions::NEWEST,
            address: Some(other.address.to_string().into()),
        };
        assert_eq!(met.first(), Some(&expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_has_moved_is_found_at_its_new_address() {
    let a = End::start(A, "127.0.0.1:0", &[]).await;
    for payload in [b"x", b"y"] {
        let b = End::start(B, "127.0.0.1:0", &[]).await;
        a.service.addresses.lock().unwrap().insert(B, b.address.to_string());
        assert_eq!(a.append_until_answered(B, payload).await, PeerReply::Raft(Bytes::from_static(payload)));
        b.net.close();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_peer_is_disconnected_and_gets_the_reason() {
    let (a, mut b) = pair().await;
    assert_eq!(a.append(B, "x").await, raft(b"x"));
    b.service.enemies.lock().unwrap().push(A);
    let start = Instant::now();
    let refused = loop {
        match a.append(B, "y").await {
            Ok(_) => assert!(start.elapsed() < PATIENCE, "it still serves a removed node"),
            Err(error) => break error.to_string(),
        }
    };
    assert!(refused.contains("node 1 is no member"), "{refused}");
    while b.seen.try_recv().is_ok() {}
    assert!(a.append(B, "z").await.is_err());
    assert!(b.seen.try_recv().is_err(), "no later call arrives");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_learns_who_says_that_it_was_removed() {
    let (a, b) = pair().await;
    b.service.enemies.lock().unwrap().push(A);
    assert!(a.append(B, "x").await.is_err());
    assert!(a.service.removals.lock().unwrap().is_empty(), "the reason of another refusal may go away");

    b.service.has_removed_enemies.store(true, Ordering::Relaxed);
    let start = Instant::now();
    while a.service.removals.lock().unwrap().is_empty() {
        assert!(start.elapsed() < PATIENCE, "it does not learn of its removal");
        let response = a.append(B, "x").await;
        assert!(is_unreachable(&response, "node 1 is no member"), "{response:?}");
        tokio::task::yield_now().await;
    }
    let expected = (b.key, "node 1 is no member of the cluster, as far as node 2 knows".to_owned());
    assert_eq!(a.service.removals.lock().unwrap().first(), Some(&expected));
}

#[tokio::test(flavor = "multi_thread")]
async fn before_the_cluster_knows_keys_nodes_prove_a_common_secret() {
    let cases = [
        (Some("s"), Some("s"), None),
        (Some("s"), Some("t"), Some("nodes 2 and 1 have different values of peer.secret")),
        (None, Some("s"), Some("node 2 has peer.secret: give node 1 the same value")),
        (Some("s"), None, Some("node 1 has peer.secret: give node 2 the same value")),
    ];
    for (of_a, of_b, refused) in cases {
        let b = End::start_with(B, "127.0.0.1:0", &[], of_b).await;
        let a = End::start_with(A, "127.0.0.1:0", &[(B, b.address)], of_a).await;
        let response = a.append(B, "x").await;
        match refused {
            None => assert_eq!(response, raft(b"x")),
            Some(reason) => assert!(is_unreachable(&response, reason), "{response:?}"),
        }
        // Later the keys are enough.
        for end in [&a, &b] {
            end.service.refuses_plain.store(true, Ordering::Relaxed);
        }
        assert_eq!(a.append_until_answered(B, b"y").await, PeerReply::Raft("y".into()));
    }
}
