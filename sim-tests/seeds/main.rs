//! One seed of each kind of plan, for the quick set. `script/test sim` runs more, and hunts for planted bugs.

use capstan_sim_tests::{
    plan::{BLOB_SEEDS, PIPELINE_SEEDS, Plan, VOLUME_SEEDS, WORKER_SEEDS},
    run::run,
};

macro_rules! seeds {
    ($($kind:ident: $seed:expr,)*) => {
        mod violates_nothing {
            use super::*;
            $(
                #[test]
                fn $kind() {
                    let report = run(&Plan::from_seed($seed));
                    assert!(report.violations.is_empty(), "{report}");
                }
            )*
        }
    };
}

// `Plan::from_seed` and `plan/narrow.rs` give each seed its kind.
seeds! {
    swarm: 1,
    lease: 3,
    decision: 6,
    takeover: 9,
    members: 11,
    snapshot: 12,
    versions: 13,
    restarts: 14,
    drain: 15,
    updates: 16,
    silence: 17,
    pause: 18,
    clock: 21,
    backups: 22,
    growth: 23,
    claim: 24,
    budget: 60,
    pipelines: PIPELINE_SEEDS.start,
    volumes: VOLUME_SEEDS.start,
    workers: WORKER_SEEDS.start,
    blobs: BLOB_SEEDS.start,
}

#[test]
fn a_seed_repeats_its_events() {
    let plan = Plan::from_seed(3);
    assert_eq!(run(&plan).trace, run(&plan).trace);
}
