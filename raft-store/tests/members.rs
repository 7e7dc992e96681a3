//! Members join, vote, lead and leave, and the cluster version rises.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        members::{
            InvitationId, Invite, KeyHash, MembersCommand, Raise, Role,
            plan::{MembershipChange, RaftMembers, plan},
        },
        settings::PlainHttp,
    },
    ids::NodeId,
    machine::{
        command::Command,
        versions::{FIRST, MEMBERS, NEWEST, UpgradeChoice},
    },
};
use capstan_raft_store::{
    handle::{ChangeError, ClusterHandle, ProposeError, ProposeOptions},
    peer::{Introduction, JoinRefusal, JoinRequest},
};
use capstan_testing::{
    raise,
    three_nodes::{Cluster, put, until},
};
use futures::FutureExt;

const INVITATION: InvitationId = InvitationId([1; 8]);
const SECRET: SecretHash = SecretHash([2; 32]);
/// Longer than any step takes.
const PATIENCE: Duration = Duration::from_secs(30);

/// A cluster of three nodes with members, and the id of its leader.
async fn with_members() -> (Cluster, u64) {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    raise(cluster.node(leader), None).await;
    for node in [1, 2, 3] {
        let handle = cluster.node(node);
        until("each node has applied it", || handle.view().state().version() == NEWEST).await;
    }
    (cluster, leader)
}

async fn command(handle: &ClusterHandle, command: MembersCommand) {
    let proposed = handle.propose(Command::Members(command), ProposeOptions::client()).await;
    proposed.expect("a majority takes it").reply.expect("it is accepted");
}

async fn step(leader: &ClusterHandle, step: MembershipChange) {
    leader.change_members(&leader.raft_members(), &step).await.expect("the membership is as planned");
}

fn nodes(ids: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

#[tokio::test]
async fn a_member_joins_votes_and_leads_and_another_leaves() {
    let (mut cluster, leader) = with_members().await;
    let followers: Vec<u64> = [1, 2, 3].into_iter().filter(|node| *node != leader).collect();
    let stays = followers[0];
    let leaves = followers[1];
    let refused = cluster.join(stays, INVITATION, SECRET).await;
    assert!(refused.is_err(), "nobody was invited: {refused:?}");

    let invite = Invite {
        id: INVITATION,
        hash: SECRET,
        lifetime_secs: 3_600,
        uses: 2,
        learner: false,
        replaces: None,
    };
    command(cluster.node(stays), MembersCommand::Invite(invite.clone())).await;
    assert_eq!(cluster.service(stays).invitation(INVITATION), Ok(SECRET));
    assert_eq!(cluster.join(stays, INVITATION, SECRET).await, Ok(4));
    let key = cluster.introduction(4).key.expect("it encrypts");
    let repeat =
        JoinRequest { invitation: INVITATION, hash: SECRET, key, address: "n4:1".into(), newest: NEWEST };
    let again = cluster.service(leader).join(repeat.clone()).await.expect("it is a member already");
    assert_eq!((again.node, again.learner), (NodeId(4), false), "as if the first answer had been lost");
    let for_learners = InvitationId([3; 8]);
    let invite = Invite { id: for_learners, learner: true, ..invite };
    command(cluster.node(stays), MembersCommand::Invite(invite)).await;
    let request = JoinRequest { invitation: for_learners, key: KeyHash([77; 32]), ..repeat };
    let joined = cluster.service(leader).join(request).await.expect("it was invited");
    assert_eq!((joined.node, joined.learner), (NodeId(5), true));

    let leading = cluster.node(leader).clone();
    step(&leading, MembershipChange::AddLearners(nodes([4]))).await;
    let joined = cluster.node(4).clone();
    until("the new node has caught up and reports", || joined.readiness().is_ready()).await;
    step(&leading, MembershipChange::SetVoters(nodes([leader, stays, 4]))).await;
    let expected = RaftMembers { voters: vec![nodes([leader, stays, 4])], learners: nodes([leaves]) };
    assert_eq!(leading.raft_members(), expected);
    let outdated = leading.change_members(&RaftMembers::default(), &MembershipChange::Finish).await;
    assert_eq!(outdated, Err(ChangeError::Changed));

    let refusal = cluster.node(stays).lead(NodeId(leaves)).await.unwrap_err().to_string();
    assert!(refusal.ends_with("it does not vote"), "{refusal}");
    assert_eq!(cluster.node(stays).lead(NodeId(4)).await, Ok(()));
    until("node 4 leads", || joined.leadership().borrow().is_some()).await;
    put(cluster.node(stays), "a", 10).await.expect("the cluster serves");

    let leave = MembersCommand::SetRole {
        node: NodeId(leaves),
        role: Role::Leaving,
        seen: None,
        lose_volumes: false,
    };
    command(&joined, leave).await;
    let remove =
        MembersCommand::Remove { node: NodeId(leaves), seen: None, by: "ann".into(), lose_volumes: false };
    command(&joined, remove).await;
    let learns = tokio::time::timeout(PATIENCE, cluster.node(leaves).removed()).await;
    learns.expect("a learner sees its own removal");
    step(&joined, MembershipChange::Drop(nodes([leaves]))).await;
    let greet = || cluster.service(stays).admit(&cluster.introduction(leaves));
    until("the others know of it too", || greet().is_err()).await;
    let refusal = greet().unwrap_err().to_string();
    assert!(refusal.starts_with(&format!("node {leaves} was removed from cluster ")), "{refusal}");
    assert!(refusal.ends_with(" by ann: empty its data directory and join again"), "{refusal}");
    assert!(joined.raft_members().learners.is_empty());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_machine_learns_whether_it_can_join_later() {
    let (cluster, leader) = with_members().await;
    let other = if leader == 1 { 2 } else { 1 };
    let service = cluster.service(other);
    until("its leader confirms that nobody was invited", || {
        matches!(service.invitation(INVITATION), Err(JoinRefusal::Lasting(_)))
    })
    .await;
    cluster.net.isolate(other);
    until("it has no leader", || matches!(service.invitation(INVITATION), Err(JoinRefusal::Passing(_))))
        .await;
    let join = |newest| {
        let invitation = INVITATION;
        let hash = SECRET;
        let key = KeyHash([77; 32]);
        service.join(JoinRequest { invitation, hash, key, address: "n4:1".into(), newest })
    };
    let refused = join(NEWEST).await;
    assert!(matches!(refused, Err(JoinRefusal::Passing(_))), "{refused:?}");
    let refused = join(FIRST).await;
    assert!(matches!(refused, Err(JoinRefusal::Lasting(_))), "its binary is too old: {refused:?}");
}

#[tokio::test]
async fn only_members_with_their_keys_are_admitted() {
    let (cluster, leader) = with_members().await;
    let other = if leader == 1 { 2 } else { 1 };
    let service = cluster.service(leader);
    let peer = cluster.introduction(other);
    assert_eq!(service.admit(&peer), Ok(()));
    let another_key = Introduction { key: Some(KeyHash([77; 32])), ..peer.clone() };
    assert!(service.admit(&another_key).unwrap_err().to_string().contains("has the key sha256:4d4d"));
    let old_program = Introduction { newest: FIRST, ..peer.clone() };
    assert!(service.admit(&old_program).unwrap_err().to_string().contains("supports versions up to 1"));
    let mut stranger = peer.clone();
    stranger.identity.node = NodeId(9);
    stranger.identity.incarnation.node = NodeId(9);
    assert!(service.admit(&stranger).unwrap_err().to_string().starts_with("node 9 is no member"));
    let plain = Introduction { key: None, newest: FIRST, address: None, ..peer };
    assert!(service.allows_plain());
    assert_eq!(service.admit(&plain), Ok(()), "for a minute after the raise");
}

#[tokio::test]
async fn only_a_member_can_tell_a_node_of_its_removal() {
    let (cluster, _) = with_members().await;
    let node = cluster.node(1);
    let service = cluster.service(1);
    service.report_removal(KeyHash([77; 32]), "a stranger says so");
    assert_eq!(node.refused_as_removed().now_or_never(), None);
    let key = cluster.introduction(2).key.expect("the cluster has keys");
    until("node 1 believes node 2", || {
        service.report_removal(key, "a member says so");
        node.refused_as_removed().now_or_never().as_deref() == Some("a member says so")
    })
    .await;
}

#[tokio::test]
async fn a_restarted_node_accepts_no_plain_connection() {
    let (mut cluster, leader) = with_members().await;
    let other = if leader == 1 { 2 } else { 1 };
    cluster.stop(other).await;
    cluster.up(other).await;
    let plain = Introduction { key: None, newest: FIRST, address: None, ..cluster.introduction(leader) };
    let service = cluster.service(other);
    assert!(!service.allows_plain() && service.admit(&plain).is_err());
}

#[tokio::test]
async fn nodes_find_each_other_after_all_addresses_have_changed() {
    let (mut cluster, _) = with_members().await;
    for node in [1, 2, 3] {
        cluster.stop(node).await;
        cluster.relocate(node, &format!("moved-{node}:1"));
    }
    let seeds = ["moved-2:1", "moved-3:1"].map(str::to_owned);
    cluster
        .up_with(1, |options| {
            options.peers.clear();
            options.seeds = seeds.to_vec();
        })
        .await;
    for node in [2, 3] {
        cluster.up_with(node, |options| options.peers.clear()).await;
    }
    for node in [1, 2, 3] {
        let handle = cluster.node(node).clone();
        until("each node is ready", || handle.readiness().is_ready()).await;
        put(&handle, "a", 10).await.expect("the cluster serves");
    }
}

#[tokio::test]
async fn a_node_that_is_lost_for_good_does_not_become_a_member() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let followers: Vec<u64> = [1, 2, 3].into_iter().filter(|node| *node != leader).collect();
    let stays = followers[0];
    let lost = followers[1];
    let leading = cluster.node(leader).clone();
    let following = cluster.node(stays).clone();
    let hello = cluster.introduction(lost);
    cluster.stop(lost).await;
    let term = leading.leadership().borrow().expect("it leads");
    let lose = Command::NodeLost { incarnation: hello.identity.incarnation, term };
    let proposed = leading.propose(lose, ProposeOptions::progress()).await;
    proposed.expect("a majority takes it").reply.expect("it is accepted");

    following.leave_out(vec![NodeId(lost)]);
    until("the leader waits for the others only", || {
        let next = leading.upgrade();
        next.is_some_and(|next| next.missing.is_empty() && next.without == [NodeId(lost)])
    })
    .await;
    let mut keys = leading.keys();
    keys.remove(&NodeId(lost));
    let keys = keys.into_iter().collect();
    let next = Raise { to: NEWEST, keys, authority: None, plain_http: PlainHttp::Anywhere };
    leading.raise(term, next).await.expect("it leads in this term");
    let service = cluster.service(leader);
    let refusal = service.admit(&hello).unwrap_err().to_string();
    assert!(refusal.contains("empty its data directory, and join with a token"), "{refusal}");
    assert!(service.has_removed(NodeId(lost)) && !service.has_removed(NodeId(stays)));

    for expected in
        [MembershipChange::SetVoters(nodes([leader, stays])), MembershipChange::Drop(nodes([lost]))]
    {
        let view = leading.view();
        let raft = leading.raft_members();
        let planned = plan(view.state(), leading.node_id(), &raft, &leading.seen_members());
        assert_eq!(planned, Ok(Some(expected.clone())));
        step(&leading, expected).await;
    }
}

#[tokio::test]
async fn the_voters_stay_if_no_majority_of_the_next_ones_responds() {
    let (mut cluster, leader) = with_members().await;
    let leading = cluster.node(leader).clone();
    let down = leader % 3 + 1;
    cluster.stop(down).await;

    let before = leading.raft_members();
    let changed = leading.change_members(&before, &MembershipChange::SetVoters(nodes([leader, down]))).await;
    let reason = "only 1 of the next 2 voters respond".to_owned();
    assert_eq!(changed, Err(ChangeError::Refused { reason }));
    assert_eq!(leading.raft_members(), before);
    put(&leading, "a", 10).await.expect("the cluster serves");
}

#[tokio::test]
async fn the_version_rises_when_all_nodes_are_ready_and_nobody_holds_it() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let leading = cluster.node(leader);
    let following = cluster.node(if leader == 1 { 2 } else { 1 });
    let withdraw = Command::Members(MembersCommand::Withdraw { id: INVITATION });
    let early = following.propose(withdraw, ProposeOptions::client()).await;
    assert_eq!(early, Err(ProposeError::NotYet { since: MEMBERS, version: FIRST }));

    until("all nodes have reported", || leading.ready_nodes().len() == 3).await;
    let planned = leading.upgrade().expect("there is a newer version");
    assert_eq!((planned.to, planned.missing, planned.held_by), (NEWEST, vec![], vec![]));
    assert!(planned.at.is_some());
    // It syncs a file. On the thread of all three nodes, a slow sync would cause an election.
    let holder = following.clone();
    let stored = tokio::task::spawn_blocking(move || holder.set_choice(UpgradeChoice::Hold));
    stored.await.expect("it does not panic").expect("it is stored");
    let holds = |handle: &ClusterHandle| {
        handle.upgrade().is_some_and(|planned| planned.held_by == [following.node_id()])
    };
    until("both see who holds it", || holds(leading) && holds(following)).await;

    let term = leading.leadership().borrow().expect("it leads");
    let keys = leading.keys().into_iter().collect();
    let next = Raise { to: NEWEST, keys, authority: None, plain_http: PlainHttp::Anywhere };
    for (handle, term) in [(leading, term + 1), (following, term)] {
        let refused = handle.raise(term, next.clone()).await;
        assert!(matches!(refused, Err(ProposeError::NoLeader { .. })), "{refused:?}");
    }
    leading.raise(term, next).await.expect("it leads in this term");
    until("all is done", || leading.upgrade().is_none() && following.upgrade().is_none()).await;
    assert_eq!(following.view().state().version(), NEWEST);
}

#[tokio::test]
async fn the_address_of_a_member_is_free_only_if_it_does_not_respond() {
    let (cluster, leader) = with_members().await;
    let other = if leader == 1 { 2 } else { 1 };
    let invitation = INVITATION;
    let hash = SECRET;
    let key = KeyHash([77; 32]);
    let invite =
        Invite { id: invitation, hash, lifetime_secs: 3_600, uses: 1, learner: false, replaces: None };
    command(cluster.node(leader), MembersCommand::Invite(invite)).await;
    let join_at = |node| {
        let member = cluster.node(leader).list_members().into_iter().find(|peer| peer.node == NodeId(node));
        let address = member.expect("it is a member").address;
        cluster.service(leader).join(JoinRequest { invitation, hash, key, address, newest: NEWEST })
    };
    for node in [leader, other] {
        let refusal = join_at(node).await.unwrap_err().to_string();
        assert!(refusal.starts_with(&format!("node {node} already has the address")), "{refusal}");
    }
    cluster.net.isolate(other);
    assert_eq!(join_at(other).await.map(|joined| joined.node), Ok(NodeId(4)));
}
