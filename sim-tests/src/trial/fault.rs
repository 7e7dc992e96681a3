//! The one fault of a run. Most strike a machine on which the user's work runs at that moment.

use std::{cell::Cell, fmt, ops::Range, sync::Arc, time::Duration};

use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::{
    faults::{self, Fault, NetworkFault, OperatorFault, Planned, ProcessFault, Target},
    net::Place,
    restart_load::Mishap,
    trace::Trace,
    world::World,
};

/// The other faults strike any machine, and so also leaders and the owners of requests.
const BUSY_MACHINE_ODDS: f64 = 0.75;

/// What happens to one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum FaultKind {
    /// Capstan's process is killed, and its supervisor starts it again
    Crash,
    /// An operator restarts or upgrades Capstan
    Restart,
    /// An operator stops Capstan, and starts it later
    Stop,
    /// An operator drains the machine, and undrains it later
    Drain,
    /// The machine loses its power, and boots later
    PowerLoss,
    /// The machine cannot reach the others
    Partition,
    /// The whole machine hangs, like a virtual machine whose host pauses it
    Freeze,
}

impl FaultKind {
    /// The range from which the duration of such a fault is chosen. Some outages are longer than the default grace
    /// period of steps, and some are shorter than a lease.
    fn duration_ms(self) -> Range<u64> {
        match self {
            Self::Crash | Self::Restart => 1_000..5_000,
            Self::Stop | Self::Drain | Self::PowerLoss => 20_000..120_000,
            Self::Partition | Self::Freeze => 5_000..120_000,
        }
    }

    /// Whether the processes on the machine may outlast it.
    pub(super) fn spares_processes(self) -> bool {
        matches!(self, Self::Crash | Self::Restart | Self::Partition | Self::Freeze)
    }

    fn fault(self, target: Target, lasts_ms: u64) -> Fault {
        match self {
            Self::Crash => Fault::Process(ProcessFault::Kill(target)),
            Self::Restart => Fault::Operator(OperatorFault::Restart(target, lasts_ms, Mishap::None)),
            Self::Stop => Fault::Operator(OperatorFault::Leave(target)),
            Self::Drain => Fault::Operator(OperatorFault::Drain(target)),
            Self::PowerLoss => Fault::Process(ProcessFault::PowerLoss(target)),
            Self::Partition => Fault::Network(NetworkFault::Isolate(target)),
            Self::Freeze => Fault::Process(ProcessFault::MachinePause(target, lasts_ms)),
        }
    }
}

/// A fault that has struck.
#[derive(Debug, Clone, Copy)]
pub(super) struct InjectedFault {
    pub(super) kind: FaultKind,
    node: Place,
    /// Counted from the start of the work.
    at: Duration,
    lasts: Duration,
}

/// Injects the fault of one run, if it has one.
pub(super) struct FaultInjector {
    /// The start of the work.
    start: Instant,
    injected: Cell<Option<InjectedFault>>,
}

impl FaultInjector {
    pub(super) fn starting_now() -> Self {
        Self { start: Instant::now(), injected: Cell::new(None) }
    }

    /// Strikes within `window` with one of the `kinds`, and returns when the fault is over.
    pub(super) async fn inject(
        &self,
        world: &World,
        trace: &Arc<Trace>,
        kinds: &[FaultKind],
        window: Duration,
        mut rng: SmallRng,
    ) {
        let Some(&kind) = kinds.choose(&mut rng) else { return };
        let lasts_ms = rng.random_range(kind.duration_ms());
        let lasts = Duration::from_millis(lasts_ms);
        sleep(rng.random_range(Duration::ZERO..=window)).await;

        let node = choose_machine(world, &mut rng);
        self.injected.set(Some(InjectedFault { kind, node, at: self.elapsed(), lasts }));
        let fault = kind.fault(target_of(world, node), lasts_ms);
        let carrying_out = faults::begin(world, trace, 1, Planned { at: Duration::ZERO, lasts, fault });
        // Some faults return at once, and leave their end to a task of their own.
        tokio::join!(carrying_out, sleep(lasts));
    }

    pub(super) fn injected(&self) -> Option<InjectedFault> {
        self.injected.get()
    }

    /// The time since the start of the work.
    pub(super) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Whether the processes of this machine may run, but no other machine can call them.
    pub(super) fn is_unreachable(&self, node: Place) -> bool {
        self.injected().is_some_and(|fault| {
            let hides_machine = matches!(fault.kind, FaultKind::Partition | FaultKind::Freeze);
            let is_active = self.elapsed() < fault.at + fault.lasts;
            fault.node == node && hides_machine && is_active
        })
    }
}

/// Chooses the machine for a fault: mostly one that runs a step or an instance, and otherwise any.
fn choose_machine(world: &World, rng: &mut SmallRng) -> Place {
    let machines = &world.machines;
    let of_steps = machines.processes.running().into_iter().map(|process| process.node);
    let of_instances = machines.instances.running().into_iter().map(|process| process.node);
    let busy: Vec<Place> = of_steps.chain(of_instances).collect();
    match busy.choose(rng) {
        Some(node) if rng.random_bool(BUSY_MACHINE_ODDS) => *node,
        _ => machines.any(rng),
    }
}

fn target_of(world: &World, node: Place) -> Target {
    let position = world.machines.workers().iter().position(|worker| *worker == node);
    position.map_or(Target::Node(node), |position| Target::Worker(position as u64))
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, node, at, lasts } = self;
        write!(f, "{kind} of node {node} after {:.1} s, for {:.0} s", at.as_secs_f64(), lasts.as_secs_f64())
    }
}
