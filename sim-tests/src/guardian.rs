//! The simulated guardian of a machine. It starts the processes of the node, and outlives it.
//!
//! On some machines the guardian ends soon after its node, once all processes are dead. On the others it is a
//! service of its own: it keeps steps, instances and tasks, and serves one incarnation after the other.
//!
//! Register, lease and the meaning of an end are the real code. [`program`] decides in advance what each
//! process does, and the world's tables record its start and end. A guardian belongs to a machine, so it runs
//! beside the tasks of the node. A crash of the node cuts their connection; a power loss ends both.

mod driver;
mod executor;
mod images;
mod jobs;
mod launcher;
mod line;
mod program;
mod stand_in;
mod units;

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use capstan_guardian::{
    NODE_WAIT, kept_tries::KeptTries, lease::Lease, protocol::KillReason, register::Register,
};
use capstan_model::{mutant, sometimes};
use capstan_node::work::executor::{BootTime, Outcome, ProcessKey};
use capstan_raft_store::ports::Clock;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

pub(crate) use self::{
    driver::SimDrivers,
    executor::SimExecutor,
    images::{MISSING_IMAGE, SimContainers, SimRegistry},
    stand_in::EXIT_FAILED,
};
use self::{
    executor::Reports,
    jobs::Child,
    line::{Beginning, Envelope, Line, Message},
    units::Units,
};
use crate::{
    instances::{Instances, Owner},
    log_load::SimLogs,
    net::Place,
    oracle::{Observation, Oracle},
    processes::Processes,
    trial::StandIns,
    volume_load::directories::VolumeDirectories,
    world::MachineClock,
};

/// The numbers of the two signals that guardians send.
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;
/// The longest time to start a process.
const START_MAX: Duration = Duration::from_millis(30);
/// The longest time in which a process ends after a signal that it obeys.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(200);
/// Processes are dead at most this long after their node or its lease has ended. [`Timing::kill`] allows
/// more.
///
/// [`Timing::kill`]: capstan_raft_store::timing::Timing
const KILLED_MAX: Duration = Duration::from_millis(900);
/// The pause between two checks whether the processes of an earlier guardian are dead.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The surroundings of a guardian.
pub(crate) struct Post {
    pub(crate) node: Place,
    /// Whether it outlives its node.
    pub(crate) is_service: bool,
    /// The seed of its latencies.
    pub(crate) seed: u64,
    /// The clocks of the machine. Leases follow the monotonic one.
    pub(crate) clock: Arc<MachineClock>,
    /// The start of the world.
    pub(crate) start: Instant,
    /// This many of a thousand processes cannot be started.
    pub(crate) scarcity: Arc<AtomicU32>,
    pub(crate) logs: Arc<SimLogs>,
    pub(crate) oracle: Arc<Oracle>,
    /// The table of all processes.
    pub(crate) processes: Arc<Processes>,
    /// The table of all instances and tasks.
    pub(crate) instances: Arc<Instances>,
    /// In a trial, these replace all programs.
    pub(crate) stand_ins: Option<Arc<StandIns>>,
}

/// The machine's control over a guardian.
pub(crate) struct Watch {
    node: Place,
    is_service: bool,
    letters: mpsc::UnboundedSender<Envelope>,
    has_power: Arc<AtomicBool>,
    still: watch::Sender<bool>,
    has_tls: HasTls,
}

/// Whether each instance of a machine has begun with TLS, by guid. A real guardian keeps that in the instance's note.
type HasTls = Arc<Mutex<BTreeMap<u128, bool>>>;

impl Watch {
    /// Connects the next incarnation of the node, and returns the two ends of its connection.
    pub(crate) fn serve(
        &self,
        incarnation_no: u64,
        directories: Arc<VolumeDirectories>,
    ) -> (SimExecutor, SimDrivers) {
        self.tell(Message::NodeStarts(incarnation_no));
        let line = Line { incarnation_no, letters: self.letters.clone() };
        (
            SimExecutor::new(line.clone()),
            SimDrivers::new(self.node, line, directories, Arc::clone(&self.has_tls)),
        )
    }

    /// Whether the guardian outlives its node.
    pub(crate) fn is_service(&self) -> bool {
        self.is_service
    }

    /// Reports that the machine's clock runs at another rate from now on.
    pub(crate) fn clock_changed(&self) {
        self.tell(Message::ClockChanged);
    }

    /// Stops the guardian and all its processes, or lets them continue.
    pub(crate) fn set_still(&self, is_still: bool) {
        self.still.send_replace(is_still);
    }

    /// Reports that the process of the node has ended. Its earlier messages still count.
    pub(crate) fn node_gone(&self) {
        self.tell(Message::NodeGone);
    }

    /// Ends all instances and tasks, as a node does that stops for good.
    pub(crate) fn end_units(&self) {
        self.tell(Message::EndUnits);
    }

    pub(crate) fn power_lost(&self) {
        self.has_power.store(false, Ordering::Relaxed);
        self.node_gone();
    }

    fn tell(&self, message: Message) {
        // A guardian that ends with its node may have ended.
        drop(self.letters.send(Envelope { from: None, message }));
    }
}

pub(crate) struct Guardian {
    post: Post,
    rng: SmallRng,
    letters: mpsc::UnboundedReceiver<Envelope>,
    has_power: Arc<AtomicBool>,
    still: watch::Receiver<bool>,
    /// The incarnation that is connected, counted over all nodes; 0 for none.
    incarnation_no: u64,
    /// The same one, once it has begun.
    owner: Option<Owner>,
    begins: Option<Beginning>,
    /// The time at which the node ended, until the next one begins.
    alone_since: Option<Instant>,
    reports: Arc<Reports>,
    register: Register<Child>,
    lease: Lease,
    units: Units,
    kept: KeptTries<Outcome>,
}

impl Guardian {
    /// Creates a guardian that no node is connected to yet, and the handle with which the simulator controls its
    /// machine.
    pub(crate) fn new(post: Post) -> (Self, Watch) {
        let (sender, letters) = mpsc::unbounded_channel();
        let has_power = Arc::new(AtomicBool::new(true));
        let (still_sender, still) = watch::channel(false);
        let watch = Watch {
            node: post.node,
            is_service: post.is_service,
            letters: sender,
            has_tls: HasTls::default(),
            has_power: Arc::clone(&has_power),
            still: still_sender,
        };
        let guardian = Self {
            rng: SmallRng::seed_from_u64(post.seed),
            post,
            letters,
            has_power,
            still,
            incarnation_no: 0,
            owner: None,
            begins: None,
            alone_since: None,
            reports: Reports::new(),
            register: Register::default(),
            lease: Lease::default(),
            units: Units::default(),
            kept: KeptTries::default(),
        };
        (guardian, watch)
    }

    /// Serves until the machine loses its power. Without a service, also until the node and all its processes
    /// have ended.
    pub(crate) async fn run(mut self) {
        loop {
            self.wait_while_paused().await;
            let due = self.due();
            let is_listening = self.post.is_service || self.alone_since.is_none();
            let letter = tokio::select! {
                biased;
                // `changed` fails once the `Watch` is dropped, which disables this branch.
                Ok(()) = self.still.changed() => continue,
                letter = self.letters.recv(), if is_listening => letter,
                () = until(due) => None,
            };

            if !self.has_power.load(Ordering::Relaxed) {
                return;
            }
            // Messages of the machine have no sender. Those of an earlier incarnation of the node are dropped.
            if let Some(Envelope { from, message }) = letter
                && from.is_none_or(|from| from == self.incarnation_no)
            {
                self.handle(message);
            }
            self.tick();

            let is_over = self.alone_since.is_some() && !self.has_running_jobs() && self.units.is_empty();
            if is_over && !self.post.is_service {
                return;
            }
        }
    }

    /// Waits while the machine hangs, and delays the ends of its processes by as much.
    async fn wait_while_paused(&mut self) {
        let since = Instant::now();
        // An error means that the `Watch` is gone: the machine has crashed, and no longer hangs.
        let _ = self.still.wait_for(|is_still| !is_still).await;
        let paused_for = since.elapsed();
        if paused_for.is_zero() {
            return;
        }
        sometimes!("a machine is paused while processes run on it", self.has_running_jobs());
        for (_, child) in self.register.all_running_mut() {
            child.ends_at += paused_for;
            child.kill_at = child.kill_at.map(|at| at + paused_for);
        }
        self.units.delay_ends(paused_for);
    }

    /// Returns the earliest time at which `tick` has work: a process ends or must be killed, a lease or grace period
    /// ends, a waiting incarnation polls, or the guardian gives up on its node.
    fn due(&self) -> Option<Instant> {
        let job_times = self.register.running().map(|(_, child)| child.due());
        let not_killed = self.register.running().filter(|(_, child)| !child.is_condemned());
        // A planted bug may leave a process alive after its deadline. A time in the past would make the loop spin.
        let next_deadline = not_killed
            .filter_map(|(key, _)| self.kept.deadline(&key, &self.lease))
            .filter(|at| *at > self.now())
            .min();
        let next_poll = self.begins.as_ref().map(|_| Instant::now() + POLL_INTERVAL);
        let lease_over = next_deadline.and_then(|at| self.post.clock.when(at.since_boot()));
        job_times.chain(lease_over).chain(next_poll).chain(self.units.due()).chain(self.gives_up_at()).min()
    }

    /// The time at which it ends the instances and tasks of a node that stays away.
    fn gives_up_at(&self) -> Option<Instant> {
        let alone_since = self.alone_since?;
        if self.units.has_open() { Some(alone_since + NODE_WAIT) } else { None }
    }

    /// Handles one message of the node or of the machine.
    fn handle(&mut self, message: Message) {
        match message {
            Message::NodeStarts(incarnation_no) => self.incarnation_no = incarnation_no,
            Message::Begin(beginning) => {
                self.kill_expired_jobs(true);
                if !beginning.keeps {
                    self.units.kill_all(&mut self.rng);
                }
                self.owner = None;
                self.alone_since = None;
                self.begins = Some(beginning);
            }
            Message::Start(spec, response) => {
                let started = self.start(&spec);
                // The caller may be gone.
                drop(response.send(started));
            }
            Message::Stop(key, grace) => self.stop(&key, grace),
            Message::Forget(key) => {
                // The key of a rejected try becomes free, because a restored cluster may use it again.
                let was_rejected = self.kept.forget(&key);
                match was_rejected {
                    true => self.register.remove(&key),
                    false => self.register.forget(&key),
                }
            }
            Message::Adopt(keys) => {
                for (key, outcome) in self.kept.adopt(&keys) {
                    self.reports.ended(key, outcome);
                }
            }
            Message::Output(key, offset, response) => {
                let child = self.register.running_mut(&key);
                let output = child.and_then(|child| self.post.logs.tail(child.tried, offset));
                drop(response.send(output));
            }
            Message::List(response) => drop(response.send(self.register.list())),
            Message::ValidUntil(until) => {
                self.lease.extend(until);
                self.report_lease();
            }
            // The guardian drops the orders of an incarnation that has not begun, and the callers get an
            // error.
            Message::Unit(guid, order) => {
                if let Some(owner) = self.owner {
                    self.units.handle(&self.post, &mut self.rng, owner, guid, order);
                }
            }
            Message::Kept(response) => drop(response.send(self.units.kept())),
            Message::EndUnits => {
                self.kept = KeptTries::default();
                self.kill_expired_jobs(true);
                self.units.kill_all(&mut self.rng);
            }
            // The loop then computes the time of its next step again.
            Message::ClockChanged => {}
            Message::NodeGone => {
                sometimes!("a node is gone while its processes run", self.has_running_jobs());
                self.alone_since.get_or_insert_with(Instant::now);
                self.kept.detach(&self.lease, self.now());
                if !keeps_leftovers() {
                    self.kill_expired_jobs(true);
                    match self.post.is_service {
                        true => self.units.kill_health_checks(&mut self.rng),
                        false => self.units.kill_all(&mut self.rng),
                    }
                }
                self.owner = None;
                self.begins = None;
                // A node that dies at a failpoint runs on until its next wait, but must have no effect.
                self.incarnation_no = 0;
            }
        }
    }

    /// Does all that is due: kills processes, reports their ends, and lets a waiting incarnation begin.
    fn tick(&mut self) {
        let now = Instant::now();
        let grace_over: Vec<ProcessKey> = self
            .register
            .running()
            .filter(|(_, child)| child.kill_at.is_some_and(|at| at <= now))
            .map(|(key, _)| key)
            .collect();
        sometimes!("a process outlives its grace period", !grace_over.is_empty());
        for key in grace_over {
            let dies_at = now + self.rng.random_range(Duration::ZERO..SIGNAL_DELAY_MAX);
            if let Some(child) = self.register.running_mut(&key) {
                child.kill(KillReason::Killed, dies_at);
            }
        }

        let ended: Vec<ProcessKey> =
            self.register.running().filter(|(_, child)| child.ends_at <= now).map(|(key, _)| key).collect();
        for key in ended {
            let child = self.register.end(&key).expect("it is running");
            self.report(key, child);
        }

        self.units.tick(&self.post);
        if self.gives_up_at().is_some_and(|at| at <= now) {
            sometimes!("a guardian ends the instances of a node that stays away");
            self.units.kill_all(&mut self.rng);
        }
        self.kill_expired_jobs(false);

        // The waiting incarnation inherits the kept tries, and starts without a lease.
        if self.may_begin()
            && let Some(Beginning { incarnation, reports, begun, .. }) = self.begins.take()
        {
            self.owner = Some(Owner { incarnation_no: self.incarnation_no, incarnation });
            if self.post.is_service {
                reports.inherit(self.kept.begin(incarnation), &self.reports);
            }
            self.register.keep_only(|key| self.kept.contains(key));
            self.lease = Lease::default();
            self.reports = reports;
            self.report_lease();
            // The caller may be gone.
            let _ = begun.send(());
        }
    }

    /// Whether an incarnation waits to begin, and may do so. It must wait until all earlier processes that it cannot
    /// continue have ended.
    fn may_begin(&self) -> bool {
        if self.begins.is_none() {
            return false;
        }
        let Post { node, is_service, processes, instances, .. } = &self.post;
        let has_leftovers = processes.has_leftovers(*node, self.incarnation_no)
            || (!is_service && instances.has_leftovers(*node, self.incarnation_no));
        sometimes!("a new incarnation waits for processes of an earlier one", has_leftovers);
        if self.is_killing_jobs() || self.units.has_doomed() {
            return false;
        }
        !has_leftovers || keeps_leftovers()
    }

    fn report_lease(&self) {
        let Some(Owner { incarnation, .. }) = self.owner else { return };
        let until = self.lease.ends_at().map_or(Duration::MAX, BootTime::since_boot);
        self.post.oracle.observe(&Observation::Leased {
            incarnation,
            until,
            clock: Arc::clone(&self.post.clock) as _,
        });
    }

    fn has_running_jobs(&self) -> bool {
        self.register.running().next().is_some()
    }

    fn has_lease(&self) -> bool {
        self.lease.permits(self.now()) || ignores_lease()
    }

    fn now(&self) -> BootTime {
        BootTime(0).after(self.post.clock.monotonic())
    }
}

/// A planted bug: processes start and run without a lease.
fn ignores_lease() -> bool {
    mutant!("lease-ignored")
}

/// A planted bug: processes survive their node, and its next incarnation does not wait for their end.
fn keeps_leftovers() -> bool {
    mutant!("leftovers-kept")
}

async fn until(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => pending().await,
    }
}
