//! Machines that become members, and members that look for the others.

use std::sync::atomic::Ordering;

use capstan_model::{
    cluster::members::{InvitationId, JoinToken, SERVERS_MAX},
    ids::{ClusterId, NodeId},
    machine::versions,
};
use capstan_node::net::{
    peer::join::{JoinError, join},
    tls::NodeKey,
};
use capstan_raft_store::peer::{Channel, JoinRequest, JoinResult, PeerRequest, Transport};

use crate::peer_net::ends::{A, B, End, PATIENCE, members, pair, silent, token};

#[tokio::test(flavor = "multi_thread")]
async fn any_member_names_all_members() {
    let (a, b) = pair().await;
    assert_eq!(a.net.members_at(&b.address.to_string()).await, Ok(members()));
    b.service.enemies.lock().unwrap().push(A);
    let refused = a.net.members_at(&b.address.to_string()).await.unwrap_err().to_string();
    assert!(refused.contains("node 1 is no member"), "{refused}");
    let itself = a.net.members_at(&a.address.to_string()).await.unwrap_err().to_string();
    assert!(itself.contains("same id"), "{itself}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_knows_no_member_believes_those_that_know_its_token() {
    let b = End::start(B, "127.0.0.1:0", &[]).await;
    let good = token(&[b.address]);
    let unknown = JoinToken { id: InvitationId([9; 8]), ..good.clone() };
    let mistyped = JoinToken { secret: [3; 16], ..good.clone() };
    let cases = [
        (None, Err("node 2 is no member")),
        (Some(unknown), Err("the join token is unknown")),
        (Some(mistyped), Err("copy the whole token")),
        (Some(good), Ok(members())),
    ];
    for (invitation, expected) in cases {
        let a = End::start_as(A, "127.0.0.1:0", &[], None, invitation).await;
        a.service.enemies.lock().unwrap().push(B);
        match (a.net.members_at(&b.address.to_string()).await.map_err(|error| error.to_string()), expected) {
            (Err(error), Err(part)) => assert!(error.contains(part), "{error}"),
            (found, expected) => assert_eq!(found, expected.map_err(str::to_owned)),
        }
    }
    assert!(b.service.joined.lock().unwrap().is_empty(), "node 1 is a member already");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_joins_at_the_first_member_that_answers() {
    let (_silent, nobody) = silent();
    let b = End::start(B, "127.0.0.1:0", &[]).await;
    // Members do not accept plain connections in this version of the cluster.
    b.service.refuses_plain.store(true, Ordering::Relaxed);
    let key = NodeKey::generate().unwrap();
    let token = token(&[nobody, b.address]);
    let (joined, address) = join(&key, &token, None, 8741).await.unwrap();
    let expected = JoinResult { cluster: ClusterId(1), node: NodeId(3), peers: members(), learner: false };
    assert_eq!(joined, expected);
    assert_eq!(address, "127.0.0.1:8741");
    let request = JoinRequest {
        invitation: token.id,
        hash: token.hash(),
        key: key.hash(),
        address: "127.0.0.1:8741".into(),
        newest: versions::NEWEST,
    };
    assert_eq!(*b.service.joined.lock().unwrap(), [request]);
    let (_, address) = join(&key, &token, Some("c.example"), 8741).await.unwrap();
    assert_eq!(address, "c.example:8741");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_of_a_full_cluster_still_responds_to_a_machine_that_joins() {
    let leader = End::start(B, "127.0.0.1:0", &[]).await;
    let mut followers = Vec::new();
    for id in (10..).take(SERVERS_MAX - 1) {
        let follower = End::start(NodeId(id), "127.0.0.1:0", &[(B, leader.address)]).await;
        for channel in [Channel::Forward, Channel::Heartbeat] {
            follower.net.call(B, channel, PeerRequest::Members, PATIENCE).await.unwrap();
        }
        followers.push(follower);
    }
    join(&NodeKey::generate().unwrap(), &token(&[leader.address]), None, 8741).await.unwrap();
    // Their connections had to stay open until here.
    drop(followers);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_cannot_join_gets_the_reason() {
    let b = End::start(B, "127.0.0.1:0", &[]).await;
    let key = NodeKey::generate().unwrap();
    let good = token(&[b.address]);

    let unknown = JoinToken { id: InvitationId([9; 8]), ..good.clone() };
    let error = join(&key, &unknown, None, 1).await.unwrap_err();
    assert!(matches!(&error, JoinError::Refused { reason, .. } if reason.contains("is unknown")), "{error}");

    // The member cannot prove that it knows this secret, so the machine never sends it.
    let mistyped = JoinToken { secret: [3; 16], ..good.clone() };
    let error = join(&key, &mistyped, None, 1).await.unwrap_err();
    assert!(
        matches!(error, JoinError::NoAnswer { .. }) && error.to_string().contains("copy the whole token")
    );

    b.service.enemies.lock().unwrap().push(NodeId(3));
    let error = join(&key, &good, None, 1).await.unwrap_err();
    assert!(matches!(&error, JoinError::NotNow { reason, .. } if reason == "no leader"), "{error}");

    // A refusal by a member that has a leader counts more.
    let c = End::start(NodeId(4), "127.0.0.1:0", &[]).await;
    c.service.enemies.lock().unwrap().push(NodeId(3));
    c.service.has_removed_enemies.store(true, Ordering::Relaxed);
    let error = join(&key, &token(&[b.address, c.address]), None, 1).await.unwrap_err();
    assert!(matches!(&error, JoinError::Refused { reason, .. } if reason == "node 3 was removed"), "{error}");

    let (_silent, nobody) = silent();
    let error = join(&key, &token(&[nobody]), None, 1).await.unwrap_err().to_string();
    assert!(error.contains("no member of the cluster responded: cannot connect to 127.0.0.1"), "{error}");
    assert!(b.service.joined.lock().unwrap().is_empty());
}
