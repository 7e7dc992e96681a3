//! How a cluster of the first version gets its members.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    cluster::{
        members::{
            Raise,
            plan::{MemberReport, RaftMembers, plan},
        },
        settings::PlainHttp,
    },
    ids::NodeId,
    machine::{
        command::{Act, Entry},
        event::Event,
        versions,
    },
    time::Timestamp,
};

use crate::{
    common::Replica,
    members::{HOUR, World, authority, key, raise},
};

#[test]
fn the_raise_makes_members_of_the_nodes_that_have_shown_their_keys() {
    let mut world = World::first_version();
    assert_eq!(world.replica.state.version(), versions::FIRST, "whatever program founds the cluster");
    assert!(!world.replica.state.members.are_known());

    let mut first = raise(versions::MEMBERS);
    // Node 4 has a copy of node 3's key.
    first.keys.extend([(NodeId(4), key(3)), (NodeId(1), key(9))]);
    world.raise(first);
    let state = &world.replica.state;
    assert!(state.allows(versions::MEMBERS) && !state.allows(versions::MEMBERS + 1));
    let members: Vec<_> = state.members.present().map(|(node, it)| (node.0, it.key, &*it.address)).collect();
    let expected = [(1, key(1), "10.0.0.1:8741"), (2, key(2), "10.0.0.2:8741"), (3, key(3), "10.0.0.3:8741")];
    assert_eq!(members, expected);
    assert_eq!(state.members.authority().map(|authority| authority.hash), Some(key(1)));
    assert_eq!(state.settings.plain_http(), PlainHttp::Loopback);
}

#[test]
fn the_version_never_falls_and_needs_a_cluster() {
    let mut world = World::new();
    for to in [0, versions::FIRST, versions::MEMBERS] {
        let other =
            Raise { authority: Some(Box::new(authority(2))), plain_http: PlainHttp::Anywhere, ..raise(to) };
        assert_eq!(world.raise(other).events, [], "version {to}");
    }
    // The cluster has its members now, so the next raise ignores its keys.
    let next = Raise { keys: vec![(NodeId(9), key(9))], ..raise(versions::MEMBERS + 1) };
    assert_eq!(world.raise(next).events, [Event::VersionRaised { to: versions::MEMBERS + 1 }]);

    let mut unfounded = Replica::default();
    let act = Act::Raise(Box::new(raise(versions::MEMBERS)));
    assert_eq!(unfounded.apply(1, &Entry::V2 { time: Timestamp(1), act }).events, []);
}

#[test]
fn nobody_loses_a_vote_by_the_raise() {
    let seen = MemberReport {
        silence: Duration::ZERO,
        steady: Duration::from_secs(60),
        caught_up: true,
        sound: true,
    };
    for (count, limit) in [(3, 5), (4, 5), (5, 5), (6, 7), (7, 7)] {
        let mut world = World::first_version();
        let keys = (1..=count).map(|node| (NodeId(u64::from(node)), key(node))).collect();
        world.raise(Raise { keys, ..raise(versions::MEMBERS) });
        let state = &world.replica.state;
        assert_eq!(state.settings.voters_max(), limit, "{count} voters");
        let voters: BTreeSet<NodeId> = state.members.present().map(|(node, _)| node).collect();
        let seen = voters.iter().map(|node| (*node, seen)).collect();
        let raft = RaftMembers { voters: vec![voters], learners: BTreeSet::new() };
        assert_eq!(plan(state, NodeId(1), &raft, &seen), Ok(None), "{count} voters");
    }
}

#[test]
fn only_a_new_cluster_confines_monitoring_by_itself() {
    let confines = |mut world: World, wait_secs| {
        world.secs += wait_secs;
        world.raise(raise(versions::V4));
        world.replica.state.auth.policy().confine_monitoring
    };
    assert!(confines(World::first_version(), 0));
    assert!(!confines(World::first_version(), HOUR), "a cluster of the first release");
    assert!(!confines(World::new(), 0), "a cluster of a later release");
}
