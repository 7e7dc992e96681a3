//! Plans that once failed, and runs without faults.

use std::ops::RangeInclusive;

use capstan_sim_tests::{
    backup_load::BackupLoad,
    corpus,
    members_load::MembersLoad,
    plan::{Area, Heal, Plan},
    probes::Buggify,
    restart_load::RestartLoad,
    rollout_load::RolloutLoad,
    run::run,
    versions_load::VersionsLoad,
    worker_load::WorkerLoad,
};

#[test]
fn plans_that_once_failed_pass() {
    let plans = corpus::read(&corpus::directory()).expect("the corpus is readable");
    assert!(!plans.is_empty(), "the corpus is not empty");
    for (path, plan) in plans {
        let report = run(&plan);
        assert!(report.violations.is_empty(), "{}: {report}", path.display());
    }
}

#[test]
fn without_faults_every_outcome_is_known_and_one_node_leads() {
    run_without_faults(1..=4);
}

#[test]
fn without_faults_that_holds_for_further_seeds() {
    run_without_faults(5..=8);
}

fn run_without_faults(seeds: RangeInclusive<u64>) {
    for seed in seeds {
        let plan = Plan {
            schedule: Vec::new(),
            heal: Heal::All,
            buggify: Buggify::Off,
            members: MembersLoad::default(),
            versions: VersionsLoad::default(),
            backups: BackupLoad::default(),
            restarts: RestartLoad::default(),
            rollouts: RolloutLoad::default(),
            ..Area::Mixed.plan(seed)
        };
        let report = run(&Plan { workers: WorkerLoad { removes: false, ..plan.workers }, ..plan });
        assert!(report.violations.is_empty(), "{report}");
        assert_eq!((report.unknown, report.tally.leaders, report.tally.lost), (0, 1, 0), "{report}");
    }
}
