//! One short seed of each area, for the quick set. `script/test sim` runs more, and hunts for planted bugs.

use capstan_model::machine::versions::RELEASED;
use capstan_sim_tests::{
    faults::Fault,
    plan::{Area, AreaSeed},
    run::run,
    versions_load::{NeverUpgraded, VersionsLoad},
};

macro_rules! seeds {
    ($($kind:ident: $area:ident $seed:literal,)*) => {
        /// Fails to compile if an area has no test.
        const _: fn(Area) = |($(Area::$area)|*)| {};

        const SEEDS: &[AreaSeed] = &[$(AreaSeed { area: Area::$area, seed: $seed }),*];

        mod violates_nothing {
            use super::*;
            $(
                #[test]
                fn $kind() {
                    let report = run(&Area::$area.plan($seed));
                    assert!(report.violations.is_empty(), "{report}");
                }
            )*
        }
    };
}

seeds! {
    mixed: Mixed 8,
    claims: Claims 21,
    leases: Leases 3,
    approvals: Approvals 34,
    takeovers: Takeovers 16,
    snapshots: Snapshots 65,
    flushes: Flushes 47,
    reads: Reads 29,
    drains: Drains 11,
    pauses: Pauses 42,
    clocks: Clocks 24,
    budget: Budget 6,
    access: Access 55,
    members: Members 19,
    votes: Votes 1,
    growth: Growth 50,
    versions: Versions 32,
    backups: Backups 14,
    restarts: Restarts 27,
    updates: Updates 9,
    steps: Steps 89,
    locks: Locks 84,
    secrets: Secrets 66,
    triggers: Triggers 97,
    volumes: Volumes 43,
    workers: Workers 7,
    networks: Networks 4,
    blobs: Blobs 69,
    stacks: Stacks 5,
    restores: Restores 1,
    scenarios: Scenarios 2,
    faulty_scenarios: FaultyScenarios 13,
}

/// A row or a message that lacks its version gate fails here. Scenarios demand the behaviour of the newest version.
#[test]
fn a_cluster_of_the_last_release_stores_and_sends_nothing_newer() {
    for seed in SEEDS.iter().filter(|seed| !has_scenario(**seed) && seed.area != Area::Versions) {
        run_with_last_release(*seed, NeverUpgraded::All);
    }
}

#[test]
fn workers_of_the_last_release_get_nothing_newer() {
    let with_workers: Vec<AreaSeed> =
        SEEDS.iter().copied().filter(|seed| seed.plan().workers.machines > 0).collect();
    assert!(!with_workers.is_empty());
    for seed in with_workers.into_iter().filter(|seed| !has_scenario(*seed)) {
        run_with_last_release(seed, NeverUpgraded::Workers);
    }
}

fn has_scenario(seed: AreaSeed) -> bool {
    seed.plan().scenario.is_some()
}

fn run_with_last_release(seed: AreaSeed, never_upgraded: NeverUpgraded) {
    let mut plan = seed.plan();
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
