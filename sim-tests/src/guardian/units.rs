//! The processes of instances and tasks on one machine. They do not depend on the lease, and end one by one.
//!
//! Each belongs to a step of its instance, except for health checks. If the guardian outlives the node, the
//! next incarnation asks for the same steps. It gets their running processes, and the ends of the others.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::{Range, RangeInclusive},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use capstan_model::{processes::lrp::bindings::Bindings, sometimes};
use capstan_node::work::instance::driver::{DriverError, Process, ProcessEnd, ProcessNo, Signal};
use rand::{RngExt, rngs::SmallRng};
use tokio::{sync::oneshot, time::Instant};

use super::{
    KILLED_MAX, Post, SIGKILL, SIGNAL_DELAY_MAX, SIGTERM, START_MAX,
    line::Order,
    program::{UnitBehaviour, unit_course},
    stand_in,
};
use crate::instances::{EndedBy, Owner, Unit, UnitProcess};

/// The call that starts a process of an instance or a task.
pub(super) struct UnitStart {
    /// The number of the process in its instance.
    pub(super) number: ProcessNo,
    pub(super) process: Process,
    pub(super) options: Arc<[String]>,
    /// Receives the end.
    pub(super) end: oneshot::Sender<ProcessEnd>,
}

/// An instance or a task that a guardian has kept for the next incarnation of its node.
pub(super) struct Kept {
    pub(super) guid: u128,
    /// The host port for each container port.
    pub(super) ports: Vec<(u16, u16)>,
    /// The highest number of a process so far.
    pub(super) last_number: u32,
}

#[derive(Default)]
pub(super) struct Units {
    /// The instances and tasks that are open, by guid.
    open: BTreeMap<u128, Open>,
    children: BTreeMap<(u128, ProcessNo), Child>,
    /// The callers that wait until all processes of an instance have ended.
    ending: BTreeMap<u128, Vec<oneshot::Sender<()>>>,
}

/// An instance or a task.
struct Open {
    unit: Unit,
    /// The host port for each container port.
    ports: Vec<(u16, u16)>,
    bindings: Option<Arc<Bindings>>,
    last_number: u32,
    /// The number of its health checks.
    checks: u32,
    /// The ends of its steps.
    ended: BTreeMap<u64, ProcessEnd>,
    /// The time of the first question about each step.
    asked: BTreeMap<u64, Instant>,
}

/// A process that has not ended.
struct Child {
    /// Its number in the table of instances.
    number: u64,
    step: Option<u64>,
    ignores_sigterm: bool,
    /// The time in which it accepts connections.
    listens: Option<Range<Instant>>,
    ends_at: Instant,
    end: ProcessEnd,
    by: EndedBy,
    /// Whether it was killed with all others of its instance or its machine.
    is_doomed: bool,
    end_sender: oneshot::Sender<ProcessEnd>,
}

impl Units {
    pub(super) fn is_empty(&self) -> bool {
        self.children.is_empty()
    }

    /// Whether any instance or task is open, and so may wait for the next incarnation of the node.
    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether some processes were killed, and have not ended.
    pub(super) fn has_doomed(&self) -> bool {
        self.children.values().any(|child| child.is_doomed)
    }

    /// Returns the instances and tasks that the next incarnation of the node can continue.
    pub(super) fn kept(&self) -> Vec<Kept> {
        let kept = self.open.iter().map(|(guid, open)| Kept {
            guid: *guid,
            ports: open.ports.clone(),
            last_number: open.last_number,
        });
        kept.collect()
    }

    /// The time of the next end.
    pub(super) fn due(&self) -> Option<Instant> {
        self.children.values().map(|child| child.ends_at).min()
    }

    /// Carries out an order of the present incarnation.
    pub(super) fn handle(&mut self, post: &Post, rng: &mut SmallRng, owner: Owner, guid: u128, order: Order) {
        match order {
            Order::Open(unit, ports, bindings) => self.open(post, owner, guid, unit, ports, bindings),
            Order::Start(start, response) => answer(response, self.start(post, rng, owner, guid, *start)),
            Order::Signal(number, signal) => self.signal(rng, (guid, number), signal),
            Order::Check(response) => {
                let listens = self.listens(guid);
                if let Some(open) = self.open.get(&guid) {
                    post.instances.checked(&open.unit, listens);
                }
                answer(response, listens);
            }
            Order::Since(step, response) => answer(response, self.since(guid, step)),
            Order::End(gone) => {
                if let Some(open) = self.open.get(&guid) {
                    post.instances.closed(&open.unit);
                }
                self.end(rng, guid, gone);
            }
        }
    }

    /// Opens an instance or a task. If an earlier incarnation has opened it, hands its running processes to `owner`.
    fn open(
        &mut self,
        post: &Post,
        owner: Owner,
        guid: u128,
        unit: Unit,
        ports: Vec<(u16, u16)>,
        bindings: Option<Arc<Bindings>>,
    ) {
        match self.open.entry(guid) {
            Entry::Occupied(mut kept) => {
                kept.get_mut().unit = unit.clone();
                for (_, child) in self.children.range(keys_of(guid)) {
                    post.instances.continued(child.number, &unit, owner);
                }
            }
            Entry::Vacant(vacant) => {
                let ended = BTreeMap::new();
                let asked = BTreeMap::new();
                vacant.insert(Open { unit, ports, bindings, last_number: 0, checks: 0, ended, asked });
            }
        }
    }

    /// Starts a process, or continues that of its step. Returns whether its program can be executed. The
    /// error is for the owner of the instance.
    fn start(
        &mut self,
        post: &Post,
        rng: &mut SmallRng,
        owner: Owner,
        guid: u128,
        start: UnitStart,
    ) -> Result<bool, DriverError> {
        let UnitStart { number, process, options, end: end_sender } = start;
        let is_serving = self.listens(guid);
        let open = self.open.get_mut(&guid).ok_or(DriverError::Ended)?;
        open.last_number = open.last_number.max(number.0);

        // After a restart the node asks for the same steps again. It gets the recorded end, or the running process.
        let step = process.step.map(|step| step.0);
        if let Some(step) = step {
            if let Some(end) = open.ended.get(&step) {
                sometimes!("a restarted node learns how a step has ended");
                let is_executed = !matches!(end, ProcessEnd::Failed(_));
                answer(end_sender, end.clone());
                return Ok(is_executed);
            }
            let running = self.children.range(keys_of(guid)).find(|(_, child)| child.step == Some(step));
            let running_key = running.map(|(key, _)| *key);
            let continued = running_key.and_then(|key| self.children.remove(&key));
            if let Some(child) = continued {
                sometimes!("a restarted node continues a step that runs");
                let is_executed = !matches!(child.end, ProcessEnd::Failed(_));
                self.children.insert((guid, number), Child { end_sender, ..child });
                return Ok(is_executed);
            }
        }

        if rng.random_ratio(post.scarcity.load(Ordering::Relaxed), 1_000) {
            sometimes!("an instance cannot start a process");
            post.instances.refused(&open.unit);
            return Err(DriverError::Process("no room for another process".to_owned()));
        }

        let UnitBehaviour { runs, end, ignores_sigterm, is_check, listens } = match &post.stand_ins {
            Some(stand_ins) => stand_in::unit_course(stand_ins, &open.unit, &process, is_serving, rng),
            None => unit_course(&process, guid, open.checks),
        };
        open.checks += u32::from(is_check);
        let is_executed = !matches!(end, ProcessEnd::Failed(_));
        let now = Instant::now();
        let entry = UnitProcess {
            // `Instances::started` assigns the number.
            number: 0,
            unit: open.unit.clone(),
            node: post.node,
            owner,
            program: command_line(&process),
            options,
            is_check,
            listens: listens.is_some(),
            may_stay: post.is_service && step.is_some(),
            ports: open.ports.iter().map(|(_, host)| *host).collect(),
            bindings: open.bindings.clone(),
            started_us: u64::try_from((now - post.start).as_micros())
                .expect("a run is shorter than 500 years"),
        };
        let table_number = post.instances.started(entry);
        let child = Child {
            number: table_number,
            step,
            ignores_sigterm,
            listens: listens.map(|times| now + times.start..now + times.end),
            ends_at: now + rng.random_range(Duration::ZERO..START_MAX) + runs,
            end,
            by: EndedBy::Itself,
            is_doomed: false,
            end_sender,
        };
        self.children.insert((guid, number), child);
        Ok(is_executed)
    }

    /// Signals a process, if it still runs.
    fn signal(&mut self, rng: &mut SmallRng, process: (u128, ProcessNo), signal: Signal) {
        let dies_at = Instant::now() + rng.random_range(Duration::ZERO..SIGNAL_DELAY_MAX);
        let Some(child) = self.children.get_mut(&process) else { return };
        match signal {
            Signal::Terminate if child.ignores_sigterm => sometimes!("an instance ignores SIGTERM"),
            Signal::Terminate => child.die(dies_at, SIGTERM, EndedBy::Cell),
            Signal::Kill => child.die(dies_at, SIGKILL, EndedBy::Cell),
        }
    }

    /// Whether a process of the instance accepts connections now.
    fn listens(&self, guid: u128) -> bool {
        let now = Instant::now();
        let mut times = self.children.range(keys_of(guid)).filter_map(|(_, child)| child.listens.as_ref());
        times.any(|times| times.contains(&now))
    }

    /// Returns the time since this function was first called for this step of the unit `guid`. Returns zero if the unit
    /// is not open.
    fn since(&mut self, guid: u128, step: u64) -> Duration {
        let Some(open) = self.open.get_mut(&guid) else { return Duration::ZERO };
        let first_asked = open.asked.entry(step).or_insert_with(Instant::now);
        first_asked.elapsed()
    }

    /// Kills all processes of an instance. `gone` is notified once all have ended.
    fn end(&mut self, rng: &mut SmallRng, guid: u128, gone: oneshot::Sender<()>) {
        for (_, child) in self.children.range_mut(keys_of(guid)) {
            child.doom(Instant::now() + rng.random_range(Duration::ZERO..SIGNAL_DELAY_MAX), EndedBy::Cell);
        }
        self.open.remove(&guid);
        self.ending.entry(guid).or_default().push(gone);
    }

    /// Kills all processes, so that no instance continues.
    pub(super) fn kill_all(&mut self, rng: &mut SmallRng) {
        sometimes!("a node is gone while instances run on it", !self.children.is_empty());
        self.open.clear();
        self.kill(rng, |_| true);
    }

    /// Kills the processes without a step, which no other incarnation of the node can continue.
    pub(super) fn kill_health_checks(&mut self, rng: &mut SmallRng) {
        sometimes!("a guardian keeps instances or tasks while its node is gone", self.has_open());
        self.kill(rng, |child| child.step.is_none());
    }

    fn kill(&mut self, rng: &mut SmallRng, should_kill: impl Fn(&Child) -> bool) {
        for child in self.children.values_mut().filter(|child| should_kill(child)) {
            child.doom(Instant::now() + rng.random_range(Duration::ZERO..KILLED_MAX), EndedBy::Machine);
        }
    }

    /// Postpones the end of every process by the time for which the machine hung.
    pub(super) fn delay_ends(&mut self, by: Duration) {
        for child in self.children.values_mut() {
            child.ends_at += by;
        }
    }

    /// Reports the processes that have ended, and remembers the ends of steps. Then notifies the callers that wait
    /// for an instance without any process left.
    pub(super) fn tick(&mut self, post: &Post) {
        let now = Instant::now();
        for ((guid, _), child) in self.children.extract_if(.., |_, child| child.ends_at <= now) {
            post.instances.ended(child.number, &child.end, child.by);
            if let (Some(step), Some(open)) = (child.step, self.open.get_mut(&guid)) {
                open.ended.insert(step, child.end.clone());
            }
            answer(child.end_sender, child.end);
        }

        let children = &self.children;
        let is_over = |guid: &u128| children.range(keys_of(*guid)).next().is_none();
        for (_, waiting) in self.ending.extract_if(.., |guid, _| is_over(guid)) {
            for gone in waiting {
                answer(gone, ());
            }
        }
    }
}

impl Child {
    /// Makes the process end by `signal` at `dies_at`, unless it ends earlier anyway. The exit status is 128 plus the
    /// signal, as in a shell.
    fn die(&mut self, dies_at: Instant, signal: i32, by: EndedBy) {
        if dies_at < self.ends_at {
            self.ends_at = dies_at;
            self.by = by;
            self.end = ProcessEnd::Exited { status: 128 + signal, out_of_memory: false, held: Vec::new() };
        }
    }

    fn doom(&mut self, dies: Instant, by: EndedBy) {
        self.is_doomed = true;
        self.die(dies, SIGKILL, by);
    }
}

fn answer<T>(to: oneshot::Sender<T>, response: T) {
    // The caller may be gone.
    let _ = to.send(response);
}

/// The keys of all processes of an instance.
fn keys_of(guid: u128) -> RangeInclusive<(u128, ProcessNo)> {
    (guid, ProcessNo(0))..=(guid, ProcessNo(u32::MAX))
}

/// The program and its arguments. In the load of the simulator no two steps of an instance share them.
fn command_line(process: &Process) -> Arc<str> {
    let args = process.args.iter().map(|arg| &**arg);
    std::iter::once(&*process.path).chain(args).collect::<Vec<_>>().join(" ").into()
}
