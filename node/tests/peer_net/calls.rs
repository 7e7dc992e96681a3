//! Calls and their responses.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use capstan_model::{ids::NodeId, machine::versions};
use capstan_node::net::{
    peer::{PeerNet, PeerNetOptions},
    resolver::Resolver,
    tls::NodeKey,
};
use capstan_raft_store::peer::{Channel, PeerReply, PeerRequest, PeerService, SnapshotStep, Transport};
use futures::{StreamExt, stream::FuturesOrdered};
use tokio::net::TcpListener;

use crate::peer_net::ends::{A, B, End, PATIENCE, is_no_response, is_unreachable, pair, raft, silent};

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_answered_on_every_channel() {
    let (a, _b) = pair().await;
    for channel in Channel::ALL {
        let response = a.net.call(B, channel, PeerRequest::Append("x".into()), PATIENCE).await;
        assert_eq!(response, raft(b"x"), "{channel:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_counts_as_connected_once_it_has_responded() {
    let (a, mut b) = pair().await;
    let _held = tokio::spawn(a.append(B, "held"));
    b.seen.recv().await;
    assert!(a.net.connected_peers().is_empty());
    assert_eq!(a.append(B, "x").await, raft(b"x"));
    assert_eq!(a.net.connected_peers(), [B].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_calls_arrive_in_the_order_they_were_first_polled() {
    const CALLS: u32 = 5_000;
    let (a, mut b) = pair().await;
    // The other end holds back every third call. This must not delay the later ones.
    let payload = |i: u32| [if i.is_multiple_of(3) { b"h" } else { b"x" }, &i.to_be_bytes()[..]].concat();
    let mut calls: FuturesOrdered<_> = (0..CALLS).map(|i| a.append(B, payload(i))).collect();
    let responses = tokio::spawn(async move {
        let mut responses = Vec::new();
        while let Some(response) = calls.next().await {
            responses.push(response);
        }
        responses
    });
    for i in 0..CALLS {
        assert_eq!(b.seen.recv().await, Some((A, PeerRequest::Append(payload(i).into()))));
        if i.is_multiple_of(3) {
            b.service.held.notify_one();
            b.released.recv().await;
        }
    }
    let expected: Vec<_> = (0..CALLS).map(|i| Ok(PeerReply::Raft(payload(i).into()))).collect();
    assert!(responses.await.unwrap() == expected, "answers belong to their calls");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_call_holds_up_no_other_on_its_connection() {
    let (a, b) = pair().await;
    let held = tokio::spawn(a.append(B, "held"));
    assert_eq!(a.append(B, "x").await, raft(b"x"));
    assert!(!held.is_finished());
    b.service.held.notify_one();
    assert_eq!(held.await.unwrap(), raft(b"held"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_is_given_up_at_its_deadline_and_the_connection_stays() {
    let (a, mut b) = pair().await;
    // The deadline is too short for making the connection as well.
    assert_eq!(a.append(B, "first").await, raft(b"first"));
    let request = PeerRequest::Append("held".into());
    let response = a.net.call(B, Channel::Raft, request, Duration::from_millis(50)).await;
    assert!(is_no_response(&response), "{response:?}");
    b.service.held.notify_one();
    b.released.recv().await;
    assert_eq!(a.append(B, "x").await, raft(b"x"), "a late reply answers no other call");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_to_a_missing_peer_is_unreachable() {
    let (_silent, address) = silent();
    let a = End::start(A, "127.0.0.1:0", &[(B, address)]).await;
    let response = a.append(B, "x").await;
    assert!(is_unreachable(&response, "cannot connect"), "{response:?}");
    let response = a.append(NodeId(9), "x").await;
    assert!(is_unreachable(&response, "its address is not known"), "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_peer_is_unreachable_at_the_deadline() {
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let a = End::start(A, "127.0.0.1:0", &[(B, mute.local_addr().unwrap())]).await;
    let request = PeerRequest::ReadIndex;
    let response = a.net.call(B, Channel::Forward, request, Duration::from_millis(50)).await;
    assert!(is_unreachable(&response, "no response within"), "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_make_calls_before_it_serves() {
    let (a, mut b) = pair().await;
    let net = PeerNet::new(PeerNetOptions {
        key: Arc::new(NodeKey::generate().unwrap()),
        dial: BTreeMap::from([(B, b.address.to_string())]),
        secret: None,
        address: "a.example:8741".into(),
        newest: versions::NEWEST,
        invitation: None,
        resolver: Resolver::default(),
    });
    let call =
        |net: &dyn Transport| net.call(B, Channel::Snapshot, PeerRequest::Append("x".into()), PATIENCE);
    assert!(is_unreachable(&call(&net).await, "still starting"));
    let early = net.before_serving(Arc::clone(&a.service) as Arc<dyn PeerService>).unwrap();
    assert_eq!(call(&*early).await, raft(b"x"));
    assert_eq!(b.seen.recv().await, Some((A, PeerRequest::Append("x".into()))));
    assert!(is_unreachable(&call(&net).await, "still starting"), "the calls of others are not introduced");
    net.close();
    assert!(is_unreachable(&call(&*early).await, "shutting down"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panicking_handler_costs_one_answer() {
    let (a, _b) = pair().await;
    assert_eq!(a.append(B, "panic").await, Ok(PeerReply::Failed("the handler panicked".to_owned())));
    assert_eq!(a.append(B, "x").await, raft(b"x"));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_calls_pass_and_too_large_ones_are_refused_here() {
    let (a, _b) = pair().await;
    let large = Bytes::from(vec![7; 15 * 1024 * 1024]);
    assert!(a.append(B, large.clone()).await == Ok(PeerReply::Raft(large)));
    let response = a.append(B, vec![0; 16 * 1024 * 1024]).await;
    assert!(is_unreachable(&response, "the most is 16777216"), "{response:?}");
    let chunk = SnapshotStep::Chunk { transfer: 1, file: 2, offset: 3, bytes: vec![1; 1 << 20].into() };
    let response = a.net.call(B, Channel::Snapshot, PeerRequest::Snapshot(chunk), PATIENCE).await;
    assert!(matches!(response, Ok(PeerReply::Failed(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn after_the_peers_restart_calls_pass_again() {
    let (a, mut b) = pair().await;
    assert_eq!(a.append(B, "x").await, raft(b"x"));
    let held = tokio::spawn(a.append(B, "held"));
    b.see(b"held").await;
    let address = b.address.to_string();
    b.net.close();
    let response = held.await.unwrap();
    assert!(is_no_response(&response), "its bytes had left: {response:?}");
    let refused = b.append(A, "x").await;
    assert!(refused.is_err());
    drop(b);
    // The old listener closes a little later.
    let b = loop {
        if TcpListener::bind(&address).await.is_ok() {
            break End::start(B, &address, &[]).await;
        }
        tokio::task::yield_now().await;
    };
    assert_eq!(a.append_until_answered(B, b"z").await, PeerReply::Raft("z".into()));
    drop(b);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_outlives_the_connection_that_started_it() {
    let (a, mut b) = pair().await;
    let held = tokio::spawn(a.append(B, "held"));
    b.seen.recv().await;
    a.net.close();
    assert!(is_no_response(&held.await.unwrap()));
    b.service.held.notify_one();
    b.released.recv().await.expect("the handler ran to its end");
}

/// The service of a real node holds the net and the store, so a reference to it would keep the databases
/// open.
#[tokio::test(flavor = "multi_thread")]
async fn a_closed_net_drops_its_service() {
    let (a, b) = pair().await;
    assert_eq!(a.append(B, "x").await, raft(b"x"));
    for End { net, service, mut released, .. } in [a, b] {
        drop(service);
        net.close();
        // The channel closes when the service is dropped.
        let dropped = async { while released.recv().await.is_some() {} };
        tokio::time::timeout(PATIENCE, dropped).await.expect("the net still has its service");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_callers_share_one_connection() {
    const CALLERS: usize = 64;
    const CALLS: usize = 500;
    let (a, _b) = pair().await;
    assert_eq!(a.append(B, "x").await, raft(b"x"));
    let start = Instant::now();
    let callers: Vec<_> = (0..CALLERS)
        .map(|caller| {
            let net = a.net.clone();
            tokio::spawn(async move {
                for i in 0..CALLS {
                    let payload =
                        Bytes::from([b"x", &(caller * CALLS + i).to_be_bytes()[..], &[0; 256]].concat());
                    let request = PeerRequest::Append(payload.clone());
                    let response = net.call(B, Channel::Forward, request, PATIENCE).await;
                    assert_eq!(response, Ok(PeerReply::Raft(payload)));
                }
            })
        })
        .collect();
    for caller in callers {
        caller.await.unwrap();
    }
    let rate = (CALLERS * CALLS) as f64 / start.elapsed().as_secs_f64();
    eprintln!("{rate:.0} calls a second from {CALLERS} callers");
}
