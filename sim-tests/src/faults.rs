//! Faults, and their schedule, which follows from the seed and is generated before the run begins.
//!
//! Each kind of thing that breaks has a file, with its faults, how to generate them and how to carry them out. A
//! fault chooses its target when it strikes, because the leader is not known earlier.

mod aimed;
mod clock;
mod disk;
mod failpoint;
mod guided;
mod layers;
mod members;
mod moments;
mod network;
mod operator;
mod process;
mod reads;
mod schedule;
mod staged;
mod target;
mod versions;
mod workers;

use std::{fmt, sync::Arc, time::Duration};

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde::{Deserialize, Serialize};
use strum::EnumMessage;
use tokio::{task::JoinSet, time::Instant};

pub use self::{
    aimed::AimedFault,
    clock::ClockFault,
    disk::DiskFault,
    failpoint::Failpoint,
    guided::{Blow, GuidedFault},
    members::MembersFault,
    network::NetworkFault,
    operator::OperatorFault,
    process::ProcessFault,
    reads::ReadFault,
    schedule::{Swarm, schedule},
    staged::StagedFault,
    target::Target,
    versions::VersionsFault,
    workers::WorkerFault,
};
pub(crate) use self::{
    clock::ALLOWED_RATES,
    disk::await_repairs,
    failpoint::OF_PIPELINES,
    guided::OnPurpose,
    layers::{aimed_faults, faults_of_scenario},
    moments::Moment,
    operator::{keep_undrained, set_drained, set_setting},
};
use crate::{
    net::{Place, Rule},
    probes,
    timeline::Line,
    trace::Trace,
    world::World,
};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Fault {
    Network(NetworkFault),
    Disk(DiskFault),
    /// A process, or its machine.
    Process(ProcessFault),
    Clock(ClockFault),
    /// Nothing breaks: an operator does something at an awkward moment.
    Operator(OperatorFault),
    /// A fault that waits for the worst moment.
    Guided(GuidedFault),
    /// A fault in several steps, each harmless alone.
    Staged(StagedFault),
    /// A fault while the members of the cluster change.
    Members(MembersFault),
    /// A fault while nodes run different programs.
    Versions(VersionsFault),
    /// A fault between workers and their gateways.
    Worker(WorkerFault),
    /// A fault while nodes confirm reads.
    Read(ReadFault),
    /// A fault that follows a rare event.
    Aimed(AimedFault),
}

impl Fault {
    /// Its kind, as coverage counts it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Network(fault) => fault.into(),
            Self::Disk(fault) => fault.into(),
            Self::Process(fault) => fault.into(),
            Self::Clock(fault) => fault.into(),
            Self::Operator(fault) => fault.into(),
            Self::Guided(fault) => fault.into(),
            Self::Staged(fault) => fault.into(),
            Self::Members(fault) => fault.into(),
            Self::Versions(fault) => fault.into(),
            Self::Worker(fault) => fault.into(),
            Self::Read(fault) => fault.into(),
            Self::Aimed(fault) => fault.into(),
        }
    }

    /// The doc comment of its kind.
    fn documentation(&self) -> Option<&'static str> {
        match self {
            Self::Network(fault) => fault.get_documentation(),
            Self::Disk(fault) => fault.get_documentation(),
            Self::Process(fault) => fault.get_documentation(),
            Self::Clock(fault) => fault.get_documentation(),
            Self::Operator(fault) => fault.get_documentation(),
            Self::Guided(fault) => fault.get_documentation(),
            Self::Staged(fault) => fault.get_documentation(),
            Self::Members(fault) => fault.get_documentation(),
            Self::Versions(fault) => fault.get_documentation(),
            Self::Worker(fault) => fault.get_documentation(),
            Self::Read(fault) => fault.get_documentation(),
            Self::Aimed(fault) => fault.get_documentation(),
        }
    }
}

/// A kind of fault that schedules choose from.
pub(crate) struct Kind {
    /// Whether it makes a node unreachable for as long as it lasts.
    silences: bool,
    draw: fn(&mut Draw) -> Fault,
}

impl Kind {
    const fn new(draw: fn(&mut Draw) -> Fault) -> Self {
        Self { silences: false, draw }
    }

    const fn silencing(draw: fn(&mut Draw) -> Fault) -> Self {
        Self { silences: true, draw }
    }
}

/// The kinds that any run may have, by the thing that breaks.
fn families() -> [&'static [Kind]; 7] {
    [network::KINDS, disk::KINDS, process::KINDS, clock::KINDS, operator::KINDS, guided::KINDS, staged::KINDS]
}

/// The names of all kinds and all failpoints, as coverage counts them. A kind has no name of its own, so this
/// generates one fault of each.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    let mut draw = Draw { rng: SmallRng::seed_from_u64(0), nodes: 1 };
    let special_kinds = [
        members::KINDS,
        members::LONG_KINDS,
        members::GROWTH_KINDS,
        members::MOVE_KINDS,
        members::DEMOTION_KINDS,
        operator::SETTING_KINDS,
        clock::LEAP_KINDS,
        aimed::KINDS,
        versions::KINDS,
        reads::KINDS,
    ];
    let all_kinds = families().into_iter().chain(special_kinds).flatten();
    let kind_names = all_kinds.map(move |kind| (kind.draw)(&mut draw).name());
    kind_names.chain(Failpoint::all().map(Failpoint::name))
}

/// Returns the coverage names of the fault kinds and failpoints that only occur in runs with workers. A kind has no
/// name of its own, so this generates one fault of each.
pub(crate) fn names_of_workers() -> impl Iterator<Item = &'static str> {
    let mut draw = Draw { rng: SmallRng::seed_from_u64(0), nodes: 1 };
    let kinds = workers::KINDS.iter().map(move |kind| (kind.draw)(&mut draw).name());
    kinds.chain(failpoint::OF_WORKERS.iter().copied())
}

/// Generates the details of faults.
pub(crate) struct Draw {
    rng: SmallRng,
    nodes: u64,
}

impl Draw {
    /// Chooses a random server as the target of a fault. It is the leader in about half of the cases.
    fn target(&mut self) -> Target {
        match self.rng.random_range(0..4) {
            0 | 1 => Target::Leader,
            2 => Target::Follower(self.rng.random_range(0..self.nodes)),
            _ => Target::Node(self.rng.random_range(1..=self.nodes)),
        }
    }

    /// Every order of magnitude is equally likely.
    fn log_uniform(&mut self, least: f64, most: f64) -> f64 {
        self.rng.random_range(least.ln()..most.ln()).exp()
    }

    /// A probability; every order of magnitude is equally likely.
    fn odds(&mut self, least: f64, most: f64) -> f64 {
        self.log_uniform(least, most).clamp(0.0, 1.0)
    }
}

/// A fault with its time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Planned {
    /// The start, counted from that of the run.
    #[serde(with = "humantime_serde")]
    pub at: Duration,
    #[serde(with = "humantime_serde")]
    pub lasts: Duration,
    pub fault: Fault,
}

/// The fault as a plan has it, with its duration and its meaning.
impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fault = ron::to_string(&self.fault).expect("faults are serialisable");
        let meaning: Vec<&str> = self.fault.documentation().unwrap_or_default().split_whitespace().collect();
        write!(f, "{fault} for {:.1?}. {}", self.lasts, meaning.join(" "))
    }
}

/// A fault under way.
#[derive(Clone)]
struct Strike {
    world: World,
    trace: Arc<Trace>,
    /// Its number in the schedule, from 1 on.
    number: u64,
    lasts: Duration,
    /// The node that has reached the rare place at which the fault aims.
    visitor: Option<Place>,
}

/// Starts each fault of a schedule at its time, and waits until all have ended. Dropping the future stops the schedule,
/// but does not undo the faults that are under way.
pub async fn carry_out(world: World, trace: Arc<Trace>, schedule: Vec<Planned>) {
    let start = Instant::now();
    let mut under_way = JoinSet::new();
    for (number, planned) in (1..).zip(schedule) {
        tokio::time::sleep_until(start + planned.at).await;
        under_way.spawn_local(begin(&world, &trace, number, planned));
    }
    under_way.join_all().await;
}

/// Records the start of a fault, and returns the future that carries it out. `number` must be unique within the run.
pub(crate) fn begin(
    world: &World,
    trace: &Arc<Trace>,
    number: u64,
    planned: Planned,
) -> impl Future<Output = ()> + use<> {
    let shown = serde_json::to_string(&planned.fault).expect("faults are serialisable");
    trace.event(0, "fault", &[number], shown.as_bytes());
    trace.tell(|| Line::context(format!("fault {number}: {planned}")));
    capstan_model::probes::reached(planned.fault.name());
    dispatch(
        Strike {
            world: world.clone(),
            trace: Arc::clone(trace),
            number,
            lasts: planned.lasts,
            visitor: None,
        },
        planned.fault,
    )
}

async fn dispatch(strike: Strike, fault: Fault) {
    match fault {
        Fault::Network(fault) => fault.carry_out(strike).await,
        Fault::Disk(fault) => fault.carry_out(strike).await,
        Fault::Process(fault) => fault.carry_out(strike).await,
        Fault::Clock(fault) => fault.carry_out(strike).await,
        Fault::Operator(fault) => fault.carry_out(strike).await,
        Fault::Guided(fault) => fault.carry_out(strike).await,
        Fault::Staged(fault) => fault.carry_out(strike).await,
        Fault::Members(fault) => fault.carry_out(strike).await,
        Fault::Versions(fault) => fault.carry_out(strike).await,
        Fault::Worker(fault) => fault.carry_out(strike).await,
        Fault::Read(fault) => fault.carry_out(strike).await,
        Fault::Aimed(fault) => fault.carry_out(strike).await,
    }
}

/// The number of the rules that keep a minority broken while the majority is healed.
const LEFT_BROKEN: u64 = u64::MAX;

/// Ends all faults.
pub fn heal(world: &World) {
    end_all(world);
    world.machines.end_units_of_last_incarnations();
    world.note_faults_ended();
    world.boot_all();
}

/// Heals a majority, and returns the nodes that must serve then. The others stay down, partitioned, deaf or mute
/// until [`heal`]. Or all nodes are up but two halves cannot reach each other. Then the one node that reaches
/// both must serve.
pub fn heal_majority(world: &World, rng: &mut SmallRng) -> Vec<Place> {
    end_all(world);
    let mut healed = world.serving();
    let node_count = world.machines.net.nodes().count();
    let majority = node_count / 2 + 1;

    if healed.len() == node_count && node_count >= 5 && rng.random_bool(0.3) {
        capstan_model::sometimes!("one node is the only link between two halves");
        let bridge = healed.swap_remove(rng.random_range(0..node_count));
        world.machines.net.begin(LEFT_BROKEN, network::split_in_halves(&healed));
        world.note_faults_ended();
        world.boot_all();
        return vec![bridge];
    }

    let voters = world.machines.oracle.voters();
    // Leave random nodes broken, as long as the rest has a majority of the voters. Not every node has a vote.
    let has_majority_without = |outsider: &Place, healed: &[Place]| {
        voters.iter().all(|voters| {
            let remaining = healed.iter().filter(|node| *node != outsider && voters.contains(*node));
            2 * remaining.count() > voters.len()
        })
    };
    let mut rules = Vec::new();
    while healed.len() > majority {
        let not_needed: Vec<Place> =
            healed.iter().filter(|node| has_majority_without(node, &healed)).copied().collect();
        let Some(outsider) = not_needed.choose(rng).copied() else { break };
        healed.retain(|node| *node != outsider);
        let others = || world.machines.net.nodes().filter(move |other| *other != outsider);
        match rng.random_range(0..4) {
            0 => world.keep_down(outsider),
            // Partitioned, mute or deaf, in this order.
            1 => rules
                .extend(others().flat_map(|other| [Rule::Cut(outsider, other), Rule::Cut(other, outsider)])),
            2 => rules.extend(others().map(|other| Rule::Cut(outsider, other))),
            _ => rules.extend(others().map(|other| Rule::Cut(other, outsider))),
        }
    }
    world.machines.net.begin(LEFT_BROKEN, rules);
    world.note_faults_ended();
    world.boot_all();
    healed
}

/// Ends the faults of the network, the disks, the clocks and the processes, and disarms those that still wait for
/// their moment. Starts no node.
fn end_all(world: &World) {
    world.machines.net.heal();
    for node in world.machines.all() {
        world.machines.disk(node).heal();
        world.machines.machine(node).blob_disk.heal();
        world.machines.set_clock(node, 0);
        world.machines.set_spawn_failure_rate(node, 0);
        world.set_still(node, false);
        world.set_slowness(node, Duration::ZERO);
    }
    world.machines.oracle.at_next_acknowledgement(Box::new(|| {}));
    probes::remove_all_ambushes();
    world.release();
}

impl Strike {
    fn resolve(&self, target: Target) -> Place {
        match (target, self.visitor) {
            (Target::Visitor, Some(visitor)) => visitor,
            _ => target.resolve(&self.world),
        }
    }

    /// Notes that the fault has come to this step at a node, in the trace and for the coverage.
    fn record_step(&self, node: Place, step: &'static str) {
        self.trace.event(0, "fault step", &[self.number, node], step.as_bytes());
        self.trace.tell(|| Line::context(format!("fault {}, at node {node}: {step}", self.number)));
        capstan_model::probes::reached(step);
    }

    /// Applies network rules for the duration of the fault plus `longer`.
    async fn during(&self, rules: Vec<Rule>, longer: Duration) {
        let net = &self.world.machines.net;
        net.begin(self.number, rules);
        tokio::time::sleep(self.lasts + longer).await;
        net.end(self.number);
    }

    fn others(&self, node: Place) -> impl Iterator<Item = Place> + use<> {
        self.world.machines.net.nodes().filter(move |other| *other != node)
    }
}
