//! The way from any membership to a stable one.

use std::time::Duration;

use proptest::{collection::vec, option, prelude::*};

use super::{DOWN, FIT, HOUR, MINUTE, Nodes, World};
use crate::{
    cluster::{
        members::{
            Member, Role,
            plan::{MemberReport, MembershipChange},
        },
        settings::Setting,
    },
    ids::NodeId,
};

impl World {
    /// Carries a step out, as the steward and Raft do. Checks each change of voters.
    fn take(&mut self, step: MembershipChange) {
        let before = self.raft.voters.clone();
        match step {
            MembershipChange::Finish => drop(self.raft.voters.remove(0)),
            MembershipChange::AddLearners(added) => self.raft.learners.extend(added),
            MembershipChange::SetVoters(voters) => {
                self.check_voters(&voters);
                self.raft.voters.push(voters);
            }
            MembershipChange::Drop(dropped) => self.raft.learners.retain(|node| !dropped.contains(node)),
            MembershipChange::HandLeadershipTo(node) => {
                assert!(self.raft.voters[0].contains(&node), "only a voter leads");
                self.me = node;
            }
            MembershipChange::Dismiss(node) => self.edit(node, |member| member.role = Role::Leaving),
            MembershipChange::Forget(node) => self.remove(node),
        }
        let after = &self.raft.voters;
        let voters = |configuration: &[Nodes]| configuration.iter().flatten().copied().collect::<Nodes>();
        let had = voters(&before);
        let have = voters(after);
        self.raft.learners.extend(had.difference(&have));
        self.raft.learners.retain(|node| !have.contains(node));
        assert!(!can_split(&before, after), "{before:?} and {after:?} could decide on their own");
    }

    fn check_voters(&self, voters: &Nodes) {
        let before = &self.raft.voters[0];
        assert!(voters.contains(&self.me), "the leader stays a voter");
        for node in voters.difference(before) {
            let MemberReport { silence, steady, caught_up, sound } = self.seen[node];
            assert!(silence < MINUTE && steady >= MINUTE && caught_up && sound, "node {node} is not fit");
        }
        let member = |node: &NodeId| match self.state.members.get(*node) {
            Some(Member::Present(member)) => Some(member),
            _ => None,
        };
        let is_wanted = |node: &NodeId| {
            let has_heir = before.iter().filter_map(member).any(|heir| heir.replaces == Some(*node));
            !has_heir && member(node).is_some_and(|member| member.role == Role::Any)
        };
        let is_settled = matches!(before.len(), 1 | 2 | 3 | 5 | 7);
        if is_settled && before.len() <= self.state.settings.voters_max() && before.iter().all(is_wanted) {
            assert!(voters.len() >= before.len(), "{before:?} shrinks to {voters:?} through silence");
        }
    }
}

/// Whether the nodes can be parted so that one side decides under the first configuration, and the other side
/// under the second.
fn can_split(before: &[Nodes], after: &[Nodes]) -> bool {
    let all: Vec<NodeId> =
        before.iter().chain(after).flatten().copied().collect::<Nodes>().into_iter().collect();
    (0..1_u32 << all.len()).any(|side| {
        let (here, there): (Vec<_>, Vec<_>) = (0..all.len()).partition(|place| (side >> place) & 1 == 1);
        let decides = |places: &[usize], configuration: &[Nodes]| {
            configuration.iter().all(|voters| {
                places.iter().filter(|place| voters.contains(&all[**place])).count() > voters.len() / 2
            })
        };
        decides(&here, before) && decides(&there, after)
    })
}

#[derive(Debug, Clone)]
struct Drawn {
    votes: bool,
    learns: bool,
    role: Role,
    is_removed: bool,
    seen: MemberReport,
    replaces: Option<u64>,
}

fn any_node() -> impl Strategy<Value = Drawn> {
    let seen = prop_oneof![
        4 => Just(FIT),
        1 => Just(DOWN),
        2 => Just(MemberReport { silence: HOUR, ..FIT }),
        1 => Just(MemberReport { caught_up: false, ..FIT }),
        1 => Just(MemberReport { steady: Duration::ZERO, ..FIT }),
        1 => Just(MemberReport { sound: false, ..FIT }),
    ];
    let role = prop_oneof![5 => Just(Role::Any), 1 => Just(Role::Learner), 1 => Just(Role::Leaving)];
    let replaces = prop_oneof![4 => Just(None), 1 => option::of(1..9_u64)];
    (any::<bool>(), any::<bool>(), role, prop::bool::weighted(0.1), seen, replaces).prop_map(
        |(votes, learns, role, is_removed, seen, replaces)| Drawn {
            votes,
            learns,
            role,
            is_removed,
            seen,
            replaces,
        },
    )
}

proptest! {
    #[test]
    fn from_any_membership_the_steps_lead_to_a_stable_one(
        drawn in vec(any_node(), 0..8),
        votes_max in 1..=7_u32,
        leader_role in prop_oneof![5 => Just(Role::Any), 1 => Just(Role::Leaving)],
        left_out in vec(2..9_u64, 0..3),
    ) {
        let mut world = World::new([1], []).role(1, leader_role).set(Setting::Voters(votes_max));
        for (node, drawn) in (2..).zip(drawn) {
            world.add(node);
            world = world.role(node, drawn.role).seen(node, drawn.seen);
            world = world.change(node, |member| member.replaces = drawn.replaces.map(NodeId));
            if drawn.votes {
                world.raft.voters[0].insert(NodeId(node));
            } else if drawn.learns {
                world.raft.learners.insert(NodeId(node));
            }
            if drawn.is_removed {
                world.remove(NodeId(node));
            }
        }
        world = left_out.into_iter().fold(world, World::left_out);
        let mut steps = vec![];
        let end = loop {
            match world.plan() {
                Ok(Some(step)) => {
                    steps.push(step.clone());
                    prop_assert!(steps.len() < 40, "the steps do not end: {steps:?}");
                    world.take(step);
                }
                end => break end,
            }
        };
        prop_assert_eq!(world.raft.voters.len(), 1, "no change of voters is left");
        let voters = world.raft.voters[0].len();
        prop_assert!(end.is_err() || voters == 2 || voters % 2 == 1, "{voters} voters after {steps:?}");
    }
}
