//! One seed of each area, for the quick set. `script/test sim` runs more, and hunts for planted bugs.

use capstan_sim_tests::{
    plan::{Area, Plan, seeds},
    run::run,
};

macro_rules! seeds {
    ($($kind:ident: $area:ident,)*) => {
        /// Fails to compile if an area has no test.
        const _: fn(Area) = |($(Area::$area)|*)| {};

        mod violates_nothing {
            use super::*;
            $(
                #[test]
                fn $kind() {
                    let seed = seeds(&[Area::$area], 1).next().expect("each area has seeds");
                    let report = run(&Plan::from_seed(seed));
                    assert!(report.violations.is_empty(), "{report}");
                }
            )*
        }
    };
}

seeds! {
    mixed: Mixed,
    claims: Claims,
    leases: Leases,
    approvals: Approvals,
    takeovers: Takeovers,
    snapshots: Snapshots,
    flushes: Flushes,
    reads: Reads,
    drains: Drains,
    pauses: Pauses,
    clocks: Clocks,
    budget: Budget,
    access: Access,
    members: Members,
    votes: Votes,
    growth: Growth,
    versions: Versions,
    backups: Backups,
    restarts: Restarts,
    updates: Updates,
    steps: Steps,
    locks: Locks,
    secrets: Secrets,
    triggers: Triggers,
    volumes: Volumes,
    workers: Workers,
    blobs: Blobs,
    scenarios: Scenarios,
}

#[test]
fn a_seed_repeats_its_events() {
    let plan = Area::Leases.plan(3);
    let first = run(&plan);
    assert!(first.violations.is_empty(), "{first}");
    assert_eq!(first.trace, run(&plan).trace);
}
