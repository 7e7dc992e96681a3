//! One plan for each of many situations.

mod steps;

use std::sync::Arc;

use super::*;
use crate::{
    cluster::{
        members::{KeyHash, Members},
        new_cluster::ClusterHold,
        nodes::NodeRecord,
        settings::Setting,
    },
    ids::{DiskId, Incarnation},
    machine::rows::RowSink,
    processes::{
        lrp::{
            cell::{Capacity, Cell, RootfsProviders},
            event::LrpEvent,
            isolation::Isolation,
        },
        volumes::{Volume, VolumeEvent},
    },
    time::Timestamp,
};

type Nodes = BTreeSet<NodeId>;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
/// A node without any fault.
const FIT: MemberReport =
    MemberReport { silence: Duration::ZERO, steady: MINUTE, caught_up: true, sound: true };
const DOWN: MemberReport = MemberReport { silence: MINUTE, ..FIT };

struct World {
    state: State,
    me: NodeId,
    raft: RaftMembers,
    seen: BTreeMap<NodeId, MemberReport>,
}

fn nodes(ids: impl IntoIterator<Item = u64>) -> Nodes {
    ids.into_iter().map(NodeId).collect()
}

impl World {
    /// A cluster led by node 1, in which every node is fit.
    fn new<const V: usize, const L: usize>(voters: [u64; V], learners: [u64; L]) -> Self {
        let raft = RaftMembers { voters: vec![nodes(voters)], learners: nodes(learners) };
        let mut world = Self { state: State::default(), me: NodeId(1), raft, seen: BTreeMap::new() };
        for node in voters.into_iter().chain(learners) {
            world.add(node);
        }
        world
    }

    fn add(&mut self, node: u64) {
        let node = NodeId(node);
        let incarnation = Incarnation { node, boot: 1, nonce: 0 };
        let record = NodeRecord {
            incarnation,
            disk: DiskId(1),
            peer_address: "".into(),
            http_address: "".into(),
            slots: 0,
            job_types: vec![],
            lost: false,
            draining: false,
            leaving: false,
            state_bytes_max: None,
            is_impaired: false,
            lost_at: None,
            guardian: None,
        };
        self.state.nodes.insert(node, Arc::new(record));
        let member = PresentMember {
            key: KeyHash([u8::try_from(node.0).unwrap(); 32]),
            address: "".into(),
            role: Role::Any,
            since: Timestamp::ZERO,
            replaces: None,
            changed: node.0,
        };
        self.state.members.members.insert(node, Arc::new(Member::Present(member)));
        self.seen.insert(node, FIT);
    }

    fn change(mut self, node: u64, change: impl FnOnce(&mut PresentMember)) -> Self {
        self.edit(NodeId(node), change);
        self
    }

    fn edit(&mut self, node: NodeId, change: impl FnOnce(&mut PresentMember)) {
        let member = self.state.members.members.get_mut(&node).unwrap();
        let Member::Present(present) = Arc::make_mut(member) else { panic!("node {node} was removed") };
        change(present);
    }

    /// All members are those of the raise.
    fn unchanged(self) -> Self {
        let nodes: Vec<NodeId> = self.seen.keys().copied().collect();
        nodes.into_iter().fold(self, |world, node| world.change(node.0, |member| member.changed = 1))
    }

    fn role(self, node: u64, role: Role) -> Self {
        self.change(node, |member| member.role = role)
    }

    fn replaces(self, node: u64, replaced: u64) -> Self {
        self.change(node, |member| member.replaces = Some(NodeId(replaced)))
    }

    fn removed(mut self, node: u64) -> Self {
        self.remove(NodeId(node));
        self
    }

    fn remove(&mut self, node: NodeId) {
        let key = self.state.members.get(node).unwrap().key();
        let removed = RemovedMember { key, at: self.state.log_time(), by: "".into(), changed: 2 };
        self.state.members.members.insert(node, Arc::new(Member::Removed(removed)));
        self.record(node, |record| record.lost = true);
    }

    /// It was lost when the cluster got its members.
    fn left_out(mut self, node: u64) -> Self {
        self.state.members.members.remove(&NodeId(node));
        self
    }

    fn record(&mut self, node: NodeId, change: impl FnOnce(&mut NodeRecord)) {
        change(Arc::make_mut(self.state.nodes.get_mut(&node).unwrap()));
    }

    fn drained(mut self, node: u64) -> Self {
        self.record(NodeId(node), |record| record.draining = true);
        self
    }

    fn with_volume(mut self, node: u64) -> Self {
        let volume = Volume {
            node: NodeId(node),
            revision: 1,
            was_used: true,
            is_removing: false,
            is_attached: false,
            was_left: false,
            is_imported: false,
            transfer: None,
        };
        let event = VolumeEvent { name: "data".parse().unwrap(), new_value: Some(volume) };
        self.state.volumes.evolve(&event, &mut RowSink::new(1));
        self
    }

    fn held(mut self) -> Self {
        self.state.unreleased = Some(ClusterHold { since: Timestamp::ZERO });
        self
    }

    /// It has joined, and has never reported.
    fn unstarted(mut self, node: u64) -> Self {
        self.state.nodes.remove(&NodeId(node));
        self.seen(node, MemberReport { steady: Duration::ZERO, caught_up: false, ..DOWN })
    }

    fn seen(mut self, node: u64, seen: MemberReport) -> Self {
        self.seen.insert(NodeId(node), seen);
        self
    }

    fn silent(self, node: u64, silence: Duration) -> Self {
        self.seen(node, MemberReport { silence, ..FIT })
    }

    fn set(mut self, setting: Setting) -> Self {
        self.state.settings.evolve(&setting, &mut RowSink::new(1));
        self
    }

    fn at(mut self, since_start: Duration) -> Self {
        self.state.log_time = Timestamp::ZERO.after(since_start);
        self
    }

    fn zone(mut self, node: u64, zone: &str) -> Self {
        let cell = Cell {
            incarnation: Incarnation { node: NodeId(node), boot: 1, nonce: 0 },
            zone: zone.into(),
            capacity: Capacity::default(),
            rootfs: RootfsProviders::default(),
            isolation: Isolation::default(),
            silent: false,
            evacuating: false,
            network: None,
        };
        self.state.lrps.evolve(&LrpEvent::CellChanged(Arc::new(cell)), &mut RowSink::new(1));
        self
    }

    /// Raft's membership lacks this node.
    fn without(mut self, node: u64) -> Self {
        for set in self.raft.voters.iter_mut().chain([&mut self.raft.learners]) {
            set.remove(&NodeId(node));
        }
        self
    }

    fn plan(&self) -> Result<Option<MembershipChange>, MembershipObstacle> {
        plan(&self.state, self.me, &self.raft, &self.seen)
    }
}

fn set_voters<const N: usize>(ids: [u64; N]) -> Result<Option<MembershipChange>, MembershipObstacle> {
    Ok(Some(MembershipChange::SetVoters(nodes(ids))))
}

fn forget(node: u64) -> Result<Option<MembershipChange>, MembershipObstacle> {
    Ok(Some(MembershipChange::Forget(NodeId(node))))
}

fn dismiss(node: u64) -> Result<Option<MembershipChange>, MembershipObstacle> {
    Ok(Some(MembershipChange::Dismiss(NodeId(node))))
}

fn not_fit(node: u64, reason: &'static str) -> Result<Option<MembershipChange>, MembershipObstacle> {
    Err(MembershipObstacle::NotFit { node: NodeId(node), reason })
}

fn check(
    cases: impl IntoIterator<Item = (&'static str, World, Result<Option<MembershipChange>, MembershipObstacle>)>,
) {
    for (case, world, expected) in cases {
        assert_eq!(world.plan(), expected, "{case}");
    }
}

#[test]
fn the_number_of_voters_follows_the_number_of_members() {
    let voters = Setting::Voters;
    check([
        ("one node", World::new([1], []), Ok(None)),
        (
            "two of them would both have to be up",
            World::new([1], [2]),
            Err(MembershipObstacle::TooFew { voters: 1 }),
        ),
        ("three at once", World::new([1], [2, 3]), set_voters([1, 2, 3])),
        ("two stay two", World::new([1, 2], []), Err(MembershipObstacle::TooFew { voters: 2 })),
        ("a third for two", World::new([1, 2], [3]), set_voters([1, 2, 3])),
        ("no fourth", World::new([1, 2, 3], [4]), Ok(None)),
        ("five", World::new([1, 2, 3], [4, 5]), set_voters([1, 2, 3, 4, 5])),
        ("four become three", World::new([1, 2, 3, 4], []), set_voters([1, 2, 3])),
        ("the limit", World::new([1, 2, 3, 4, 5], [6, 7]), Ok(None)),
        (
            "a higher limit",
            World::new([1, 2, 3, 4, 5], [6, 7]).set(voters(7)),
            set_voters([1, 2, 3, 4, 5, 6, 7]),
        ),
        ("a lower limit", World::new([1, 2, 3, 4, 5], []).set(voters(3)), set_voters([1, 2, 3])),
        ("an even limit", World::new([1, 2, 3], [4, 5]).set(voters(4)), Ok(None)),
        ("two are wanted", World::new([1, 2, 3], []).set(voters(2)), set_voters([1, 2])),
        (
            "a node that must not vote",
            World::new([1], [2, 3]).role(3, Role::Learner),
            Err(MembershipObstacle::TooFew { voters: 1 }),
        ),
    ]);
}

#[test]
fn configured_voters_keep_their_votes_until_a_member_changes() {
    let four = || World::new([1, 2, 3, 4], []).unchanged();
    check([
        ("four stay four", four(), Ok(None)),
        ("one is silent", four().silent(2, HOUR), Ok(None)),
        ("six stay six", World::new([1, 2, 3, 4, 5, 6], []).unchanged().set(Setting::Voters(7)), Ok(None)),
        ("operators want fewer", four().set(Setting::Voters(3)), set_voters([1, 2, 3])),
        ("one was removed", four().removed(4), set_voters([1, 2, 3])),
        ("one has changed", four().change(4, |member| member.changed = 2), set_voters([1, 2, 3])),
    ]);
}

#[test]
fn only_a_fit_learner_gets_a_vote() {
    let with = |seen| World::new([1], [2, 3]).seen(3, seen);
    check([
        (
            "behind",
            with(MemberReport { caught_up: false, ..FIT }),
            not_fit(3, "it does not have the whole log yet"),
        ),
        ("down", with(DOWN), not_fit(3, "it does not respond")),
        (
            "started just now",
            with(MemberReport { steady: Duration::from_secs(9), ..FIT }),
            not_fit(3, "it has been up for less than ten seconds"),
        ),
        (
            "a wrong clock",
            with(MemberReport { sound: false, ..FIT }),
            not_fit(3, "its clock or its disk is not in order"),
        ),
        ("drained", World::new([1], [2, 3]).drained(3), not_fit(3, "it is drained or shutting down")),
        ("drained by a restore", World::new([1], [2, 3]).drained(3).held(), set_voters([1, 2, 3])),
        ("not started", World::new([1], [2, 3]).unstarted(3), not_fit(3, "it has not started yet")),
        ("another one is fit", World::new([1], [2, 3, 4]).seen(2, DOWN), set_voters([1, 3, 4])),
        (
            "the zone without a vote",
            World::new([1, 2], [3, 4]).zone(1, "a").zone(2, "b").zone(3, "a").zone(4, "c"),
            set_voters([1, 2, 4]),
        ),
    ]);
}

#[test]
fn the_vote_of_a_silent_node_moves_and_is_never_dropped() {
    let three = || World::new([1, 2, 3], []);
    let four = || World::new([1, 2, 3], [4]);
    check([
        ("it moves", four().silent(3, 10 * MINUTE), set_voters([1, 2, 4])),
        ("not yet", four().silent(3, 9 * MINUTE), Ok(None)),
        ("nobody can take it", three().silent(3, 10 * MINUTE), Ok(None)),
        ("the learner is not fit", four().silent(3, 10 * MINUTE).seen(4, DOWN), Ok(None)),
        ("sooner", four().silent(3, 2 * MINUTE).set(Setting::VoterSilentMinutes(2)), set_voters([1, 2, 4])),
        (
            "of four, the silent one has no vote",
            World::new([1, 2, 3, 4], []).silent(2, MINUTE),
            set_voters([1, 3, 4]),
        ),
    ]);
}

#[test]
fn a_leaving_node_gives_its_vote_up_and_goes() {
    let leaving = |voters: World| voters.role(3, Role::Leaving);
    check([
        ("the vote moves", leaving(World::new([1, 2, 3], [4])), set_voters([1, 2, 4])),
        ("nobody can take it", leaving(World::new([1, 2, 3], [])), set_voters([1, 2])),
        (
            "the others could not decide",
            leaving(World::new([1, 2, 3], [])).seen(2, DOWN),
            Err(MembershipObstacle::NoMajority { up: 1, voters: 2 }),
        ),
        ("it has no vote", leaving(World::new([1, 2], [3])), forget(3)),
        ("it never got data", leaving(World::new([1, 2, 3], [])).without(3), forget(3)),
        ("it becomes a learner", World::new([1, 2, 3], [4]).role(3, Role::Learner), set_voters([1, 2, 4])),
        ("a removed node", World::new([1, 2, 3], [4]).removed(3), set_voters([1, 2, 4])),
        (
            "the leader",
            World::new([1, 2, 3], []).role(1, Role::Leaving).seen(2, DOWN),
            Ok(Some(MembershipChange::HandLeadershipTo(NodeId(3)))),
        ),
        (
            "the leader, and nobody can lead",
            World::new([1, 2, 3], []).role(1, Role::Leaving).seen(2, DOWN).seen(3, DOWN),
            Err(MembershipObstacle::NoSuccessor),
        ),
        ("the only voter", World::new([1], [2]).role(1, Role::Leaving), set_voters([1, 2])),
        (
            "the last member",
            World::new([1], []).role(1, Role::Leaving),
            Err(MembershipObstacle::TooFew { voters: 1 }),
        ),
    ]);
}

#[test]
fn a_node_that_the_raise_left_out_loses_its_vote() {
    let lost = |world: World| world.left_out(3).seen(3, DOWN);
    check([
        ("the vote moves", lost(World::new([1, 2, 3], [4])), set_voters([1, 2, 4])),
        ("nobody can take it", lost(World::new([1, 2, 3], [])), set_voters([1, 2])),
        (
            "the others could not decide",
            lost(World::new([1, 2, 3], [])).seen(2, DOWN),
            Err(MembershipObstacle::NoMajority { up: 1, voters: 3 }),
        ),
        ("it gets no more data", lost(World::new([1, 2], [3])), Ok(Some(MembershipChange::Drop(nodes([3]))))),
        (
            "this State is too old to know a member",
            World::new([1, 2, 3], [4]).left_out(4).unstarted(4),
            Ok(None),
        ),
    ]);
}

#[test]
fn a_new_node_replaces_a_dead_one() {
    let dead = |world: World| world.replaces(4, 3).silent(3, MINUTE);
    check([
        ("its vote moves at once", dead(World::new([1, 2, 3], [4, 5])), set_voters([1, 2, 4])),
        ("not before the new one is fit", dead(World::new([1, 2, 3], [4])).seen(4, DOWN), Ok(None)),
        ("then it leaves", dead(World::new([1, 2, 4], [3])), dismiss(3)),
        ("as any other node does", dead(World::new([1, 2, 4], [3])).role(3, Role::Leaving), forget(3)),
        ("its vote had moved to another node", dead(World::new([1, 2, 5], [3, 4])), dismiss(3)),
        ("and the new one is not fit yet", dead(World::new([1, 2, 5], [3, 4])).seen(4, DOWN), Ok(None)),
        ("the only voter", World::new([1], [2]).replaces(2, 1), set_voters([1, 2])),
        (
            "and then it no longer leads",
            World::new([1, 2], []).replaces(2, 1),
            Ok(Some(MembershipChange::HandLeadershipTo(NodeId(2)))),
        ),
    ]);
}

#[test]
fn only_an_operator_gives_up_a_node_with_volumes() {
    let world = || World::new([1, 2, 4], [3]).silent(3, 2 * HOUR).with_volume(3);
    check([
        ("it is replaced", world().replaces(4, 3), Ok(None)),
        ("it is silent for too long", world().set(Setting::ForgetAfterHours(2)), Ok(None)),
        ("an operator has asked it to leave", world().role(3, Role::Leaving), forget(3)),
    ]);
}

#[test]
fn learners_come_and_go_with_the_members() {
    let missing = || World::new([1, 2, 3], [4, 5]).without(4).without(5);
    let dropped = Ok(Some(MembershipChange::Drop(nodes([4]))));
    let forgets = |world: World| world.set(Setting::ForgetAfterHours(2));
    check([
        ("new members", missing(), Ok(Some(MembershipChange::AddLearners(nodes([4, 5]))))),
        ("a removed one may not know yet", World::new([1, 2, 3], [4]).removed(4), Ok(None)),
        ("it has stopped", World::new([1, 2, 3], [4]).removed(4).silent(4, MINUTE), dropped.clone()),
        ("it had its time", World::new([1, 2, 3], [4]).removed(4).at(MINUTE), dropped),
        ("it never started", World::new([1, 2, 3], [4]).unstarted(4).at(HOUR), forget(4)),
        ("it may still start", World::new([1, 2, 3], [4]).unstarted(4).at(HOUR / 2), Ok(None)),
        ("silence removes nobody", World::new([1, 2, 3], [4]).silent(4, 999 * HOUR), Ok(None)),
        ("unless operators want that", forgets(World::new([1, 2, 3], [4])).silent(4, 2 * HOUR), forget(4)),
        ("and never a voter", forgets(World::new([1, 2, 3], [])).silent(3, 2 * HOUR), Ok(None)),
    ]);
}

#[test]
fn a_change_of_voters_is_completed_first() {
    let mut world = World::new([1, 2, 3], [4, 5]).role(3, Role::Leaving);
    world.raft.voters.push(nodes([1, 2, 4]));
    assert_eq!(world.plan(), Ok(Some(MembershipChange::Finish)));
}

#[test]
fn clusters_of_the_first_version_keep_their_voters() {
    let mut world = World::new([1, 2], [3]);
    world.state.members = Members::default();
    assert_eq!(world.plan(), Ok(None));
}
