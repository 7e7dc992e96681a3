//! One short seed of each area, for the quick set. `script/test sim` runs more, and hunts for planted bugs.

use capstan_model::machine::versions::RELEASED;
use capstan_sim_tests::{
    faults::Fault,
    plan::{Area, Plan},
    run::run,
    versions_load::{NeverUpgraded, VersionsLoad},
};

macro_rules! seeds {
    ($($kind:ident: $area:ident $seed:literal,)*) => {
        /// Fails to compile if an area has no test.
        const _: fn(Area) = |($(Area::$area)|*)| {};

        const SEEDS: &[u64] = &[$($seed),*];

        mod violates_nothing {
            use super::*;
            $(
                #[test]
                fn $kind() {
                    assert_eq!(Area::of($seed), Area::$area);
                    let report = run(&Plan::from_seed($seed));
                    assert!(report.violations.is_empty(), "{report}");
                }
            )*
        }
    };
}

seeds! {
    mixed: Mixed 8,
    claims: Claims 16,
    leases: Leases 37,
    approvals: Approvals 3,
    takeovers: Takeovers 58,
    snapshots: Snapshots 24,
    flushes: Flushes 79,
    reads: Reads 11,
    drains: Drains 32,
    pauses: Pauses 87,
    clocks: Clocks 53,
    budget: Budget 19,
    access: Access 74,
    members: Members 6,
    votes: Votes 27,
    growth: Growth 82,
    versions: Versions 48,
    backups: Backups 14,
    restarts: Restarts 1,
    updates: Updates 22,
    steps: Steps 9,
    locks: Locks 85,
    secrets: Secrets 17,
    triggers: Triggers 72,
    volumes: Volumes 4,
    workers: Workers 25,
    blobs: Blobs 12,
    scenarios: Scenarios 2,
    faulty_scenarios: FaultyScenarios 13,
}

/// A row or a message that lacks its version gate fails here. Scenarios demand the behaviour of the newest version.
#[test]
fn a_cluster_of_the_last_release_stores_and_sends_nothing_newer() {
    for seed in SEEDS.iter().filter(|seed| !has_scenario(**seed) && Area::of(**seed) != Area::Versions) {
        run_with_last_release(*seed, NeverUpgraded::All);
    }
}

#[test]
fn workers_of_the_last_release_get_nothing_newer() {
    let with_workers: Vec<u64> =
        SEEDS.iter().copied().filter(|seed| Plan::from_seed(*seed).workers.machines > 0).collect();
    assert!(!with_workers.is_empty());
    for seed in with_workers.into_iter().filter(|seed| !has_scenario(*seed)) {
        run_with_last_release(seed, NeverUpgraded::Workers);
    }
}

fn has_scenario(seed: u64) -> bool {
    Plan::from_seed(seed).scenario.is_some()
}

fn run_with_last_release(seed: u64, never_upgraded: NeverUpgraded) {
    let mut plan = Plan::from_seed(seed);
    plan.versions = VersionsLoad { old_version: RELEASED, never_upgraded, ..VersionsLoad::default() };
    plan.schedule.retain(|planned| !matches!(planned.fault, Fault::Versions(_)));
    let report = run(&plan);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_seed_repeats_its_events() {
    let plan = Area::Leases.plan(3);
    let first = run(&plan);
    assert!(first.violations.is_empty(), "{first}");
    assert_eq!(first.trace, run(&plan).trace);
}
