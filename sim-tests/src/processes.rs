//! The table of all processes of jobs that really run. It does not use the records of nodes or guardians.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_guardian::protocol::End;
use capstan_invariants::claims::Try;
use capstan_model::ids::Incarnation;
use capstan_node::work::executor::TryKey;

use crate::{
    net::Place,
    oracle::{Observation, Oracle},
    trace::Trace,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    /// The try that it runs.
    pub key: TryKey,
    /// Its machine.
    pub node: Place,
    /// The incarnation of its node, counted over all nodes.
    pub incarnation_no: u64,
    /// The same incarnation, as the product names it.
    pub incarnation: Incarnation,
    /// In microseconds of virtual time.
    pub started_us: u64,
    /// The time at which it ends unless it is stopped, in microseconds of virtual time.
    pub foreseen_us: u64,
    /// Whether it obeys SIGTERM.
    pub heeds: bool,
    /// How long it may outlive its node and its lease.
    pub grace: Duration,
    /// Whether it got SIGTERM.
    pub is_stopped: bool,
    pub given: Arc<Given>,
}

impl Process {
    pub(crate) fn try_id(&self) -> Try {
        (self.key.request, self.key.job, self.key.try_no)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TryKey { request, job, try_no, epoch } = self.key;
        write!(
            f,
            "the process of try {try_no} of job {job} in request {request} (node {}, epoch {epoch})",
            self.node
        )
    }
}

/// What a process gets from its node.
#[derive(Debug, PartialEq, Eq)]
pub struct Given {
    pub program: String,
    pub args: Vec<String>,
    pub env: BTreeMap<String, String>,
    /// Its working directory, if its step names one.
    pub dir: Option<String>,
    /// The path of its workspace.
    pub workspace: Option<String>,
    /// By step, the contents of its archives.
    pub inputs: Vec<(Arc<str>, Vec<String>)>,
    /// Its image, mounts, files and limits, as words such as `image=alpine`.
    pub options: Vec<String>,
    /// By environment variable.
    pub secrets: BTreeMap<Arc<str>, String>,
}

pub(crate) const OUTPUT_PREFIX: &str = "out-";

/// The output of a step's try.
pub(crate) fn output_of((request, job, try_no): &Try) -> String {
    format!("{OUTPUT_PREFIX}{request}-{job}-{}", try_no.0)
}

/// The archive of a step's try. It has several chunks.
pub(crate) fn artifact_of(tried: &Try) -> String {
    output_of(tried).repeat(5)
}

pub struct Processes {
    trace: Arc<Trace>,
    oracle: Arc<Oracle>,
    running: Mutex<BTreeMap<u64, Process>>,
    next: Mutex<u64>,
}

impl Processes {
    pub(crate) fn new(trace: Arc<Trace>, oracle: Arc<Oracle>) -> Self {
        Self { trace, oracle, running: Mutex::default(), next: Mutex::new(1) }
    }

    /// Adds a new process, and returns its number.
    pub(crate) fn started(&self, process: Process) -> u64 {
        let number = {
            let mut next = self.next.lock().expect("nothing panics while holding it");
            *next += 1;
            *next - 1
        };
        let Process { node, incarnation_no, key, .. } = process;
        self.trace.event(node, "process started", &[incarnation_no, number], key.to_string().as_bytes());
        self.oracle.observe(&Observation::ProcessStarted { process: &process });
        self.lock().insert(number, process);
        number
    }

    /// Notes that a process got SIGTERM.
    pub(crate) fn stopped(&self, number: u64) {
        if let Some(process) = self.lock().get_mut(&number) {
            process.is_stopped = true;
        }
    }

    /// Removes a process that has ended. After a power loss it is gone already.
    pub(crate) fn ended(&self, number: u64, end: End) {
        let Some(process) = self.lock().remove(&number) else { return };
        self.trace.event(process.node, "process ended", &[number], format!("{end:?}").as_bytes());
        let at_us = self.trace.now_us();
        self.oracle.observe(&Observation::ProcessEnded { process: &process, end: Some(end), at_us });
    }

    /// Removes the processes of a machine that has lost its power.
    pub(crate) fn power_lost(&self, node: Place) {
        let gone: Vec<Process> =
            self.lock().extract_if(.., |_, process| process.node == node).map(|(_, gone)| gone).collect();
        for process in &gone {
            let at_us = self.trace.now_us();
            self.oracle.observe(&Observation::ProcessEnded { process, end: None, at_us });
        }
    }

    /// All processes that run now.
    pub fn running(&self) -> Vec<Process> {
        self.lock().values().cloned().collect()
    }

    /// The process on these nodes that will run for longest unless it is stopped, with the remaining time.
    pub(crate) fn longest(&self, is_wanted: impl Fn(Place) -> bool) -> Option<(Process, Duration)> {
        let inner = self.lock();
        let wanted = inner.values().filter(|process| is_wanted(process.node));
        let longest = wanted.max_by_key(|process| process.foreseen_us).cloned()?;
        let left_us = longest.foreseen_us.saturating_sub(self.trace.now_us());
        Some((longest, Duration::from_micros(left_us)))
    }

    /// Whether another incarnation has left a running process on this machine. Processes with a grace period do not
    /// count, because they may outlive their node.
    pub(crate) fn has_leftovers(&self, node: Place, incarnation_no: u64) -> bool {
        self.lock().values().any(|process| {
            process.node == node && process.incarnation_no != incarnation_no && process.grace.is_zero()
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Process>> {
        self.running.lock().expect("nothing panics while holding it")
    }
}
