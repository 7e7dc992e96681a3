//! Backups, and the clusters that are made of them.

use std::time::Duration;

use capstan_sim_tests::{
    backup_load::BackupLoad,
    plan::Plan,
    requests::RequestLoad,
    run::{Report, run},
    workload::Load,
};

use crate::scenarios::quiet;

/// A run without faults. At its end all nodes are lost, and one backup and one disk are left.
fn run_and_lose(seed: u64) -> Report {
    let plan = quiet(seed);
    run(&Plan {
        load: Load { clients: 2, keys: 3, think_max: Duration::from_millis(300) },
        requests: RequestLoad { clients: 2, ..plan.requests.clone() },
        backups: BackupLoad { clients: 2, think_max: Duration::from_secs(1), is_one_recovered: true },
        ..plan
    })
}

#[test]
fn a_lost_cluster_returns_from_a_backup_and_from_one_node() {
    let mut released = 0;
    let mut completed = 0;
    for seed in 1..=4 {
        let report = run_and_lose(seed);
        assert!(report.violations.is_empty(), "{report}");
        let count = |name| report.counts.get(name).copied().unwrap_or(0);
        assert!(count("a backup is compared with the log") > 0, "{report}");
        released += count("a restored cluster is released");
        completed += count("a new cluster completes the work of the old one");
    }
    assert_eq!(released, 4);
    assert!(completed > released, "none was made of one node: {completed}");
}
