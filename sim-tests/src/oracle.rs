//! Collects observations of the nodes, and checks all invariants.
//!
//! Every observation goes to every [`Invariant`]. The first violation fails the run. The oracle also keeps
//! the state at each index, with which the checks compare responses later.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_guardian::protocol::End;
use capstan_invariants::verdicts;
use capstan_model::{
    ids::Incarnation,
    machine::{command::Entry, state::State},
    placement::assignment::Assignment,
    time::Timestamp,
};
use capstan_model::{ids::NodeId, secrets::Key};
use capstan_raft_store::{
    handle::View,
    ports::Clock,
    timing::{Timing, WorkerTiming},
    witness::{Position, StorageChange, Voters},
};
use tokio::sync::{Notify, mpsc};

use crate::{
    coverage::BRAKED_AUCTION,
    disk::{Loss, SimDisk},
    events::{EventLog, Seen, TailPlace},
    history::registers::Registers,
    instances::{EndedBy, Unit, UnitProcess},
    invariants::{self, Invariant, memberships::Memberships},
    ledger::{Broken, Committed, Ledger},
    lrps::Called,
    net::{LastHeard, Place},
    probes,
    processes::Process,
    requests::listing::Lifetimes,
    tally::{LogCounter, Tally},
    timeline::Line,
    trace::Trace,
    volume_load::directories::DirectoryChange,
    world::{Conditions, RIGHT},
};

/// All disks, also those of nodes that are down or gone.
pub type Disks = BTreeMap<Place, Arc<SimDisk>>;

pub enum Observation<'a> {
    /// The periods of all nodes, before the first one boots.
    Configured(&'a Timing),
    /// An incarnation of a node begins.
    Booted {
        node: u64,
        /// The newest cluster version that its program knows.
        newest: u32,
        /// In microseconds of virtual time.
        at_us: u64,
    },
    /// A node leads, and has applied its own first entry.
    Leads { node: u64, term: u64 },
    /// A node has published a state.
    Published {
        node: u64,
        /// Its incarnation, counted over all nodes.
        incarnation_no: u64,
        state: &'a State,
    },
    /// Commands have panicked in apply.
    Bugs {
        node: u64,
        /// The number of them.
        bugs: u64,
    },
    /// An entry is applied for the first time on any node.
    Committed(&'a Committed),
    /// A node has responded to a write.
    Acknowledged {
        /// The index in the response.
        index: u64,
    },
    /// A server applies an entry, or a worker gets the assignment at its index.
    Applied {
        node: u64,
        index: u64,
        /// In microseconds of virtual time.
        at_us: u64,
    },
    /// An actor of a worker reads a new assignment.
    Assigned {
        worker: Incarnation,
        assignment: &'a Assignment,
        /// The committed state at its index.
        state: Option<&'a State>,
    },
    /// A worker has opened a connection.
    WorkerDialled { worker: Place },
    /// A server writes to the connection of a worker.
    SentToWorker { worker: Place, bytes: &'a [u8] },
    /// A worker reports a task of another machine.
    LiedAbout { worker: u64, task: &'a str },
    /// A worker has a new lease. All three times are readings of its monotonic clock.
    LeaseRenewed {
        worker: Incarnation,
        /// The start of the lease.
        since: Duration,
        /// When it wrote the newest bytes that have reached a server.
        heard: Duration,
        now: Duration,
        timing: WorkerTiming,
    },
    /// A guardian may run the jobs of an incarnation until its monotonic clock shows this time.
    Leased { incarnation: Incarnation, until: Duration, clock: Arc<dyn Clock> },
    /// The server at the other end of a worker's only connection has crashed.
    GatewayLost { worker: Place, silent_after: Duration },
    /// A fault of the network begins, changes or ends.
    NetworkChanged,
    /// Half a second has passed.
    Polled {
        /// The time since the start of the run.
        at: Duration,
        heard: &'a LastHeard,
        /// `None` while a fault hinders the leader or its majority.
        calm: Option<&'a Conditions>,
    },
    /// A node hangs.
    Paused { node: u64 },
    /// A node continues after it hung.
    Resumed {
        node: u64,
        /// In microseconds of virtual time.
        at_us: u64,
    },
    /// The wall clock of a node is wrong from now on.
    ClockOff { node: u64 },
    /// The monotonic clock of a machine runs at this rate from now on, in thousandths. At 0 the machine is frozen.
    ClockRate { node: u64, rate: u32 },
    /// A fault has damaged the data of a node for good.
    Damaged { node: u64 },
    /// A node has changed its vote, log or state.
    Stepped {
        node: u64,
        step: &'a StorageChange<'a>,
        /// The disks at that moment.
        disks: &'a Disks,
    },
    /// An incarnation of a node has ended.
    Crashed {
        node: u64,
        /// The data that its disk may lose.
        loss: Loss,
    },
    /// A process of a job has started.
    ProcessStarted { process: &'a Process },
    /// A process of a job has ended.
    ProcessEnded {
        process: &'a Process,
        /// `None` if its machine lost its power.
        end: Option<End>,
        /// In microseconds of virtual time.
        at_us: u64,
    },
    /// A process of an instance or a task has started.
    UnitStarted { process: &'a UnitProcess },
    /// A node that has restarted continues a process that its guardian has kept.
    UnitContinued { process: &'a UnitProcess },
    /// A process of an instance or a task has ended.
    UnitEnded { process: &'a UnitProcess, by: EndedBy },
    /// A health check has ended.
    Checked { unit: &'a Unit, is_healthy: bool },
    /// A machine had no room for a process of this unit.
    UnitRefused { unit: &'a Unit },
    /// A cell has ended all that was left of an instance or a task.
    UnitClosed { unit: &'a Unit },
    /// The cluster has called the URL of a task that has ended.
    CalledBack { url: &'a str, body: &'a str },
    /// A call about LRPs, domains or tasks has ended.
    LrpCalled(&'a Called),
    /// The directory of a volume has appeared on a machine, or has disappeared.
    Directory { node: u64, volume: &'a str, change: DirectoryChange },
    /// The cluster was healed long ago, and the clients have stopped.
    Settled {
        /// The newest state.
        state: &'a State,
        /// The processes of jobs that still run.
        processes: &'a [Process],
        /// The processes of instances and tasks that still run.
        units: &'a [UnitProcess],
        /// The servers without damaged data, and the workers.
        serving: &'a [Place],
    },
    /// From now on the run keeps fewer finished requests than the settings say.
    KeepsFew {
        kept: Option<u64>,
        /// The longest time for which they are kept.
        age: Option<Duration>,
    },
    /// A client learned that its request is stored.
    StartTold {
        request: &'a str,
        /// The version of its specs, according to the response; `None` for those of a node's own directory.
        specs: Option<&'a str>,
    },
    /// A node has stored these keys of secrets.
    KeysStored { keys: &'a [Key] },
    /// A tailer has received something.
    Tailed {
        seen: &'a Seen<'a>,
        /// The events that streams must have.
        log: &'a EventLog,
    },
    /// The cluster was healed long ago, and the tailers had time to receive all events.
    TailersSettled {
        /// The progress of each tailer.
        places: &'a [TailPlace],
        /// The number of events when that time began.
        upto: usize,
        /// The events that streams must have.
        log: &'a EventLog,
    },
}

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// In microseconds of virtual time.
    pub at_us: u64,
    /// The name of the invariant.
    pub invariant: String,
    /// The observation that violates it.
    pub found: String,
}

/// The checks of one run, and the observations that they need.
pub struct Oracle {
    trace: Arc<Trace>,
    disks: Mutex<Arc<Disks>>,
    inner: Mutex<Inner>,
    /// Called once, at the next acknowledged write.
    at_acknowledgement: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    /// Notified once, of the next step of a snapshot.
    at_snapshot_step: Mutex<Option<mpsc::UnboundedSender<u64>>>,
    /// Notified when a node appends the first part of a change of voters.
    voters_change: Notify,
    /// Notified of each committed entry.
    commit: Notify,
    violated: Notify,
}

struct Inner {
    invariants: Vec<Box<dyn Invariant>>,
    /// The nodes that are up.
    alive: BTreeSet<Place>,
    violations: Vec<Violation>,
    states: BTreeMap<u64, State>,
    ledger: Ledger,
    registers: Registers,
    lifetimes: Lifetimes,
    tally: Tally,
    counter: LogCounter,
    events: EventLog,
    memberships: Memberships,
    /// All entries, if a check needs them.
    log: Option<Vec<Committed>>,
    /// Whether any clock was wrong.
    was_clock_off: bool,
    /// The number of auctions that have left out the workers, as of the last entry.
    braked_auctions: u64,
    /// Whether the models of responses and events follow the log. They know only the calls of the random loads, and no
    /// cluster that was made of another one.
    has_models: bool,
}

impl Oracle {
    pub fn new(trace: Arc<Trace>) -> Arc<Self> {
        Self::with(trace, invariants::of_any_run(), Ledger::default())
    }

    /// Creates an oracle for a cluster that starts from the data of an earlier one. `old` is the log of the earlier
    /// cluster, and `founding` is the entry at the position `at` that has created the new one.
    pub(crate) fn of_new_cluster(
        trace: Arc<Trace>,
        old: &[Committed],
        (at, founding): (Position, &Entry),
    ) -> Result<Arc<Self>, Broken> {
        let before = old.last().map_or_else(State::default, |last| last.after.clone());
        let (ledger, founded) = Ledger::of_new_cluster(before, at, founding)?;
        let oracle = Self::with(trace, invariants::of_new_cluster(), ledger);
        for committed in old.iter().chain([&founded]) {
            oracle.judge(&Observation::Committed(committed));
        }
        Ok(oracle)
    }

    /// Creates an oracle that checks `invariants`, and has observed nothing yet.
    fn with(trace: Arc<Trace>, invariants: Vec<Box<dyn Invariant>>, ledger: Ledger) -> Arc<Self> {
        let inner = Inner {
            invariants,
            alive: BTreeSet::new(),
            violations: Vec::new(),
            states: BTreeMap::new(),
            ledger,
            registers: Registers::default(),
            lifetimes: Lifetimes::default(),
            tally: Tally::default(),
            counter: LogCounter::default(),
            events: EventLog::default(),
            memberships: Memberships::default(),
            log: None,
            was_clock_off: false,
            braked_auctions: 0,
            has_models: false,
        };
        Arc::new(Self {
            trace,
            disks: Mutex::default(),
            inner: Mutex::new(inner),
            at_acknowledgement: Mutex::default(),
            at_snapshot_step: Mutex::default(),
            voters_change: Notify::new(),
            commit: Notify::new(),
            violated: Notify::new(),
        })
    }

    /// Adds the checks of the random loads. Call this before the first entry.
    pub(crate) fn expect_loads(&self) {
        let inner = &mut *self.lock();
        inner.invariants.extend(invariants::of_loads());
        inner.has_models = true;
    }

    /// Adds an invariant, which gets all later observations.
    pub(crate) fn add(&self, invariant: Box<dyn Invariant>) {
        self.lock().invariants.push(invariant);
    }

    /// Adds the disk of a node, before its first write.
    pub(crate) fn watch_disk(&self, node: Place, disk: Arc<SimDisk>) {
        let mut disks = self.disks.lock().expect("nothing panics while holding it");
        Arc::make_mut(&mut disks).insert(node, disk);
    }

    /// Waits until a leader begins to change the voters. At that moment the change is in its log alone.
    pub(crate) async fn next_change_of_voters(&self) {
        self.voters_change.notified().await;
    }

    /// Waits until the first node applies the next entry.
    pub(crate) async fn next_commit(&self) {
        self.commit.notified().await;
    }

    /// Notes that a worker has received an assignment. For a worker, that counts as applying the log up to the index of
    /// the assignment.
    pub(crate) fn assigned(&self, worker: Incarnation, assignment: &Assignment) {
        let index = assignment.index;
        let state = self.state_at(assignment.index);
        self.trace.event(worker.node.0, "assigned", &[index], &[]);
        self.observe(&Observation::Assigned { worker, assignment, state: state.as_ref() });
        self.observe(&Observation::Applied { node: worker.node.0, index, at_us: self.trace.now_us() });
    }

    /// Adds a line to the timeline, which every selection of it keeps.
    pub(crate) fn tell(&self, text: String) {
        self.trace.tell(|| Line::context(text));
    }

    /// Adds a line about the object with this name or id.
    pub(crate) fn tell_about(&self, subject: &str, text: impl FnOnce() -> String) {
        self.trace.tell(|| Line::about(&subject, text()));
    }

    /// Gives an observation to the timeline, and to all invariants.
    pub fn observe(&self, observation: &Observation<'_>) {
        self.trace.narrate(observation);
        self.judge(observation);
    }

    /// Updates the tally and the models with an observation, and gives it to all invariants.
    fn judge(&self, observation: &Observation<'_>) {
        let inner = &mut *self.lock();
        inner.memberships.heed(observation);
        match observation {
            Observation::Leads { node, term } => {
                self.trace.event(*node, "leads", &[*term], &[]);
                inner.tally.leaders += 1;
            }
            Observation::Published { node, state, .. } => {
                self.trace.event(*node, "published", &[state.index()], &state.checksum().to_le_bytes());
                inner.tally.commits = inner.tally.commits.max(state.index());
                inner.states.entry(state.index()).or_insert_with(|| (*state).clone());
            }
            Observation::Stepped { step: StorageChange::VoteWritten(vote), .. } => {
                inner.tally.terms = inner.tally.terms.max(vote.term);
            }
            Observation::Stepped { node, step: StorageChange::Installed { at, .. }, .. } => {
                inner.events.install(*node, at.index);
            }
            Observation::Acknowledged { index } => inner.events.acknowledge(*index),
            Observation::ClockOff { .. } => inner.was_clock_off = true,
            Observation::ClockRate { node, rate } if !inner.ledger.state().is_worker(NodeId(*node)) => {
                inner.was_clock_off |= *rate != RIGHT;
            }
            Observation::ProcessStarted { .. } => inner.tally.processes += 1,
            Observation::Committed(committed) => {
                inner.states.insert(committed.index, committed.after.clone());
                inner.counter.count(&mut inner.tally, committed);
                inner.lifetimes.heed(committed);
                if inner.has_models {
                    inner.events.heed(committed);
                    if let Err((invariant, found)) = inner.registers.heed(committed) {
                        record_violation(&mut inner.violations, &self.trace, invariant, found);
                        self.violated.notify_one();
                    }
                }
            }
            _ => {}
        }

        for invariant in &mut inner.invariants {
            if let Err(found) = invariant.observe(observation) {
                record_violation(&mut inner.violations, &self.trace, invariant.name(), found);
                self.violated.notify_one();
            }
            if let Some(counted) = verdicts::take() {
                probes::add_verdicts(invariant.name(), counted);
            }
        }
    }

    /// Records a change of a node's storage, and reports an entry that it commits or applies. Changes after the crash
    /// of the node have no effect, and do not count.
    pub fn stepped(&self, node: u64, step: &StorageChange<'_>) {
        if !self.lock().alive.contains(&node) {
            return;
        }
        let disks = Arc::clone(&self.disks.lock().expect("nothing panics while holding it"));
        self.observe(&Observation::Stepped { node, step, disks: &disks });
        if let StorageChange::Appended(rows) = step
            && rows.iter().any(|row| row.voters.as_ref().is_some_and(|voters| voters.len() > 1))
        {
            // An entry with two sets of voters begins a joint consensus.
            self.voters_change.notify_waiters();
        }

        let newly_committed = self.lock().ledger.heed(step);
        match newly_committed {
            Ok(Some(mut committed)) => {
                // Did an auction leave out the workers since the previous entry?
                let braked = probes::times(BRAKED_AUCTION);
                let braked_before = std::mem::replace(&mut self.lock().braked_auctions, braked);
                committed.follows_brake = braked != braked_before;

                self.observe(&Observation::Committed(&committed));
                self.commit.notify_waiters();
                if let Some(log) = &mut self.lock().log {
                    log.push(committed);
                }
            }
            Ok(None) => {}
            Err((invariant, found)) => self.violated(invariant, format!("node {node}: {found}")),
        }

        if let StorageChange::Applying { at, .. } = step {
            self.observe(&Observation::Applied { node, index: at.index, at_us: self.trace.now_us() });
        }
    }

    /// Notes that a node continues after it hung.
    pub fn resumed(&self, node: u64) {
        self.observe(&Observation::Resumed { node, at_us: self.trace.now_us() });
    }

    /// The state after the newest entry that any node has applied.
    pub fn committed_state(&self) -> State {
        self.lock().ledger.state().clone()
    }

    /// Keeps all entries from now on. Call this before the first one.
    pub(crate) fn keep_log(&self) {
        self.lock().log = Some(Vec::new());
    }

    /// Reads the entries that were kept, in order. The first one has index 1.
    pub(crate) fn with_log<T>(&self, read: impl FnOnce(&[Committed]) -> T) -> T {
        read(self.lock().log.as_deref().unwrap_or_default())
    }

    /// Whether any clock was wrong so far.
    pub(crate) fn was_clock_off(&self) -> bool {
        self.lock().was_clock_off
    }

    /// The committed configuration of voters: one set, or the two sets of a change under way.
    pub(crate) fn voters(&self) -> Voters {
        self.lock().memberships.committed().clone()
    }

    /// Adds a violation.
    pub fn violated(&self, invariant: &str, found: String) {
        record_violation(&mut self.lock().violations, &self.trace, invariant, found);
        self.violated.notify_one();
    }

    /// Waits for a violation.
    pub(crate) async fn first_violation(&self) {
        self.violated.notified().await;
    }

    /// All violations so far, in order.
    pub fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }

    /// The state at this index, if any node has reached it.
    pub fn state_at(&self, index: u64) -> Option<State> {
        self.lock().states.get(&index).cloned()
    }

    /// The first time in the log.
    pub(crate) fn first_log_time(&self) -> Option<Timestamp> {
        self.lock().states.values().map(State::log_time).find(|stamp| *stamp > Timestamp::default())
    }

    /// Reads the model of the log's responses.
    pub(crate) fn with_registers<T>(&self, read: impl FnOnce(&Registers) -> T) -> T {
        read(&self.lock().registers)
    }

    /// Reads the times at which requests were stored, ended and were deleted.
    pub(crate) fn with_lifetimes<T>(&self, read: impl FnOnce(&Lifetimes) -> T) -> T {
        read(&self.lock().lifetimes)
    }

    /// Reads the events that streams must have.
    pub(crate) fn with_event_log<T>(&self, read: impl FnOnce(&EventLog) -> T) -> T {
        read(&self.lock().events)
    }

    /// Checks what a client of the event stream has `seen` against the log of all events.
    pub(crate) fn tailed(&self, seen: &Seen<'_>) {
        // `observe` takes the lock too, so the log is moved out for the call.
        let log = std::mem::take(&mut self.lock().events);
        self.observe(&Observation::Tailed { seen, log: &log });
        self.lock().events = log;
    }

    /// Checks that the clients of the event stream have received the first `upto` events, after they had enough time
    /// for that. `places` has the progress of each client.
    pub(crate) fn tailers_settled(&self, places: &[TailPlace], upto: usize) {
        // `observe` takes the lock too, so the log is moved out for the call.
        let log = std::mem::take(&mut self.lock().events);
        self.observe(&Observation::TailersSettled { places, upto, log: &log });
        self.lock().events = log;
    }

    pub fn tally(&self) -> Tally {
        self.lock().tally
    }

    /// Notes that an incarnation of a node begins, with a program that knows versions up to `newest`.
    pub fn booted(&self, node: u64, newest: u32) {
        self.lock().alive.insert(node);
        self.observe(&Observation::Booted { node, newest, at_us: self.trace.now_us() });
    }

    /// Notes the crash of a node.
    pub fn crashed(&self, node: u64, loss: Loss) {
        {
            let inner = &mut *self.lock();
            inner.alive.remove(&node);
            inner.tally.crashes += 1;
        }
        self.observe(&Observation::Crashed { node, loss });
    }

    /// Notes that a step of a snapshot has arrived at a node.
    pub fn snapshot_step(&self, to: u64) {
        self.lock().tally.snapshot_steps += 1;
        let watcher = self.at_snapshot_step.lock().expect("nothing panics while holding it").take();
        if let Some(watcher) = watcher {
            // The receiver may have given up.
            let _ = watcher.send(to);
        }
    }

    /// When the next step of a snapshot arrives at a node, sends the id of that node to `watcher`.
    pub fn at_next_snapshot_step(&self, watcher: Option<mpsc::UnboundedSender<u64>>) {
        *self.at_snapshot_step.lock().expect("nothing panics while holding it") = watcher;
    }

    /// Calls `inject_fault` at the moment of the next acknowledged write.
    pub fn at_next_acknowledgement(&self, inject_fault: Box<dyn FnOnce() + Send>) {
        *self.at_acknowledgement.lock().expect("nothing panics while holding it") = Some(inject_fault);
    }

    /// Notes that a node has responded to a write, with the index in the response.
    pub fn write_acknowledged(&self, index: Option<u64>) {
        if let Some(index) = index {
            self.observe(&Observation::Acknowledged { index });
        }
        let inject_fault = self.at_acknowledgement.lock().expect("nothing panics while holding it").take();
        if let Some(inject_fault) = inject_fault {
            inject_fault();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("nothing panics while holding it")
    }
}

fn record_violation(violations: &mut Vec<Violation>, trace: &Trace, invariant: &str, found: String) {
    trace.event(0, "violated", &[], invariant.as_bytes());
    violations.push(Violation { at_us: trace.now_us(), invariant: invariant.to_owned(), found });
}

/// Takes a published view of a node.
pub fn published(oracle: &Oracle, node: u64, incarnation_no: u64, view: &View) {
    oracle.observe(&Observation::Published { node, incarnation_no, state: view.state() });
}
