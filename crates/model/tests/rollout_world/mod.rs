//! A cluster with one LRP and many updates of it. Its cells run the instances that the state gives them.

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::{
    cluster::{
        members::{KeyHash, Raise},
        settings::PlainHttp,
    },
    ids::{ClusterId, NodeId},
    machine::{
        apply::{ApplyOutput, apply, apply_blank},
        command::{Act, Command, Entry},
        event::Event,
        state::State,
    },
    placement::auction::{
        self, Auction, plan,
        work::{work, work_that_fits},
    },
    processes::lrp::{
        actual::{ActualKey, ActualRecord, InstanceKey, InstancePhase, NetInfo},
        cell::{Announcement, Capacity, RootfsProviders},
        command::{Apply, LrpCommand, OfVersion},
        convergence,
        definition::{Definition, Update},
        guid::Guid,
        isolation::Isolation,
        rollout::{Rollout, Rules},
    },
    time::Timestamp,
};
use capstan_types::{cluster::PlacementError, legacy};

use crate::common::{Replica, command_id, entry, incarnation, joined, sealed};

/// The most commands that may be due at one moment.
const COMMANDS_MAX: usize = 2_000;

/// The behaviour of the instances of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behaviour {
    Good,
    /// They crash before they are healthy.
    Crashes,
    /// They crash soon after they were healthy.
    CrashesLate,
    NeverHealthy,
}

impl Behaviour {
    const ALL: [(Self, &str); 4] = [
        (Self::Good, "good"),
        (Self::Crashes, "crashes"),
        (Self::CrashesLate, "crashes late"),
        (Self::NeverHealthy, "is never healthy"),
    ];

    fn name(self) -> &'static str {
        Self::ALL.into_iter().find(|(behaviour, _)| *behaviour == self).unwrap().1
    }

    fn of(definition: &Definition) -> Self {
        Self::ALL.into_iter().find(|(_, name)| *name == &*definition.log_guid).unwrap().0
    }
}

#[derive(Default)]
pub(crate) struct World {
    replica: Replica,
    /// Whether each entry is followed by all checks of a replica, which take longer than the entry.
    pub(crate) is_checked: bool,
    pub(crate) secs: u64,
    seq: u64,
    /// The count of generated numbers.
    drawn: u128,
    boots: BTreeMap<u64, u64>,
    /// The memory of each node's cell.
    memory: BTreeMap<u64, u32>,
    pub(crate) log: Vec<Entry>,
    /// Reports of cells about one moment, the last one first.
    reports: Vec<LrpCommand>,
}

impl World {
    /// A cell for each of these sizes, in MiB.
    pub(crate) fn new(cells: &[u32], is_checked: bool) -> Self {
        let mut world = Self { is_checked, ..Self::default() };
        world.apply(Command::NodeJoined(joined(99, 1)));
        for (node, memory_mb) in (1..).zip(cells) {
            world.memory.insert(node, *memory_mb);
            world.restart(node);
        }
        world
    }

    pub(crate) fn state(&self) -> &State {
        &self.replica.state
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp(self.secs * 1_000_000_000)
    }

    pub(crate) fn guid() -> Guid {
        "web".parse().unwrap()
    }

    pub(crate) fn rollout(&self) -> &Rollout {
        self.state().lrps.rollout("web").unwrap()
    }

    pub(crate) fn nodes(&self) -> Vec<u64> {
        self.memory.keys().copied().collect()
    }

    pub(crate) fn apply(&mut self, command: Command) -> ApplyOutput {
        if !command.has_natural_key() {
            self.seq += 1;
        }
        let sealed = sealed(command_id(99, 1, self.seq), None, command);
        self.append(entry(self.secs, vec![], vec![sealed]))
    }

    /// Raises the cluster to this version.
    pub(crate) fn raise(&mut self, to: u32) {
        self.apply(Command::FoundCluster { cluster: ClusterId(1) });
        let key = |node: u64| (NodeId(node), KeyHash([node.try_into().unwrap(); 32]));
        let keys = self.nodes().into_iter().chain([99]).map(key).collect();
        let raise = Raise { to, keys, authority: None, plain_http: PlainHttp::Loopback };
        self.append(Entry::V2 { time: self.now(), act: Act::Raise(Box::new(raise)) });
        assert_eq!(self.state().version(), to);
    }

    fn append(&mut self, entry: Entry) -> ApplyOutput {
        let index = self.state().index() + 1;
        let applied = if self.is_checked {
            self.replica.apply(index, &entry)
        } else {
            apply(&mut self.replica.state, index, &entry)
        };
        self.log.push(entry);
        applied
    }

    /// The node starts again, and its instances are lost.
    pub(crate) fn restart(&mut self, node: u64) {
        let boot = self.boots.entry(node).or_default();
        *boot += 1;
        let boot = *boot;
        self.apply(Command::NodeJoined(joined(node, boot)));
        let announced = Announcement {
            incarnation: incarnation(node, boot),
            zone: Arc::from(format!("z{}", node % 2)),
            capacity: Capacity { memory_mb: self.memory[&node], disk_mb: 100, containers: 100 },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Isolation::default(),
            network: None,
        };
        self.apply(Command::Lrp(LrpCommand::AnnounceCell(Box::new(announced))));
    }

    pub(crate) fn drain(&mut self, node: u64, draining: bool) {
        let node = NodeId(node);
        self.apply(if draining {
            Command::DrainNode { node, hold_alerts_secs: None }
        } else {
            Command::UndrainNode { node }
        });
    }

    /// The first entry of another leader.
    pub(crate) fn begin_term(&mut self) {
        let index = self.state().index() + 1;
        let term = self.state().term() + 1;
        let rows = apply_blank(&mut self.replica.state, index, term);
        if self.is_checked {
            self.replica.write(&rows);
        }
    }

    pub(crate) fn manifest(
        &mut self,
        behaviour: Behaviour,
        memory_mb: u32,
        instances: Option<u32>,
        rules: Rules,
    ) -> Apply {
        let definition = Definition {
            domain: "d".into(),
            rootfs: "preloaded:host".into(),
            memory_mb,
            log_guid: behaviour.name().into(),
            ..Definition::default()
        };
        Apply {
            guid: Self::guid(),
            definition: Arc::new(definition),
            health: None,
            changeable: Update { instances, ..Update::default() },
            rules,
            if_version: None,
            by: "".into(),
            draw: self.draw(),
            label: "".into(),
            request: None,
        }
    }

    pub(crate) fn of_version(&mut self) -> OfVersion {
        OfVersion { guid: Self::guid(), if_version: None, by: "".into(), draw: self.draw() }
    }

    /// Numbers that differ in all their bits, as random ones do.
    pub(crate) fn draw(&mut self) -> u128 {
        draw(&mut self.drawn)
    }

    /// All records with an instance.
    pub(crate) fn instances(&self) -> Vec<(ActualKey, InstanceKey, Arc<ActualRecord>)> {
        let records = self.state().lrps.groups().flat_map(|(key, group)| {
            group.records().filter_map(|(_, actual)| Some((key.clone(), actual.instance()?, actual.clone())))
        });
        records.collect()
    }

    /// The next command that is due now, of a cell or of the leader.
    pub(crate) fn next_command(&mut self) -> Option<Command> {
        if let Some(report) = self.reports.pop() {
            return Some(Command::Lrp(report));
        }
        // The leader places instances and takes the next steps long before cells have ended others.
        let mut waiting = work(self.state(), Timestamp::ZERO, 1_000);
        waiting.extend(work_that_fits(self.state(), 1_000));
        let outcomes = plan(&mut Auction::about(self.state(), &waiting), waiting);
        if let Some(placed) = auction::commands(outcomes, || draw(&mut self.drawn)).into_iter().next() {
            return Some(placed);
        }
        if convergence::steps(self.state(), self.now()).next().is_some() {
            return Some(Command::Lrp(LrpCommand::Converge { draw: self.draw() }));
        }
        let instances = self.instances();
        self.reports = self.ends(&instances);
        if self.reports.is_empty() {
            self.reports = self.changes_of_health(&instances);
        }
        self.reports.reverse();
        self.reports.pop().map(Command::Lrp)
    }

    fn ends(&mut self, instances: &[(ActualKey, InstanceKey, Arc<ActualRecord>)]) -> Vec<LrpCommand> {
        let stopping = instances.iter().filter(|(_, _, actual)| actual.stopping().is_some());
        let stopped = stopping.map(|(key, instance, _)| LrpCommand::Stopped {
            key: key.clone(),
            instance: *instance,
            draw: draw(&mut self.drawn),
        });
        stopped.collect()
    }

    /// The first index that finds no cell, and the reason; `None` as long as instances that end may free
    /// room.
    pub(crate) fn unplaced(&self) -> Option<(u32, Arc<str>, PlacementError)> {
        let is_stopping = self.instances().iter().any(|(_, _, actual)| actual.stopping().is_some());
        if is_stopping || !work_that_fits(self.state(), 1).is_empty() {
            return None;
        }
        self.state().lrps.groups().find_map(|(key, group)| match &group.instance.as_ref()?.phase {
            InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty() => {
                Some((key.index, placement_error.clone(), legacy::placement_error(placement_error)))
            }
            _ => None,
        })
    }

    fn changes_of_health(
        &mut self,
        instances: &[(ActualKey, InstanceKey, Arc<ActualRecord>)],
    ) -> Vec<LrpCommand> {
        let now = self.now();
        let lrps = &self.replica.state.lrps;
        let reports = instances.iter().filter_map(|(key, instance, actual)| {
            let key = key.clone();
            let instance = *instance;
            let behaviour = Behaviour::of(&lrps.program(&key.guid, actual.version)?.definition);
            let draw = draw(&mut self.drawn);
            let crashed = |key| LrpCommand::Crashed {
                key,
                instance,
                reason: "exit status 1".into(),
                draw,
                cause: None,
            };
            match (&actual.phase, behaviour) {
                (InstancePhase::Claimed { .. }, Behaviour::Crashes) => Some(crashed(key)),
                (InstancePhase::Claimed { .. }, Behaviour::Good | Behaviour::CrashesLate) => {
                    let net = Arc::new(NetInfo { address: "10.0.0.1".into(), ..NetInfo::default() });
                    Some(LrpCommand::Running { key, instance, net })
                }
                (InstancePhase::Running { .. }, Behaviour::CrashesLate) if actual.since < now => {
                    Some(crashed(key))
                }
                _ => None,
            }
        });
        reports.collect()
    }

    /// Does everything that is due now. `observe` sees each command, and the state before it.
    pub(crate) fn settle(&mut self, mut observe: impl FnMut(&mut Self, Command)) {
        for _ in 0..COMMANDS_MAX {
            let Some(command) = self.next_command() else { return };
            observe(self, command);
        }
        panic!("the cluster never comes to rest: {:?}", self.next_command());
    }

    /// The next time at which something is due without another command, in whole seconds.
    pub(crate) fn next_due(&self) -> Option<u64> {
        let due = convergence::next_due(self.state(), self.now())?;
        Some(due.0.div_ceil(1_000_000_000).max(self.secs + 1))
    }
}

fn draw(drawn: &mut u128) -> u128 {
    *drawn += 1;
    drawn.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
}

/// The events of LRPs in the order in which they happened.
pub(crate) fn of_lrps(
    applied: &ApplyOutput,
) -> impl Iterator<Item = &capstan_model::processes::lrp::event::LrpEvent> {
    applied.events.iter().filter_map(|event| match event {
        Event::Lrp(event) => Some(event),
        _ => None,
    })
}
