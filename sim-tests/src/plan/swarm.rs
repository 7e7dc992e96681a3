//! Generates plans that combine many kinds of calls and faults. Each leaves out some of them, and has much of
//! others. So a run also shows rare combinations.

use std::time::Duration;

use capstan_raft_store::timing::Timing;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{Heal, Plan};
use crate::{
    auth_load::AuthLoad,
    backup_load::BackupLoad,
    blob_load::BlobLoad,
    budget_load::BudgetLoad,
    data_load::DataLoad,
    events::TailLoad,
    faults::{self, Moment, Swarm},
    log_load::LogLoad,
    lrps::{CellLoad, LrpLoad, Mix},
    members_load::MembersLoad,
    net::Latency,
    pages_load::PagesLoad,
    pipelines::PipelineLoad,
    probes::Buggify,
    requests::{RequestLoad, control::ControlLoad},
    restart_load::RestartLoad,
    retention::RetentionLoad,
    rollout_load::RolloutLoad,
    specs_load::SpecLoad,
    stack_load::StackLoad,
    versions_load::VersionsLoad,
    volume_load::VolumeLoad,
    worker_load::WorkerLoad,
    workload::Load,
};

/// Added to the seed for the tailers, so that their choices change no others.
const TAILING: u64 = 0x7a11;
/// The same for the clients that control requests.
const CONTROL: u64 = 0xbe70;
/// The same for the clients that change specs.
const SPECS: u64 = 0x5bec;
/// The same for the clients of tokens.
const AUTH: u64 = 0xa07b;
/// The same for the clients that list finished requests.
const RETENTION: u64 = 0x2e7e;
/// The same for the operators that change members.
pub(super) const MEMBERS: u64 = 0x3e3b;
/// The same for those that replace programs.
pub(super) const VERSIONS: u64 = 0x7e25;
/// The same for the clients that save backups.
pub(super) const BACKUPS: u64 = 0xb4c0;
/// The same for the browsers.
const PAGES: u64 = 0x9a9e;
/// The same for guardians and the operators that restart nodes.
pub(super) const RESTARTS: u64 = 0x2e57;
/// The same for the clients that update LRPs.
pub(super) const ROLLOUTS: u64 = 0x2011;

/// Generates a plan in which the size of the cluster, the loads and the faults are all random. One plan in ten has no
/// faults.
pub(super) fn draw(seed: u64) -> Plan {
    let mut rng = SmallRng::seed_from_u64(seed);
    let nodes = match rng.random_range(0..100) {
        0..5 => 1,
        5..65 => 3,
        65..95 => 5,
        _ => 7,
    };
    let safety = Duration::from_secs_f64(log_uniform(&mut rng, 20.0, 120.0).round());
    let heal = if rng.random_bool(0.5) { Heal::All } else { Heal::CoreFirst };
    let latency = match rng.random_range(0..10) {
        0..7 => Latency::Lan,
        7..9 => Latency::Wan,
        _ => Latency::Spiky,
    };
    let timing = timing(&mut rng, latency);

    let is_faultless = rng.random_bool(0.1);
    // To heal only a majority, the simulator breaks the other nodes.
    let heal = if is_faultless { Heal::All } else { heal };
    let buggify =
        if is_faultless || rng.random_bool(0.3) { Buggify::Off } else { Buggify::Seeded(rng.random()) };
    let swarm = Swarm { seed: rng.random(), time: safety, nodes, timing: timing.clone() };
    let mut schedule = if is_faultless { Vec::new() } else { faults::schedule(&swarm) };

    let specs = SpecLoad::draw(seed ^ SPECS);
    let may_have_operators = nodes > 1 && !is_faultless;
    let members = if may_have_operators { MembersLoad::draw(seed ^ MEMBERS) } else { MembersLoad::default() };
    let versions = match may_have_operators && !members.is_on() {
        true => VersionsLoad::draw(seed ^ VERSIONS, nodes),
        false => VersionsLoad::default(),
    };
    let backups = match members.is_on() || versions.is_on() {
        true => BackupLoad::default(),
        false => BackupLoad::draw(seed ^ BACKUPS),
    };
    let restarts = RestartLoad::draw(seed ^ RESTARTS);

    // Add the faults that aim at changes of members and of versions.
    for (is_on, moment) in [(members.is_on(), Moment::Members), (versions.is_on(), Moment::Versions)] {
        if is_on {
            schedule.extend(moment.schedule(&swarm));
            schedule.sort_by_key(|planned| planned.at);
        }
    }

    Plan {
        seed,
        // If the members change, the cluster begins small, because its operators add nodes.
        nodes: if members.is_on() { nodes.min(3) } else { nodes },
        safety,
        // A cluster that changes may have another majority when the simulator heals it.
        heal: if members.is_on() || versions.is_on() { Heal::All } else { heal },
        latency,
        load: load(&mut rng),
        requests: requests(&mut rng),
        control: ControlLoad::draw(seed ^ CONTROL),
        tailing: TailLoad::draw(seed ^ TAILING),
        retention: RetentionLoad::draw(seed ^ RETENTION),
        // The calls with tokens need the files that nodes give to a new cluster.
        auth: if specs.is_seeded { AuthLoad::draw(seed ^ AUTH) } else { AuthLoad::default() },
        specs,
        members,
        versions,
        restarts: if may_have_operators { restarts } else { restarts.without_operators() },
        backups,
        pages: PagesLoad::draw(seed ^ PAGES),
        budget: BudgetLoad::default(),
        pipelines: PipelineLoad::default(),
        volumes: VolumeLoad::default(),
        workers: WorkerLoad::default(),
        blobs: BlobLoad::default(),
        logs: LogLoad::default(),
        stacks: StackLoad::default(),
        data: DataLoad::default(),
        scenario: None,
        specs_seed: rng.random(),
        lrps: lrps(&mut rng, nodes),
        rollouts: RolloutLoad::draw(seed ^ ROLLOUTS),
        timing,
        buggify,
        schedule,
    }
}

/// Like [`draw`], as the background of another load. It slows the clients of variables, which would otherwise take
/// most of the CPU time.
pub(super) fn draw_background(seed: u64) -> Plan {
    let mut plan = draw(seed);
    plan.load.think_max = Duration::from_secs(1);
    plan
}

/// Generates the load on variables: the number of clients, the number of variables that they share, and their longest
/// pause between calls.
fn load(rng: &mut SmallRng) -> Load {
    Load {
        clients: rng.random_range(2..=6),
        keys: rng.random_range(1..=5),
        think_max: Duration::from_millis(40 << rng.random_range(0..5)),
    }
}

fn requests(rng: &mut SmallRng) -> RequestLoad {
    RequestLoad {
        clients: if rng.random_bool(0.15) { 0 } else { rng.random_range(1..=4) },
        think_max: Duration::from_millis(1_000 << rng.random_range(0..4)),
        run_max: Duration::from_millis(50 << rng.random_range(0..7)),
        long_odds: if rng.random_bool(0.5) { 0.0 } else { rng.random_range(0.1..0.6) },
        slots: rng.random_range(2..=8),
    }
}

/// Generates the load of the clients of LRPs, and the size of the cells. A third of the runs have no such clients.
fn lrps(rng: &mut SmallRng, nodes: u64) -> LrpLoad {
    let mut weight = |odds_of_use, weight_max| {
        if rng.random_bool(odds_of_use) { rng.random_range(1..=weight_max) } else { 0 }
    };
    let mix = Mix {
        desire: 8,
        scale: weight(0.8, 8),
        kill: weight(0.7, 4),
        remove: weight(0.7, 3),
        domain: weight(0.5, 4),
        task: weight(0.6, 6),
        look: weight(0.7, 6),
    };
    let instances_max = rng.random_range(1..=6);
    let cells = CellLoad {
        zones: rng.random_range(1..=nodes),
        memory_mb: 1 << rng.random_range(8..12),
        disk_mb: 1 << rng.random_range(9..13),
        containers: rng.random_range(2..=16),
    };
    LrpLoad {
        clients: if rng.random_bool(0.35) { 0 } else { rng.random_range(1..=3) },
        names: rng.random_range(1..=6),
        instances_max,
        think_max: Duration::from_millis(1_000 << rng.random_range(0..4)),
        mix,
        cells,
    }
}

/// Generates periods of the nodes that fit each other and the latency. Half of the runs on a LAN keep the default
/// heartbeats and election timeouts.
fn timing(rng: &mut SmallRng, latency: Latency) -> Timing {
    let mut timing = Timing::default();
    if latency != Latency::Lan || rng.random_bool(0.5) {
        let heartbeat_secs = match latency {
            Latency::Lan => log_uniform(rng, 0.05, 0.5),
            Latency::Wan | Latency::Spiky => log_uniform(rng, 0.2, 0.5),
        };
        let millis = |secs: f64| Duration::from_millis((secs * 1_000.0).round() as u64);
        timing.raft_heartbeat = millis(heartbeat_secs);
        timing.election_min = millis(heartbeat_secs * rng.random_range(2.0..3.0));
        timing.election_max = millis(heartbeat_secs * rng.random_range(4.0..10.0));
        timing.ack_age_max = millis(heartbeat_secs * rng.random_range(5.0..6.0));
        timing.node_heartbeat = millis(rng.random_range(0.2..0.8));
    }

    // A lease lasts for a heartbeat, its response, and another one if that is lost.
    let lease_least = 3 * (timing.node_heartbeat + latency.most());
    timing.lease = lease_least + Duration::from_millis(rng.random_range(0..=4_000));
    // From the shortest time that `Timing::check` allows to a third more.
    let lost_after =
        (timing.ack_age_max + timing.lease + timing.kill).mul_f64(1.1 / 0.9 * rng.random_range(1.001..1.3));
    timing.owner_lost_after = Duration::from_millis(lost_after.as_millis() as u64 + 1);

    // If a message of a snapshot is lost and the connection stays, the sender waits this long.
    timing.snapshot_step = Duration::from_millis(rng.random_range(1_000..=5_000));
    timing.snapshot_bytes = 1 << rng.random_range(12..18);
    timing.snapshot_every = Duration::from_secs(rng.random_range(3..60));
    // A follower that is further behind needs a snapshot.
    timing.log_kept = if rng.random_bool(0.6) { 0 } else { 1 << rng.random_range(2..9) };
    timing.check().expect("the periods are drawn so that they fit together");
    timing
}

/// Every order of magnitude is equally likely.
fn log_uniform(rng: &mut SmallRng, least: f64, most: f64) -> f64 {
    rng.random_range(least.ln()..most.ln()).exp()
}
