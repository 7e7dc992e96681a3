//! Nodes that restart while their guardians keep their instances and tasks. After each entry,
//! `Replica::apply` compares the state with its rows, and checks all invariants.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_model::{
    cluster::{
        members::{KeyHash, MembersCommand, Raise, Role},
        settings::PlainHttp,
    },
    ids::{ClusterId, Incarnation, NodeId},
    machine::{
        apply::ApplyOutput,
        command::{Act, Command, Entry, NewCluster},
        rejection::Rejection,
        state::State,
        versions,
    },
    placement::auction::{self, Auction, plan, work::work},
    processes::{
        lrp::{
            actual::{ActualKey, ActualRecord, InstanceKey, InstancePhase, NetInfo, Presence},
            cell::{Announcement, Capacity, RootfsProviders},
            command::{Desire, LrpCommand, UpdateDesired},
            definition::{Definition, MutableFields, Update},
            guid::Guid,
            isolation::Isolation,
            restart::Restart,
        },
        task::{
            self, Task,
            command::{DesireTask, TaskCommand},
            definition::TaskDefinition,
        },
    },
    time::Timestamp,
};
use proptest::prelude::*;

use crate::{
    common::{Replica, command_id, entry, incarnation, joined, sealed},
    log_invariants,
};

const NODES: u64 = 3;
/// A guardian ends everything if no node uses it for this long.
const GUARDIAN_WAITS_SECS: u64 = 60;
/// A node hands its requests over and ends in at most this time after it has announced its restart.
const HANDOVER_SECS: u64 = 16;
const MEMORY_MB: u32 = 600;

/// A random step. `Leave` announces a restart, and the node ends after `secs`. `Return` is the join of its
/// next incarnation, which announces everything that its guardian has. `Announce` leaves some of it out;
/// it is a plain announcement if `every` is 0. `Join` sets the memory that the incarnation announces, because
/// a node measures it once. `pick` chooses among the instances of that moment.
#[derive(Debug, Clone, Copy)]
enum Op {
    Wait { secs: u64 },
    Leave { node: u64, secs: u64 },
    Return { node: u64 },
    Join { node: u64, memory_mb: u32 },
    Announce { node: u64, every: usize },
    Silent { node: u64 },
    Lose { node: u64 },
    Drain { node: u64, draining: bool },
    Scale { lrp: u8, instances: u32 },
    Remove { lrp: u8 },
    Kill { lrp: u8, index: u32 },
    Task { task: u8 },
    Auction,
    Report { pick: usize, report: Report },
    Converge,
}

#[derive(Debug, Clone, Copy)]
enum Report {
    Running,
    Crashed,
    Stopped,
}

/// Steps in which only the service of a node restarts it, and no node is partitioned.
fn orderly_op() -> impl Strategy<Value = Op> {
    let node = || 1..=NODES;
    let report =
        prop_oneof![4 => Just(Report::Running), 1 => Just(Report::Crashed), 1 => Just(Report::Stopped)];
    prop_oneof![
        2 => (0..100_u64).prop_map(|secs| Op::Wait { secs }),
        3 => (node(), 0..=HANDOVER_SECS).prop_map(|(node, secs)| Op::Leave { node, secs }),
        3 => node().prop_map(|node| Op::Return { node }),
        3 => (0..3_u8, 0..5_u32).prop_map(|(lrp, instances)| Op::Scale { lrp, instances }),
        1 => (0..3_u8).prop_map(|lrp| Op::Remove { lrp }),
        2 => (0..3_u8, 0..5_u32).prop_map(|(lrp, index)| Op::Kill { lrp, index }),
        1 => (0..3_u8).prop_map(|task| Op::Task { task }),
        4 => Just(Op::Auction),
        6 => (any::<usize>(), report).prop_map(|(pick, report)| Op::Report { pick, report }),
        4 => Just(Op::Converge),
    ]
}

fn any_op() -> impl Strategy<Value = Op> {
    let node = || 1..=NODES;
    prop_oneof![
        20 => orderly_op(),
        2 => (node(), 100..=MEMORY_MB).prop_map(|(node, memory_mb)| Op::Join { node, memory_mb }),
        2 => (node(), 0..4_usize).prop_map(|(node, every)| Op::Announce { node, every }),
        1 => node().prop_map(|node| Op::Silent { node }),
        1 => node().prop_map(|node| Op::Lose { node }),
        1 => (node(), any::<bool>()).prop_map(|(node, draining)| Op::Drain { node, draining }),
    ]
}

/// A machine with a node and a guardian, which outlives the node.
#[derive(Default)]
struct Machine {
    /// The boot count of its node.
    boot: u64,
    /// The memory that this incarnation announces.
    memory_mb: u32,
    /// The second in which the node ended; `None` while it runs.
    ended: Option<u64>,
    /// The instances and tasks that run there, by guid. Instances have their index.
    running: BTreeMap<u128, Option<ActualKey>>,
}

#[derive(Default)]
struct World {
    replica: Replica,
    /// All entries.
    log: Vec<Entry>,
    secs: u64,
    /// The number of the last command that needs a session.
    seq: u64,
    /// The count of generated numbers.
    drawn: u128,
    /// By node.
    machines: [Machine; NODES as usize + 1],
    /// Whether each command with a natural key arrives twice.
    repeats: bool,
}

impl World {
    /// Three cells, each too small for all LRPs. Another node proposes all commands.
    fn new(repeats: bool) -> Self {
        let mut world = Self { repeats, ..Self::default() };
        world.apply(Command::NodeJoined(joined(9, 1)));
        world.apply(Command::FoundCluster { cluster: ClusterId(1) });
        let keys = [1, 2, 3, 9].map(|node: u8| (NodeId(node.into()), KeyHash([node; 32]))).to_vec();
        let raise = Raise { to: versions::UPDATES, keys, authority: None, plain_http: PlainHttp::Loopback };
        world.act(Act::Raise(Box::new(raise)));
        for node in 1..=NODES {
            world.run(Op::Return { node });
        }
        world
    }

    /// The same with an instance on each cell.
    fn with_instances() -> Self {
        let mut world = Self::new(false);
        [Op::Scale { lrp: 0, instances: 3 }, Op::Auction].into_iter().for_each(|op| world.run(op));
        world
    }

    fn state(&self) -> &State {
        &self.replica.state
    }

    fn take(&mut self, entry: Entry) -> ApplyOutput {
        let applied = self.replica.apply(self.replica.state.index() + 1, &entry);
        self.log.push(entry);
        applied
    }

    fn act(&mut self, act: Act) {
        self.secs += 1;
        self.take(Entry::V2 { time: Timestamp(self.secs * 1_000_000_000), act });
    }

    fn apply(&mut self, command: Command) -> ApplyOutput {
        self.secs += 1;
        self.seq += u64::from(!command.has_natural_key());
        let is_step = matches!(
            command,
            Command::Lrp(LrpCommand::Converge { .. }) | Command::Task(TaskCommand::Converge)
        );
        let is_repeated = self.repeats && command.has_natural_key() && !is_step;
        let sealed = sealed(command_id(9, 1, self.seq), None, command.clone());
        let applied = self.take(entry(self.secs, vec![], vec![sealed.clone()]));
        if is_repeated {
            let again = self.take(entry(self.secs, vec![], vec![sealed]));
            assert_eq!(again.events, [], "{command:?}");
        }
        self.run_machines();
        applied
    }

    fn lrp(&mut self, command: LrpCommand) {
        self.apply(Command::Lrp(command));
    }

    /// Cells run exactly the work that State gives them. Guardians without a node end theirs after a while.
    fn run_machines(&mut self) {
        let State { lrps, tasks, .. } = &self.replica.state;
        for (node, machine) in (0..).zip(&mut self.machines) {
            if machine.ended.is_some_and(|ended| self.secs >= ended + GUARDIAN_WAITS_SECS) {
                machine.running.clear();
            }
            let me = incarnation(node, machine.boot);
            if machine.ended.is_none() && lrps.cell_of(me).is_some() {
                let instances = lrps.on_cell(me).map(|record| {
                    (record.actual.instance().unwrap().instance_guid, Some(record.key.clone()))
                });
                let tasks = tasks.on_cell(me).map(|task| (task.instance_guid(), None));
                machine.running = instances.chain(tasks).collect();
            }
        }
    }

    fn incarnation(&self, node: u64) -> Incarnation {
        incarnation(node, self.machines[node as usize].boot)
    }

    /// A number that differs from the others in all its bits, as random ones do.
    fn draw(&mut self) -> u128 {
        self.drawn += 1;
        self.drawn.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
    }

    fn run(&mut self, op: Op) {
        let draw = self.draw();
        match op {
            Op::Wait { secs } => self.secs += secs,
            Op::Leave { node, secs } => {
                if self.machines[node as usize].ended.is_none() {
                    let incarnation = self.incarnation(node);
                    self.lrp(LrpCommand::CellAway { incarnation });
                    self.secs += secs;
                    self.machines[node as usize].ended = Some(self.secs);
                }
            }
            Op::Return { node } => {
                self.join(node, MEMORY_MB);
                self.announce(node, 1);
            }
            Op::Join { node, memory_mb } => self.join(node, memory_mb),
            Op::Announce { node, every } => self.announce(node, every),
            Op::Silent { node } => {
                let incarnation = self.incarnation(node);
                self.lrp(LrpCommand::CellSilent { incarnation, term: 0 });
            }
            Op::Lose { node } => {
                let incarnation = self.incarnation(node);
                self.apply(Command::NodeLost { incarnation, term: 0 });
            }
            Op::Drain { node, draining } => {
                let node = NodeId(node);
                self.apply(if draining {
                    Command::DrainNode { node, hold_alerts_secs: None }
                } else {
                    Command::UndrainNode { node }
                });
            }
            Op::Scale { lrp, instances } => self.scale(name(lrp), instances, draw),
            Op::Remove { lrp } => self.lrp(LrpCommand::Remove { guid: name(lrp), if_tag: None }),
            Op::Kill { lrp, index } => {
                self.lrp(LrpCommand::Kill { key: ActualKey { guid: name(lrp), index }, draw });
            }
            Op::Task { task } => {
                let definition = TaskDefinition {
                    rootfs: "preloaded:host".into(),
                    memory_mb: 100,
                    ..TaskDefinition::default()
                };
                let desire = DesireTask { guid: name(task), definition: Arc::new(definition) };
                self.apply(Command::Task(TaskCommand::Desire(Arc::new(desire))));
            }
            Op::Auction => {
                let work = work(self.state(), Timestamp(u64::MAX), 100);
                let outcomes = plan(&mut Auction::about(self.state(), &work), work);
                for command in auction::commands(outcomes, || self.draw()) {
                    self.apply(command);
                }
            }
            Op::Report { pick, report } => self.report(pick, report, draw),
            Op::Converge => {
                self.lrp(LrpCommand::Converge { draw });
                self.apply(Command::Task(TaskCommand::Converge));
            }
        }
    }

    fn join(&mut self, node: u64, memory_mb: u32) {
        self.run_machines();
        let machine = &mut self.machines[node as usize];
        machine.boot += 1;
        machine.memory_mb = memory_mb;
        machine.ended = None;
        let joined = joined(node, machine.boot);
        self.apply(Command::NodeJoined(joined));
    }

    fn announce(&mut self, node: u64, every: usize) {
        let Machine { memory_mb, ref running, .. } = self.machines[node as usize];
        let announcement = Box::new(Announcement {
            incarnation: self.incarnation(node),
            zone: "z".into(),
            capacity: Capacity { memory_mb, disk_mb: 100, containers: 5 },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Isolation::default(),
            network: None,
        });
        let command = match every {
            0 => LrpCommand::AnnounceCell(announcement),
            _ => LrpCommand::AnnounceKept {
                announcement,
                kept: running.keys().copied().step_by(every).collect(),
            },
        };
        self.lrp(command);
    }

    fn scale(&mut self, guid: Guid, instances: u32, draw: u128) {
        let command = if self.state().lrps.desired(guid.as_str()).is_some() {
            let update = Update { instances: Some(instances), ..Update::default() };
            LrpCommand::Update(Box::new(UpdateDesired { guid, update, draw, if_tag: None }))
        } else {
            let definition = Arc::new(Definition {
                domain: "d".into(),
                rootfs: "preloaded:host".into(),
                memory_mb: 150,
                ..Definition::default()
            });
            let changeable = MutableFields { instances, ..MutableFields::default() };
            LrpCommand::Desire(Arc::new(Desire { guid, definition, changeable, draw }))
        };
        self.lrp(command);
    }

    /// A node that runs reports about one of its instances.
    fn report(&mut self, pick: usize, report: Report, draw: u128) {
        let mut reported = instances(self.state());
        reported.retain(|(_, InstanceKey { cell, .. })| {
            *cell == self.incarnation(cell.node.0) && self.machines[cell.node.0 as usize].ended.is_none()
        });
        if reported.is_empty() {
            return;
        }
        let (key, instance) = reported.swap_remove(pick % reported.len());
        self.lrp(match report {
            Report::Running => {
                let net = Arc::new(NetInfo { address: "10.0.0.1".into(), ..NetInfo::default() });
                LrpCommand::Running { key, instance, net }
            }
            Report::Crashed => LrpCommand::Crashed { key, instance, reason: "x".into(), draw, cause: None },
            Report::Stopped => LrpCommand::Stopped { key, instance, draw },
        });
    }

    /// The indexes that run in two places.
    fn run_twice(&self) -> Vec<&ActualKey> {
        let mut seen = BTreeSet::new();
        let keys = self.machines.iter().flat_map(|machine| machine.running.values().flatten());
        keys.filter(|key| !seen.insert(*key)).collect()
    }

    fn is_away(&self, node: u64) -> bool {
        matches!(self.state().lrps.restart_of(NodeId(node)), Some(Restart::Away { .. }))
    }
}

fn name(number: u8) -> Guid {
    format!("name-{number}").parse().unwrap()
}

/// The instances of all records.
fn instances(state: &State) -> Vec<(ActualKey, InstanceKey)> {
    let records = state.lrps.groups().flat_map(|(key, group)| {
        group.records().filter_map(|(_, actual)| Some((key.clone(), actual.instance()?)))
    });
    records.collect()
}

/// All records and tasks, as clients see them: with the node of each cell, but without its incarnation.
fn seen_by_clients(state: &State) -> (Vec<(ActualKey, Presence, ActualRecord)>, Vec<Task>) {
    let records = state.lrps.groups().flat_map(|(key, group)| {
        group.records().map(|(presence, actual)| {
            let mut actual = (**actual).clone();
            if let InstancePhase::Claimed { instance, .. } | InstancePhase::Running { instance, .. } =
                &mut actual.phase
            {
                instance.cell.boot = 0;
            }
            (key.clone(), presence, actual)
        })
    });
    let tasks = state.tasks.iter().map(|task| {
        let mut task = (**task).clone();
        if let task::TaskPhase::Running { cell } = &mut task.phase {
            cell.boot = 0;
        }
        task
    });
    (records.collect(), tasks.collect())
}

#[test]
fn the_cluster_does_not_wait_for_a_removed_node() {
    let mut world = World::with_instances();
    let remove = || {
        let node = NodeId(1);
        let by = "ann".into();
        Command::Members(MembersCommand::Remove { node, seen: None, by, lose_volumes: false })
    };
    let leave =
        MembersCommand::SetRole { node: NodeId(1), role: Role::Leaving, seen: None, lose_volumes: false };
    world.apply(Command::Members(leave)).replies[0].1.clone().unwrap();
    [Op::Leave { node: 1, secs: 0 }, Op::Join { node: 1, memory_mb: MEMORY_MB }]
        .into_iter()
        .for_each(|op| world.run(op));
    let early = world.apply(remove());
    assert_eq!(early.replies[0].1, Err(Rejection::NodeActive { node: NodeId(1) }), "its guardian has work");
    world.run(Op::Lose { node: 1 });
    assert!(world.is_away(1));
    world.apply(remove()).replies[0].1.clone().unwrap();
    assert!(!world.is_away(1));
    world.run(Op::Converge);
    assert!(instances(world.state()).iter().all(|(_, instance)| instance.cell.node != NodeId(1)));
}

#[test]
fn a_new_cluster_waits_for_no_node() {
    let mut world = World::with_instances();
    world.run(Op::Leave { node: 1, secs: 0 });
    let node = NodeId(9);
    let key = KeyHash([9; 32]);
    let address = "10.0.0.9:8741".into();
    let new = NewCluster { cluster: ClusterId(2), node, key, address, is_held: false, repository: None };
    world.act(Act::NewCluster(Box::new(new)));
    assert!((1..=NODES).all(|node| !world.is_away(node)));
    assert_eq!(instances(world.state()), []);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn no_index_runs_twice_while_nodes_restart(ops in prop::collection::vec(orderly_op(), 1..80)) {
        let mut world = World::new(false);
        for op in ops {
            world.run(op);
            prop_assert_eq!(world.run_twice(), Vec::<&ActualKey>::new(), "after {:?}", op);
        }
    }

    /// The only event is about the node itself.
    #[test]
    fn clients_see_no_change_of_instances_and_tasks(
        ops in prop::collection::vec(any_op(), 1..40),
        node in 1..=NODES,
        secs in prop::option::of(0..HANDOVER_SECS),
    ) {
        let mut world = World::new(false);
        ops.into_iter().for_each(|op| world.run(op));
        world.run(Op::Return { node });
        let before = (seen_by_clients(world.state()), world.state().history.next() + 1);
        if let Some(secs) = secs {
            world.run(Op::Leave { node, secs });
            world.run(Op::Wait { secs: 40 });
        }
        world.run(Op::Return { node });
        prop_assert_eq!((seen_by_clients(world.state()), world.state().history.next()), before);
    }

    /// A restart ends by itself, and all instances and tasks are on cells that exist.
    #[test]
    fn no_node_is_away_for_ever(ops in prop::collection::vec(any_op(), 1..60)) {
        let mut world = World::new(false);
        ops.into_iter().for_each(|op| world.run(op));
        [Op::Wait { secs: 80 }, Op::Converge, Op::Converge].into_iter().for_each(|op| world.run(op));
        prop_assert!((1..=NODES).all(|node| !world.is_away(node)));
        let State { lrps, tasks, .. } = world.state();
        let cells = instances(world.state()).into_iter().map(|(_, instance)| instance.cell);
        let running = tasks.iter().filter(|task| task.completed().is_none()).filter_map(|task| task.cell());
        prop_assert!(cells.chain(running).all(|cell| lrps.cell_of(cell).is_some()));
    }

    /// Commands with a natural key may arrive twice, and the second copy changes nothing.
    #[test]
    fn the_log_of_restarts_keeps_its_invariants(
        ops in prop::collection::vec(any_op(), 1..60),
        repeats in any::<bool>(),
    ) {
        let mut world = World::new(repeats);
        ops.into_iter().for_each(|op| world.run(op));
        log_invariants::check(&world.log);
    }
}
