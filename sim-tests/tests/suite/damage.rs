//! Single faults, each with the effect that it must have.

use std::time::Duration;

use capstan_sim_tests::{
    backup_load::BackupLoad,
    disk::Flips,
    faults::{DiskFault, Fault, NetworkFault, Planned, Target},
    members_load::MembersLoad,
    net::Latency,
    plan::{Area, Heal, Plan},
    probes::Buggify,
    restart_load::RestartLoad,
    rollout_load::RolloutLoad,
    run::{Report, run},
    versions_load::VersionsLoad,
    worker_load::WorkerLoad,
};

/// A run with only these faults, at 8 s.
fn with(seed: u64, faults: Vec<Fault>) -> Report {
    let planned = |fault| Planned { at: Duration::from_secs(8), lasts: Duration::from_secs(10), fault };
    let plan = Plan {
        nodes: 3,
        safety: Duration::from_secs(30),
        heal: Heal::All,
        latency: Latency::Lan,
        buggify: Buggify::Off,
        schedule: faults.into_iter().map(planned).collect(),
        members: MembersLoad::default(),
        versions: VersionsLoad::default(),
        backups: BackupLoad::default(),
        restarts: RestartLoad::default(),
        rollouts: RolloutLoad::default(),
        workers: WorkerLoad::default(),
        ..Area::Mixed.plan(seed)
    };
    run(&plan)
}

/// No seed fails, and at least one of them reaches this place.
fn sees(name: &str, fault: impl Fn(u64) -> Fault) {
    sees_with(name, |seed| vec![fault(seed)]);
}

fn sees_with(name: &str, faults: impl Fn(u64) -> Vec<Fault>) {
    let mut seen = 0;
    for seed in 1..=6 {
        let report = with(seed, faults(seed));
        assert!(report.violations.is_empty(), "{report}");
        seen += report.counts.get(name).copied().unwrap_or(0);
    }
    assert!(seen > 0, "{name}");
}

#[test]
fn a_new_directory_under_an_old_node_id_is_refused() {
    sees("wiped directory refused under its node id", |_| Fault::Disk(DiskFault::Wiped(Target::Leader)));
}

#[test]
fn a_directory_that_was_put_back_is_refused() {
    sees("restored directory refused by its boot count", |_| {
        Fault::Disk(DiskFault::Restored(Target::Follower(0)))
    });
}

#[test]
fn a_flipped_bit_of_the_log_is_found() {
    sees("damaged value detected", |seed| Fault::Disk(DiskFault::Flip(Target::Leader, Flips::Log, seed)));
}

#[test]
fn a_damaged_state_or_snapshot_is_replaced() {
    for flips in [Flips::State, Flips::Snapshot] {
        sees("a node has replaced its damaged data", |seed| {
            Fault::Disk(DiskFault::Flip(Target::Follower(0), flips, seed))
        });
    }
}

#[test]
fn a_full_disk_is_told_to_clients_and_heals() {
    let full = |target| Fault::Disk(DiskFault::Full(target, 100_000));
    // One full disk is rarely noticed by clients: its node hands the leadership over.
    sees_with("client refused because a disk is nearly full", |_| {
        (1..=3).map(|node| full(Target::Node(node))).collect()
    });
    sees("disk has room again", |_| full(Target::Leader));
}

#[test]
fn a_node_at_an_address_of_another_is_refused() {
    let seen = "another node answers at an address, and is refused";
    sees(seen, |_| Fault::Network(NetworkFault::WrongPeer(Target::Leader, Target::Follower(0))));
    sees(seen, |_| Fault::Network(NetworkFault::OtherCluster(Target::Leader)));
}
