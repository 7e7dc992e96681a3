//! Narrow plans: few nodes, the calls and the faults for one [`Moment`], and few other calls.

use std::time::Duration;

use capstan_raft_store::timing::Timing;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    Heal, Plan,
    swarm::{BACKUPS, MEMBERS, RESTARTS, ROLLOUTS, VERSIONS},
};
use crate::{
    auth_load::AuthLoad,
    backup_load::BackupLoad,
    blob_load::BlobLoad,
    budget_load::BudgetLoad,
    data_load::DataLoad,
    events::TailLoad,
    faults::{Fault, Moment, OperatorFault, Planned, ReadFault, Swarm},
    log_load::LogLoad,
    lrps::{self, CellLoad, LrpLoad},
    members_load::{LEARNER_ODDS, MembersLoad},
    net::Latency,
    pages_load::PagesLoad,
    pipelines::PipelineLoad,
    probes::Buggify,
    requests::{
        RequestLoad,
        control::{self, ControlLoad},
    },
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

const NODES: u64 = 3;

/// Generates the narrow plan of a seed, with only the loads and the faults that `moment` needs.
pub(super) fn draw(seed: u64, moment: Moment) -> Plan {
    let mut rng = SmallRng::seed_from_u64(seed);
    let safety = Duration::from_secs(match moment {
        Moment::Members => rng.random_range(50..=90),
        Moment::Silence => rng.random_range(80..=90),
        // A guardian waits for its node for a minute.
        Moment::Restarts | Moment::Volumes => rng.random_range(40..=90),
        // A release takes up to a minute.
        Moment::Stacks => rng.random_range(100..=160),
        // The first votes come after about half a minute.
        Moment::Growth => rng.random_range(45..=50),
        _ => rng.random_range(25..=45),
    });
    let timing = timing(&mut rng, moment);
    let swarm = Swarm { seed: rng.random(), time: safety, nodes: NODES, timing: timing.clone() };
    let heal = if rng.random_bool(0.5) { Heal::All } else { Heal::CoreFirst };

    let members = members(&mut SmallRng::seed_from_u64(seed ^ MEMBERS), moment);
    let versions = match moment {
        // One in four of these plans also replaces the programs of nodes.
        Moment::Restarts if !seed.is_multiple_of(4) => VersionsLoad::default(),
        Moment::Versions | Moment::Restarts => {
            VersionsLoad::draw_some(&mut SmallRng::seed_from_u64(seed ^ VERSIONS), NODES)
        }
        _ => VersionsLoad::default(),
    };
    let backups = match moment {
        Moment::Backups => BackupLoad::draw_some(&mut SmallRng::seed_from_u64(seed ^ BACKUPS)),
        _ => BackupLoad::default(),
    };
    let restarts = restarts(seed ^ RESTARTS, moment);
    let rollouts = rollouts(seed, moment);
    // A calm plan has no faults.
    let is_calm = rollouts.is_calm;

    Plan {
        seed,
        nodes: match moment {
            Moment::Growth => 1,
            // Half of these clusters have one bootstrap node.
            Moment::Members if seed.is_multiple_of(2) => 1,
            _ => NODES,
        },
        safety,
        // A cluster that changes may have another majority when the simulator heals it.
        heal: if members.is_on() || versions.is_on() || is_calm { Heal::All } else { heal },
        latency: Latency::Lan,
        load: load(moment),
        requests: requests(&mut rng, moment),
        control: control(moment),
        lrps: lrps(moment),
        rollouts,
        tailing: TailLoad::default(),
        retention: RetentionLoad::default(),
        auth: AuthLoad::default(),
        specs: SpecLoad::default(),
        members,
        versions,
        restarts,
        backups,
        pages: PagesLoad::default(),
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
        timing,
        buggify: if is_calm || rng.random_bool(0.5) { Buggify::Off } else { Buggify::Seeded(rng.random()) },
        schedule: if is_calm { Vec::new() } else { moment.schedule(&swarm) },
    }
}

/// Gives the nodes so little memory that their state gets full. They count its size again after each start and each
/// snapshot. Only the clients of variables can handle the error of a full state, so there are no clients of requests.
/// A single slow client keeps the idempotency keys within their share of the memory.
pub(super) fn with_little_memory(plan: Plan) -> Plan {
    Plan {
        budget: BudgetLoad { kib: Some(512) },
        // A healed majority would have to accept new variables while the state is still full.
        heal: Heal::All,
        load: Load { clients: 1, think_max: Duration::from_millis(500), ..plan.load },
        requests: RequestLoad { clients: 0, ..plan.requests },
        ..plan
    }
}

/// Adds clients of tokens. They start requests from the specs that nodes give to a new cluster.
pub(super) fn with_tokens(plan: Plan) -> Plan {
    Plan {
        auth: AuthLoad { clients: 3, think_max: Duration::from_millis(200) },
        specs: SpecLoad { is_seeded: true, ..SpecLoad::default() },
        ..plan
    }
}

/// Changes a plan to five servers, of which two are learners. Every second fault becomes one that partitions the leader
/// and the learners from the other voters.
pub(super) fn with_learners(mut plan: Plan) -> Plan {
    for planned in plan.schedule.iter_mut().skip(1).step_by(2) {
        planned.fault = Fault::Read(ReadFault::ReadsBesideLearners);
    }
    let fault = Fault::Operator(OperatorFault::Set("voters".to_owned(), "3".to_owned()));
    plan.schedule.insert(0, Planned { at: Duration::ZERO, lasts: plan.safety, fault });
    // The voters may still change when the simulator heals the cluster.
    Plan { nodes: 5, heal: Heal::All, ..plan }
}

/// Returns the periods of the nodes for `moment`. Leases are short, so that a run has time to lose several nodes.
fn timing(rng: &mut SmallRng, moment: Moment) -> Timing {
    let mut timing = Timing {
        node_heartbeat: Duration::from_millis(300),
        lease: Duration::from_millis(rng.random_range(1_200..3_000)),
        snapshot_step: Duration::from_secs(2),
        snapshot_every: Duration::from_secs(20),
        snapshot_bytes: 1 << 16,
        log_kept: 64,
        ..Timing::default()
    };
    if matches!(moment, Moment::Snapshot | Moment::Install) {
        timing.snapshot_every = Duration::from_millis(rng.random_range(1_500..5_000));
        timing.snapshot_bytes = 1 << rng.random_range(11..14);
        timing.log_kept = rng.random_range(0..4);
    }
    if moment == Moment::Volumes {
        // A cell is silent for some seconds before its node is lost.
        timing.lease *= 2;
    }
    if moment == Moment::Growth {
        // The learner stays within `Timing::lag_max`, so only the steward's own check keeps it from voting.
        timing.election_max = Duration::from_secs(4);
    }
    // The shortest time that `Timing::check` allows.
    let shortest_allowed = (timing.ack_age_max + timing.lease + timing.kill).mul_f64(1.1 / 0.9);
    timing.owner_lost_after = Duration::from_millis(shortest_allowed.as_millis() as u64 + 2);
    timing.check().expect("the periods fit together");
    timing
}

/// The clients of variables in a narrow plan. They share three variables, and `moment` decides how busy they are.
fn load(moment: Moment) -> Load {
    let (clients, think_ms) = match moment {
        Moment::Truncation | Moment::Install | Moment::Snapshot | Moment::Clock => (3, 150),
        Moment::Members | Moment::Growth | Moment::Versions | Moment::Backups => (2, 400),
        _ => (1, 1_000),
    };
    Load { clients, keys: 3, think_max: Duration::from_millis(think_ms) }
}

/// Returns the load of the clients of requests that `moment` needs.
fn requests(rng: &mut SmallRng, moment: Moment) -> RequestLoad {
    let (clients, think_ms, run_ms, long_odds) = match moment {
        Moment::Claim => (3, 1_000, 400, 0.0),
        Moment::Lease | Moment::Takeover | Moment::Backups => (2, 2_000, 3_000, 0.5),
        Moment::Snapshot | Moment::Drain | Moment::Clock => (1, 3_000, 500, 0.1),
        Moment::Members | Moment::Growth | Moment::Versions => (1, 4_000, 2_000, 0.3),
        Moment::Truncation
        | Moment::Install
        | Moment::Read
        | Moment::Silence
        | Moment::Updates
        | Moment::Pipeline
        | Moment::Stacks
        | Moment::Volumes => (0, 1_000, 500, 0.0),
        Moment::Restarts | Moment::Workers => (1, 4_000, 3_000, 0.3),
        Moment::Decision | Moment::Pause => (0, 1_000, 800, 0.0),
    };
    RequestLoad {
        clients,
        think_max: Duration::from_millis(think_ms),
        run_max: Duration::from_millis(run_ms),
        long_odds,
        slots: rng.random_range(2..=6),
    }
}

/// Returns the load of the clients that approve, pause and retry requests. Most moments need none.
fn control(moment: Moment) -> ControlLoad {
    let zero_weights = control::Mix { start: 0, decide: 0, pause: 0, resume: 0, retry: 0, plan: 0, stop: 0 };
    let (clients, think_ms, mix) = match moment {
        Moment::Decision => (4, 500, control::Mix { start: 2, decide: 14, retry: 1, ..zero_weights }),
        Moment::Pause => (
            3,
            600,
            control::Mix { start: 4, decide: 3, pause: 5, resume: 7, retry: 1, stop: 1, ..zero_weights },
        ),
        Moment::Takeover | Moment::Clock => (1, 2_000, control::Mix { start: 3, decide: 2, ..zero_weights }),
        Moment::Claim
        | Moment::Lease
        | Moment::Snapshot
        | Moment::Truncation
        | Moment::Install
        | Moment::Read
        | Moment::Drain
        | Moment::Members
        | Moment::Silence
        | Moment::Growth
        | Moment::Versions
        | Moment::Backups
        | Moment::Restarts
        | Moment::Updates
        | Moment::Pipeline
        | Moment::Stacks
        | Moment::Volumes
        | Moment::Workers => return ControlLoad::default(),
    };
    ControlLoad { clients, think_max: Duration::from_millis(think_ms), long_odds: 0.1, mix }
}

/// Returns the load of the clients of LRPs, and the size of the cells. Most moments need no such clients.
fn lrps(moment: Moment) -> LrpLoad {
    let (clients, mix) = match moment {
        Moment::Drain | Moment::Backups => {
            (3, lrps::Mix { desire: 8, scale: 6, kill: 1, remove: 6, domain: 1, task: 2, look: 1 })
        }
        Moment::Restarts => {
            (2, lrps::Mix { desire: 8, scale: 4, kill: 1, remove: 2, domain: 1, task: 8, look: 1 })
        }
        Moment::Workers => {
            (1, lrps::Mix { desire: 4, scale: 4, kill: 4, remove: 1, domain: 1, task: 4, look: 1 })
        }
        Moment::Updates | Moment::Stacks => {
            let cells = CellLoad { zones: 2, memory_mb: 1_024, disk_mb: 1_024, containers: 6 };
            return LrpLoad { cells, ..LrpLoad::default() };
        }
        _ => return LrpLoad::default(),
    };
    LrpLoad {
        clients,
        names: 3,
        instances_max: 3,
        think_max: Duration::from_millis(800),
        mix,
        cells: CellLoad { zones: 2, memory_mb: 2_048, disk_mb: 4_096, containers: 12 },
    }
}

/// Chooses the nodes whose guardian is a separate service, and so outlives its node. Only plans about restarts also get
/// an operator who restarts nodes.
fn restarts(seed: u64, moment: Moment) -> RestartLoad {
    match moment {
        Moment::Restarts => {
            // `services` has one bit for each node, so the seed selects an arbitrary subset.
            let services = if seed.is_multiple_of(3) { seed } else { RestartLoad::ALL_NODES };
            RestartLoad { services, operators: 1, think_max: Duration::from_secs(4) }
        }
        // Only a guardian service keeps an instance that the cluster has replaced.
        Moment::Volumes if !seed.is_multiple_of(4) => {
            RestartLoad { services: RestartLoad::ALL_NODES, ..RestartLoad::default() }
        }
        _ => RestartLoad::draw(seed).without_operators(),
    }
}

/// Generates the clients that update LRPs, which only plans about updates have. A third of those runs is calm: it has
/// no faults, and each update must do what its preview has predicted.
fn rollouts(seed: u64, moment: Moment) -> RolloutLoad {
    if moment != Moment::Updates {
        return RolloutLoad::default();
    }
    let is_calm = seed.is_multiple_of(3);
    let mut rng = SmallRng::seed_from_u64(seed ^ ROLLOUTS);
    RolloutLoad {
        clients: if is_calm { 1 } else { 2 },
        names: 2,
        instances_max: rng.random_range(2..=4),
        think_max: Duration::from_millis(1_500),
        memory_mb_max: 400,
        is_calm,
    }
}

/// Returns the load of the operators that add and remove nodes. Only three moments need any.
fn members(rng: &mut SmallRng, moment: Moment) -> MembersLoad {
    match moment {
        Moment::Members => MembersLoad::draw_some(rng),
        // The vote of an unreachable node moves to a fourth one, if there is any.
        Moment::Silence => MembersLoad {
            operators: 1,
            think_max: Duration::from_secs(2),
            machines_max: if rng.random_bool(0.3) { 4 } else { 3 },
            mishap_odds: 0.0,
            learner_odds: LEARNER_ODDS,
            is_calm: true,
        },
        // Both new nodes must vote: the cluster grows to three votes at once.
        Moment::Growth => MembersLoad {
            operators: 1,
            think_max: Duration::from_secs(1),
            machines_max: NODES,
            mishap_odds: 0.0,
            learner_odds: 0.0,
            is_calm: true,
        },
        _ => MembersLoad::default(),
    }
}
