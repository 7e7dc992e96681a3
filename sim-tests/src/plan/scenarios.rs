//! The plans of the files in `scenarios/`, without random faults and with them.

use std::time::Duration;

use capstan_raft_store::timing::Timing;

use super::{Heal, Plan, narrow};
use crate::{
    backup_load::BackupLoad,
    faults::{self, Moment, Swarm},
    lrps::{CellLoad, LrpLoad},
    probes::Buggify,
    requests::RequestLoad,
    restart_load::RestartLoad,
    scenario,
    volume_load::VolumeLoad,
    worker_load::WorkerLoad,
    workload::Load,
};

/// Returns the plan that runs the scenario `name` without faults. It has three servers and three workers, set up as the
/// packages install them. Beside the scenario, only a client that saves backups runs. At the end, one backup is
/// restored as a new cluster.
pub(super) fn exact(seed: u64, name: &str) -> Plan {
    let plan = narrow::draw(seed, Moment::Read);
    let cells = CellLoad { zones: 2, memory_mb: 1_000, disk_mb: 1_000, containers: 60 };
    Plan {
        scenario: Some(name.to_owned()),
        backups: BackupLoad { clients: 1, think_max: Duration::from_secs(30), is_one_recovered: false },
        safety: Duration::ZERO,
        schedule: Vec::new(),
        buggify: Buggify::Off,
        heal: Heal::All,
        timing: Timing::default(),
        load: Load { clients: 0, ..plan.load },
        requests: RequestLoad { clients: 0, slots: 16, ..plan.requests },
        lrps: LrpLoad { cells, ..LrpLoad::default() },
        restarts: RestartLoad { services: RestartLoad::ALL_NODES, ..RestartLoad::default() },
        volumes: VolumeLoad { are_images_uneven: true, ..VolumeLoad::default() },
        workers: WorkerLoad { machines: 3, ..WorkerLoad::default() },
        ..plan
    }
}

/// Like [`exact`], but with random faults and without backups. Nodes take snapshots often, so that they also load their
/// state from snapshots.
pub(super) fn faulty(seed: u64, name: &str) -> Plan {
    let plan = exact(seed, name);
    let narrow = narrow::draw(seed, Moment::Read);
    let Timing { snapshot_step, snapshot_bytes, snapshot_every, log_kept, .. } = narrow.timing;
    let timing = Timing { snapshot_step, snapshot_bytes, snapshot_every, log_kept, ..Timing::default() };
    let time = scenario::time_under_faults(name);
    let swarm = Swarm { seed: plan.specs_seed, time, nodes: plan.nodes, timing: timing.clone() };
    let schedule = faults::faults_of_scenario(&swarm);
    Plan { schedule, timing, buggify: narrow.buggify, backups: BackupLoad::default(), ..plan }
}
