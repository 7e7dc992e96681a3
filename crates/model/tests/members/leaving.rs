//! Nodes that leave, are replaced or are lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_model::{
    cluster::members::{
        Invite, Member, MembersCommand, Role,
        plan::{MemberReport, MembershipChange, MembershipObstacle, RaftMembers, plan},
    },
    ids::NodeId,
    machine::{
        command::Command,
        event::Event,
        rejection::Rejection,
        reply::{CommandOutput, Reply},
    },
    mutants::assert_caught,
};

use crate::{
    common::{self, joined},
    members::{World, admit, admitted, invite, key, remove, removed, request, set_role},
};

#[test]
fn a_removed_node_never_returns_and_nobody_gets_its_id() {
    let mut world = World::new();
    world.run(MembersCommand::Invite(invite(1, 9))).unwrap();
    assert_eq!(world.run(admit(1, 11)), admitted(4));
    assert_eq!(world.run(remove(4, None)), Ok(CommandOutput::Done));
    assert_eq!(world.run(remove(4, None)), Ok(CommandOutput::Done), "a repeat");
    assert_eq!(world.run(admit(1, 11)), removed(4));
    assert_eq!(world.run(admit(1, 12)), admitted(5));
    assert_eq!(world.run(set_role(4, Role::Any, None)), removed(4));

    // Node 3 runs. It loses its work and its session, and its next incarnation is refused.
    world.run(set_role(3, Role::Leaving, None)).unwrap();
    let applied = world.propose(1, None, Command::Members(remove(3, None)));
    let lost = Event::NodeLost { incarnation: common::incarnation(3, 1) };
    assert!(applied.events.contains(&lost), "{:?}", applied.events);
    let join = Command::NodeJoined(joined(3, 2));
    assert_eq!(world.propose(1, None, join).replies[0].1, removed(3));
    let Some(Member::Removed(member)) = world.replica.state.members.get(NodeId(3)) else { panic!("removed") };
    assert_eq!((&*member.by, member.key), ("ann", key(3)));
    assert_eq!(world.run(remove(9, None)), Err(Rejection::NoSuchNode { node: NodeId(9) }));
}

#[test]
fn a_lost_node_that_returns_is_not_removed() {
    let mut world = World::new();
    let term = world.replica.state.term();
    let lost = |boot| Command::NodeLost { incarnation: common::incarnation(2, boot), term };
    let active: Reply = Err(Rejection::NodeActive { node: NodeId(2) });
    assert_eq!(world.run(remove(2, None)), active);
    world.propose(1, None, lost(1));
    // An operator has seen the loss, but the node joins before the removal.
    world.propose(1, None, Command::NodeJoined(joined(2, 2)));
    assert_eq!(world.run(remove(2, None)), active);
    assert_eq!(world.present(), [1, 2, 3]);
    world.propose(1, None, lost(2));
    assert_eq!(world.run(remove(2, None)), Ok(CommandOutput::Done));
    assert_eq!(world.present(), [1, 3]);
}

#[test]
fn a_node_can_be_called_to_remove_itself() {
    let mut world = World::new();
    world.run(set_role(2, Role::Leaving, None)).unwrap();
    let both = [remove(2, None), set_role(1, Role::Learner, None)].map(Command::Members);
    let replies: Vec<_> =
        world.propose_all(2, None, both).replies.into_iter().map(|(_, reply)| reply).collect();
    let over = Rejection::SessionOver { incarnation: common::incarnation(2, 1) };
    assert_eq!(replies, [Ok(CommandOutput::Done), Err(over)]);
    assert_eq!(world.present(), [1, 3]);
}

#[test]
fn a_leaving_node_is_drained() {
    let mut world = World::new();
    let leave = || Command::Members(set_role(3, Role::Leaving, None));
    let drained = Event::NodeDrained { node: NodeId(3), draining: true };
    assert!(world.propose(1, None, leave()).events.contains(&drained));
    assert_eq!(world.propose(1, None, leave()).events, []);
    world.propose(1, None, Command::UndrainNode { node: NodeId(3) });
    assert_eq!(world.propose(1, None, leave()).events, [drained], "asked again");
}

#[test]
fn a_leaving_node_is_forgotten_once_it_runs_nothing() {
    let mut world = World::new();
    let request = request();
    let id = request.id;
    world.propose(1, None, Command::CreateRequest(request));
    let owner = world.replica.state.requests.get(&id).unwrap().progress.owner.unwrap();
    let node = owner.node;
    world.run(set_role(node.0, Role::Leaving, None)).unwrap();

    let others: BTreeSet<_> = (1..=3).map(NodeId).filter(|other| *other != node).collect();
    let leader = *others.first().unwrap();
    let minute = Duration::from_secs(60);
    let fit = MemberReport { silence: Duration::ZERO, steady: minute, caught_up: true, sound: true };
    let seen: BTreeMap<_, _> = (1..=3).map(|node| (NodeId(node), fit)).collect();
    let raft = RaftMembers { voters: vec![others], learners: BTreeSet::from([node]) };
    assert_eq!(
        plan(&world.replica.state, leader, &raft, &seen),
        Err(MembershipObstacle::TooFew { voters: 2 })
    );
    let early = world.propose(leader.0, None, Command::Members(remove(node.0, None)));
    assert_eq!(early.replies[0].1, Err(Rejection::NodeActive { node }), "others would run its work too");
    let term = world.replica.state.term();
    world.propose(leader.0, None, Command::NodeLost { incarnation: owner, term });
    assert_eq!(plan(&world.replica.state, leader, &raft, &seen), Ok(Some(MembershipChange::Forget(node))));
    let removed = world.propose(leader.0, None, Command::Members(remove(node.0, None)));
    assert_eq!(removed.replies[0].1, Ok(CommandOutput::Done));
}

#[test]
fn a_replaced_node_hands_its_work_over() {
    let mut world = World::new();
    let request = request();
    let id = request.id;
    world.propose(1, None, Command::CreateRequest(request));
    let node = world.replica.state.requests.get(&id).unwrap().progress.owner.unwrap().node;
    world.run(MembersCommand::Invite(Invite { replaces: Some(node), ..invite(1, 1) })).unwrap();
    assert_eq!(world.run(admit(1, 11)), admitted(4));

    let voters: BTreeSet<_> = (1..=4).map(NodeId).filter(|other| *other != node).collect();
    let leader = *voters.first().unwrap();
    let minute = Duration::from_secs(60);
    let fit = MemberReport { silence: Duration::ZERO, steady: minute, caught_up: true, sound: true };
    let seen: BTreeMap<_, _> = (1..=4).map(|node| (NodeId(node), fit)).collect();
    let raft = RaftMembers { voters: vec![voters], learners: BTreeSet::from([node]) };
    assert_eq!(plan(&world.replica.state, leader, &raft, &seen), Ok(Some(MembershipChange::Dismiss(node))));
    world.run(set_role(node.0, Role::Leaving, None)).unwrap();
    assert!(world.replica.state.nodes.get(&node).unwrap().draining);
    assert_eq!(plan(&world.replica.state, leader, &raft, &seen), Ok(None), "it still has work");
}

#[test]
fn only_the_leader_of_the_present_term_declares_a_node_lost() {
    assert_caught("stale-term-accepted", || {
        let mut world = World::new();
        let incarnation = common::incarnation(2, 1);
        let mut lose =
            |term| world.propose(1, None, Command::NodeLost { incarnation, term }).replies.remove(0).1;
        lose(7) == Err(Rejection::OtherTerm { given: 7, now: 0 }) && lose(0).is_ok()
    });
}
