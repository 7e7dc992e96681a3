//! New clusters with the content of this one: after a restore, and after the loss of a majority.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use capstan_model::{
    cluster::{
        members::{MembersCommand, Raise, Role, free_id},
        new_cluster::RAISED_BY,
        settings::Setting,
    },
    history::{EventId, first_after},
    ids::{ClusterId, Incarnation, NodeId, RequestId},
    machine::{
        apply::ApplyOutput,
        command::{Act, Command, Entry, NewCluster, WriteCondition},
        rejection::Rejection,
        reply::CommandOutput,
        versions,
    },
    placement::auction::{self, Auction, work::work},
    processes::{
        lrp::{
            actual::InstancePhase,
            cell::{Announcement, Capacity, RootfsProviders},
            command::{Desire, LrpCommand},
            definition::{Definition, MutableFields},
            isolation::Isolation,
        },
        task::{
            self,
            command::{DesireTask, TaskCommand},
            convergence::{KEPT_FOR, STARTED_WITHIN},
            definition::TaskDefinition,
        },
        volumes::VolumeCommand,
    },
    requests::request::RequestState,
    time::Timestamp,
};
use proptest::prelude::*;

use crate::{
    common::{Replica, incarnation, joined, memory_rows::MemoryRows},
    log_invariants,
    members::{
        HOUR, World, admit, invitation, invite, key, properties::any_entry, raise, remove, removed, request,
        request_with, set_role,
    },
};

/// A restore of a backup on node 4.
pub(crate) fn restored() -> NewCluster {
    let address = "10.0.0.4:8741".into();
    NewCluster {
        cluster: ClusterId(8),
        node: NodeId(4),
        key: key(11),
        address,
        is_held: true,
        repository: None,
    }
}

/// Node 1 has lost nodes 2 and 3.
pub(super) fn recovered() -> NewCluster {
    let address = "10.0.0.1:8741".into();
    NewCluster {
        cluster: ClusterId(9),
        node: NodeId(1),
        key: key(1),
        address,
        is_held: false,
        repository: None,
    }
}

fn begin(secs: u64, new: NewCluster) -> Entry {
    Entry::V2 { time: Timestamp(secs * 1_000_000_000), act: Act::NewCluster(Box::new(new)) }
}

impl World {
    /// Makes a new cluster, as far above the old one as the store does.
    pub(crate) fn begin_anew(&mut self, new: NewCluster) -> ApplyOutput {
        self.secs += 1;
        self.take_at(self.replica.state.index() + RAISED_BY, begin(self.secs, new))
    }

    /// Executes commands of the cluster itself.
    pub(super) fn accept(&mut self, node: u64, commands: impl IntoIterator<Item = Command>) {
        for (_, reply) in self.propose_all(node, None, commands).replies {
            reply.unwrap();
        }
    }

    /// A node joins with a cell.
    pub(crate) fn add_cell(&mut self, node: u64) {
        let announced = Announcement {
            incarnation: incarnation(node, 1),
            zone: "z".into(),
            capacity: Capacity { memory_mb: 1_000, disk_mb: 1_000, containers: 10 },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Isolation::default(),
            network: None,
        };
        let announce = Command::Lrp(LrpCommand::AnnounceCell(Box::new(announced)));
        self.accept(node, [Command::NodeJoined(joined(node, 1)), announce]);
    }

    /// Places all work that waits for a cell.
    pub(super) fn place(&mut self, node: u64) {
        let state = &self.replica.state;
        let work = work(state, Timestamp(u64::MAX), 100);
        let outcomes = auction::plan(&mut Auction::about(state, &work), work);
        let mut drawn = u128::from(self.seq) << 64;
        let commands = auction::commands(outcomes, || {
            drawn += 1;
            drawn
        });
        self.accept(node, commands);
    }

    fn owner(&self, request: u8) -> Option<Incarnation> {
        self.replica.state.requests.get(&RequestId([request; 12])).unwrap().progress.owner
    }
}

/// Starts a request whose job may be lost once.
fn start(number: u8) -> Command {
    Command::CreateRequest(request_with(number, "{category: job, type: sleep, retry: 1}"))
}

fn put(name: &str) -> Command {
    Command::PutVariable {
        name: name.parse().unwrap(),
        value: "value".into(),
        condition: WriteCondition::Any,
    }
}

/// An LRP with two instances.
pub(super) fn desire_lrp() -> Command {
    let definition =
        Arc::new(Definition { domain: "d".into(), rootfs: "preloaded:host".into(), ..Definition::default() });
    let changeable = MutableFields { instances: 2, ..MutableFields::default() };
    let desire = Desire { guid: "web".parse().unwrap(), definition, changeable, draw: 7 };
    Command::Lrp(LrpCommand::Desire(Arc::new(desire)))
}

fn desire_task(name: &str) -> Command {
    let definition = Arc::new(TaskDefinition {
        domain: "d".into(),
        rootfs: "preloaded:host".into(),
        completion_callback_url: "http://caller/".into(),
        ..TaskDefinition::default()
    });
    let desire = DesireTask { guid: name.parse().unwrap(), definition };
    Command::Task(TaskCommand::Desire(Arc::new(desire)))
}

#[test]
fn a_restored_cluster_has_the_content_but_no_node_of_the_old_one() {
    let mut world = World::new();
    world.run(MembersCommand::Invite(invite(1, 2))).unwrap();
    world.add_cell(1);
    let once = Command::CreateRequest(request());
    world.accept(1, [put("a"), desire_lrp(), desire_task("runs"), once, start(2)]);
    world.place(1);
    world.accept(1, [desire_task("waits")]);
    let old = world.replica.state.clone();
    assert_eq!((old.tasks.counts().running, old.lrps.counts().claimed), (1, 2));
    assert!(old.history.next() > 0);

    world.begin_anew(restored());
    let state = &world.replica.state;
    assert_eq!(state.index(), old.index() + RAISED_BY);
    let cluster = state.cluster.unwrap();
    assert_eq!((cluster.id, cluster.version), (ClusterId(8), versions::MEMBERS));
    assert_eq!(world.present(), [4]);
    assert_eq!(state.members.removed().map(|(node, _)| node.0).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(state.members.invitation(invitation(1)).is_none());
    assert!(state.nodes.values().all(|record| record.lost));
    assert_eq!((state.sessions.iter().count(), state.lrps.cells().count()), (0, 0));
    assert_eq!(state.members.authority(), old.members.authority());
    assert_eq!((&state.settings, &state.auth), (&old.settings, &old.auth));

    // The job of the first request may not run again, that of the second may.
    assert!(state.requests.get(&RequestId([1; 12])).is_none());
    let live = state.requests.get(&RequestId([2; 12])).unwrap();
    assert_eq!((live.state(), live.tally().running), (RequestState::Suspended, 0));

    let before = old.lrps.desired("web").unwrap();
    let after = state.lrps.desired("web").unwrap();
    assert_eq!((&after.definition, &after.changeable), (&before.definition, &before.changeable));
    assert_eq!(after.tag.index, before.tag.index + RAISED_BY);
    assert_ne!(after.tag.epoch, before.tag.epoch);
    assert_eq!(state.lrps.groups().count(), 2);
    for (key, group) in state.lrps.groups() {
        let before = old.lrps.group(key).unwrap();
        let after = group.instance.as_ref().unwrap();
        assert_ne!(after.tag.epoch, before.instance.as_ref().unwrap().tag.epoch);
        assert!(matches!(after.phase, InstancePhase::Unclaimed { .. }), "{after:?}");
    }
    assert!(state.tasks.get("runs").unwrap().completed().unwrap().outcome.failed);
    assert_eq!(state.tasks.get("waits").unwrap().phase, task::TaskPhase::Pending);

    // Readers learn that events are gone, and no revision is used twice.
    let last = EventId { index: old.index(), ordinal: 0 };
    assert_eq!(first_after(state.history, &MemoryRows(&world.replica.rows), last), Ok(None));
    assert_eq!(state.history.first(), state.history.next());
    let name = "a".parse().unwrap();
    let revision = old.variables.revision();
    assert_eq!(state.variables.get(&name), old.variables.get(&name));
    world.add_cell(4);
    let written = CommandOutput::VariablePut { revision: revision + RAISED_BY + 1, created: true };
    assert_eq!(world.propose(4, None, put("b")).replies[0].1, Ok(written));
}

#[test]
fn nothing_runs_before_the_release_and_all_waits_begin_there() {
    let mut world = World::new();
    world.add_cell(1);
    world.accept(1, [desire_lrp(), desire_task("runs"), start(1), start(2)]);
    world.place(1);
    world.accept(1, [desire_task("waits"), Command::SetSetting(Setting::SuspendedHours(1))]);
    world.begin_anew(restored());

    world.secs += 24 * HOUR;
    world.add_cell(4);
    let invite = MembersCommand::Invite(invite(2, 1));
    world.accept(4, [invite, admit(2, 12)].map(Command::Members));
    assert_eq!(world.present(), [4, 5]);
    world.add_cell(5);
    world.accept(4, [start(3)]);
    let state = &world.replica.state;
    let now = state.log_time();
    assert!(state.is_held());
    assert!([4, 5].map(NodeId).iter().all(|node| state.nodes[node].draining));
    assert!(state.requests.iter().all(|live| live.progress.owner.is_none()));
    assert_eq!(state.requests.to_take_over(state).next(), None);
    assert_eq!(state.suspended_max(now), None);
    assert_eq!(work(state, now, 100), []);
    assert_eq!(task::convergence::steps(state, now).next(), None);
    assert_eq!(task::convergence::next_due(state), None);
    assert_eq!(state.callbacks().next(), None);
    let undrained = world.propose(4, None, Command::UndrainNode { node: NodeId(4) });
    assert_eq!(undrained.replies[0].1, Err(Rejection::NotReleased));

    world.secs += 2 * HOUR;
    world.accept(4, [Command::Release]);
    let state = &world.replica.state;
    let now = state.log_time();
    assert!(!state.is_held());
    let owners: BTreeSet<_> = (1..=3).map(|request| world.owner(request).unwrap().node.0).collect();
    assert_eq!(owners, BTreeSet::from([4, 5]), "no node gets all requests");
    assert_eq!(state.suspended_max(now), None);
    assert_eq!(state.suspended_max(now.after(Duration::from_secs(HOUR))), Some(Duration::from_secs(HOUR)));
    assert_eq!(task::convergence::steps(state, now).next(), None);
    assert_eq!(task::convergence::next_due(state), Some(now.after(KEPT_FOR)));
    assert_eq!(task::convergence::steps(state, now.after(STARTED_WITHIN)).count(), 2);
    assert_eq!(state.callbacks().map(|task| task.guid.as_str()).collect::<Vec<_>>(), ["runs"]);
    world.place(4);
    let state = &world.replica.state;
    assert_eq!((state.tasks.counts().running, state.lrps.counts().claimed), (1, 2));
    assert_eq!(world.propose(4, None, Command::Release).events, [], "a repeat");
}

#[test]
fn a_restored_cluster_keeps_its_volumes_on_the_old_nodes_and_moves_them_as_used() {
    let mut world = World::new();
    world.raise(raise(versions::V4));
    world.add_cell(2);
    let create = VolumeCommand::Create { name: "data".parse().unwrap(), node: NodeId(2) };
    world.accept(1, [Command::Volume(create)]);
    let before = world.replica.state.volumes.clone();
    world.begin_anew(restored());
    assert_eq!(world.replica.state.volumes, before);
    assert!(world.replica.state.is_gone(NodeId(2)), "so the volume may move");

    world.add_cell(4);
    world.accept(4, [Command::Volume(VolumeCommand::Move { name: "data".parse().unwrap(), to: NodeId(4) })]);
    let moved = world.replica.state.volumes.get("data").unwrap();
    assert!(moved.was_used, "its first use may have come after the backup");
}

#[test]
fn a_node_that_is_to_leave_stays_drained_after_the_release() {
    let mut world = World::new();
    world.begin_anew(restored());
    world.add_cell(4);
    world.accept(4, [Command::Members(set_role(4, Role::Leaving, None)), Command::Release]);
    assert!(world.replica.state.nodes[&NodeId(4)].draining);
}

#[test]
fn after_a_recovery_the_jobs_of_other_nodes_wait_for_the_end_of_their_leases() {
    let mut world = World::new();
    for number in 1..=3 {
        world.accept(1, [start(number)]);
    }
    let owners = |world: &World| [1, 2, 3].map(|request| world.owner(request));
    let old = [1, 2, 3].map(|node| Some(incarnation(node, 1)));
    assert_eq!(owners(&world), old);

    world.begin_anew(recovered());
    assert!(!world.replica.state.is_held());
    assert_eq!(world.present(), [1]);
    world.accept(1, [Command::NodeJoined(joined(1, 2))]);
    let current = Some(incarnation(1, 2));
    let [_, second, third] = old;
    assert_eq!(owners(&world), [current, second, third]);
    let returned = world.propose(1, None, Command::NodeJoined(joined(2, 2)));
    assert_eq!(returned.replies[0].1, removed(2));

    let term = world.replica.state.term();
    let lost = [2, 3].map(|node| Command::NodeLost { incarnation: incarnation(node, 1), term });
    world.accept(1, lost);
    assert_eq!(owners(&world), [current; 3]);
}

#[test]
fn a_recovered_node_takes_work_even_if_it_was_drained() {
    let mut world = World::new();
    world.accept(1, [start(1), Command::DrainNode { node: NodeId(1), hold_alerts_secs: None }]);
    assert_eq!(world.owner(1), Some(incarnation(1, 1)));
    world.begin_anew(recovered());
    world.accept(1, [Command::NodeJoined(joined(1, 2))]);
    assert!(world.replica.state.nodes[&NodeId(1)].is_available());
    assert_eq!(world.owner(1), Some(incarnation(1, 2)));
}

#[test]
fn a_held_cluster_that_loses_its_majority_stays_held() {
    let mut world = World::new();
    world.begin_anew(restored());
    world.add_cell(4);
    let since = world.replica.state.unreleased;
    assert!(since.is_some());
    world.begin_anew(NewCluster { cluster: ClusterId(10), is_held: false, ..restored() });
    let state = &world.replica.state;
    assert_eq!(state.cluster.map(|cluster| cluster.id), Some(ClusterId(10)));
    assert_eq!(state.unreleased, since);
    assert!(state.nodes[&NodeId(4)].draining);
}

#[test]
fn an_id_or_a_key_of_another_node_makes_no_new_cluster() {
    let mut world = World::new();
    world.run(set_role(3, Role::Leaving, None)).unwrap();
    world.run(remove(3, None)).unwrap();
    for (node, key_of) in [(2, 9), (3, 3), (9, 1), (9, 3)] {
        let new = NewCluster { node: NodeId(node), key: key(key_of), ..restored() };
        assert_eq!(world.begin_anew(new).events, [], "node {node} with key {key_of}");
    }
    assert_eq!(world.replica.state.cluster.map(|cluster| cluster.id), Some(ClusterId(7)));
    assert_eq!(Replica::default().apply(1, &begin(1, restored())).events, [], "there was no cluster");
}

#[test]
fn a_new_cluster_of_the_first_version_gets_its_member_with_the_raise() {
    let mut world = World::first_version();
    world.begin_anew(restored());
    assert_eq!(world.replica.state.version(), versions::FIRST);
    assert!(!world.replica.state.members.are_known());
    world.raise(Raise { keys: vec![(NodeId(4), key(11))], ..raise(versions::MEMBERS) });
    assert_eq!(world.present(), [4]);
    assert!((1..=3).all(|node| world.replica.state.is_gone(NodeId(node))));
}

proptest! {
    /// Ids and keys stay unique across clusters. `Replica::apply` also checks the state after each entry.
    #[test]
    fn no_node_of_the_old_cluster_returns(
        before in prop::collection::vec(any_entry(), 0..12),
        is_held in any::<bool>(),
        after in prop::collection::vec(any_entry(), 0..12),
    ) {
        let mut world = World::new();
        for (proposer, pause, commands) in before {
            world.secs += pause;
            world.propose_all(proposer, None, commands);
        }
        let node = free_id(&world.replica.state).unwrap();
        let old: Vec<u64> = world.present();
        world.secs += 1;
        world.take(begin(world.secs, NewCluster { node, is_held, key: key(100), ..restored() }));
        prop_assert_eq!(world.present(), vec![node.0]);
        world.accept(node.0, [Command::NodeJoined(joined(node.0, 1))]);
        for (_, pause, commands) in after {
            world.secs += pause;
            world.propose_all(node.0, None, commands);
        }
        world.propose(node.0, None, Command::Release);
        prop_assert!(old.iter().all(|node| !world.present().contains(node)));
        log_invariants::check(&world.log);
    }
}
