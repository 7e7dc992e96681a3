//! The table of all processes of instances and tasks that really run. It does not use the records of cells or
//! of the cluster.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use capstan_model::{
    ids::Incarnation,
    processes::lrp::{
        actual::{ActualKey, InstanceKey},
        bindings::Bindings,
        guid::Guid,
    },
    time::Timestamp,
};
use capstan_node::work::instance::driver::ProcessEnd;

use crate::{
    net::Place,
    oracle::{Observation, Oracle},
    trace::Trace,
};

/// The owner of a process.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unit {
    /// An instance of an LRP.
    Instance {
        /// Its index.
        key: ActualKey,
        instance: InstanceKey,
    },
    Task {
        guid: Guid,
        /// The time at which it was created.
        created_at: Timestamp,
    },
}

/// An instance or a task. It stays the same when another incarnation of its node continues it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnitId {
    /// The guid of an instance.
    Instance(u128),
    /// The guid of a task, and the time at which it was created.
    Task(Guid, Timestamp),
}

/// An incarnation of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    /// Counted over all nodes.
    pub incarnation_no: u64,
    /// The same incarnation, as the product names it.
    pub incarnation: Incarnation,
}

/// One process of an instance or a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitProcess {
    /// Its number in this table.
    pub number: u64,
    pub unit: Unit,
    /// Its machine.
    pub node: Place,
    /// The incarnation that has started or continued it.
    pub owner: Owner,
    /// Its program with the arguments.
    pub program: Arc<str>,
    /// Its user, directory, variables, secrets and mounts, as words such as `user=app`.
    pub options: Arc<[String]>,
    /// Whether it is a health check.
    pub is_check: bool,
    /// Whether it accepts connections, so that its cell can check its health.
    pub listens: bool,
    /// Whether it may outlive its node, because the guardian does.
    pub may_stay: bool,
    /// The machine's ports of its instance.
    pub ports: Vec<u16>,
    /// The volumes and fixed ports that it uses, as its driver got them.
    pub bindings: Option<Arc<Bindings>>,
    /// In microseconds of virtual time.
    pub started_us: u64,
}

/// The reason for the end of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndedBy {
    /// It ended by itself.
    Itself,
    /// Its cell sent a signal.
    Cell,
    /// Its guardian killed it because the node ended or started again, or its machine lost its power.
    Machine,
}

pub struct Instances {
    trace: Arc<Trace>,
    oracle: Arc<Oracle>,
    running: Mutex<BTreeMap<u64, UnitProcess>>,
    next: Mutex<u64>,
}

impl Instances {
    pub(crate) fn new(trace: Arc<Trace>, oracle: Arc<Oracle>) -> Self {
        Self { trace, oracle, running: Mutex::default(), next: Mutex::new(1) }
    }

    /// Adds a new process, and returns its number.
    pub(crate) fn started(&self, process: UnitProcess) -> u64 {
        let number = {
            let mut next = self.next.lock().expect("nothing panics while holding it");
            *next += 1;
            *next - 1
        };
        let process = UnitProcess { number, ..process };
        let ids = [process.owner.incarnation_no, number];
        let shown = format!("{} {}", process.unit, process.program);
        self.trace.event(process.node, "unit process started", &ids, shown.as_bytes());
        self.oracle.observe(&Observation::UnitStarted { process: &process });
        self.lock().insert(number, process);
        number
    }

    pub(crate) fn checked(&self, unit: &Unit, is_healthy: bool) {
        self.oracle.observe(&Observation::Checked { unit, is_healthy });
    }

    pub(crate) fn closed(&self, unit: &Unit) {
        self.oracle.observe(&Observation::UnitClosed { unit });
    }

    /// Notes that a machine had no room for a process.
    pub(crate) fn refused(&self, unit: &Unit) {
        self.oracle.observe(&Observation::UnitRefused { unit });
    }

    /// Notes that another incarnation of the node continues a process.
    pub(crate) fn continued(&self, number: u64, unit: &Unit, owner: Owner) {
        let process = {
            let mut running = self.lock();
            let Some(process) = running.get_mut(&number) else { return };
            process.unit = unit.clone();
            process.owner = owner;
            process.clone()
        };
        let ids = [owner.incarnation_no, number];
        let shown = unit.to_string();
        self.trace.event(process.node, "unit process continued", &ids, shown.as_bytes());
        self.oracle.observe(&Observation::UnitContinued { process: &process });
    }

    /// Removes a process that has ended. After a power loss it is gone already.
    pub(crate) fn ended(&self, number: u64, end: &ProcessEnd, by: EndedBy) {
        let Some(process) = self.lock().remove(&number) else { return };
        let status = match end {
            ProcessEnd::Exited { status, .. } => i64::from(*status),
            ProcessEnd::Failed(_) => -1,
        };
        if process.is_check {
            self.checked(&process.unit, status == 0);
        }
        let shown = format!("{status} by {by:?}");
        self.trace.event(process.node, "unit process ended", &[number], shown.as_bytes());
        self.oracle.observe(&Observation::UnitEnded { process: &process, by });
    }

    /// Removes the processes of a machine that has lost its power.
    pub(crate) fn power_lost(&self, node: Place) {
        let gone: Vec<UnitProcess> =
            self.lock().extract_if(.., |_, process| process.node == node).map(|(_, gone)| gone).collect();
        for process in &gone {
            self.oracle.observe(&Observation::UnitEnded { process, by: EndedBy::Machine });
        }
    }

    /// All processes that run now, without health checks.
    pub fn running(&self) -> Vec<UnitProcess> {
        self.lock().values().filter(|process| !process.is_check).cloned().collect()
    }

    /// Whether a process of another incarnation still runs on this machine.
    pub(crate) fn has_leftovers(&self, node: Place, incarnation_no: u64) -> bool {
        let is_left =
            |process: &UnitProcess| process.node == node && process.owner.incarnation_no != incarnation_no;
        self.lock().values().any(is_left)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, UnitProcess>> {
        self.running.lock().expect("nothing panics while holding it")
    }
}

impl Unit {
    /// The name of its LRP or task.
    pub(crate) fn guid(&self) -> &Guid {
        match self {
            Self::Instance { key, .. } => &key.guid,
            Self::Task { guid, .. } => guid,
        }
    }

    pub(crate) fn id(&self) -> UnitId {
        match self {
            Self::Instance { instance, .. } => UnitId::Instance(instance.instance_guid),
            Self::Task { guid, created_at } => UnitId::Task(guid.clone(), *created_at),
        }
    }
}

impl std::fmt::Display for Unit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Instance { key, instance } => {
                write!(f, "instance {} of {key}", short_guid(instance.instance_guid))
            }
            Self::Task { guid, .. } => write!(f, "task {guid}"),
        }
    }
}

impl std::fmt::Display for UnitProcess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the process `{:.40}` of {} on node {}", self.program, self.unit, self.node)
    }
}

/// The beginning of the guid of an instance, as its UUID shows it.
pub(crate) fn short_guid(instance_guid: u128) -> String {
    format!("{:08x}", instance_guid >> 96)
}
