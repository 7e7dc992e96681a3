//! Equal seeds give equal runs. Otherwise a seed could not repeat a failure.

use capstan_sim_tests::{plan::Area, run::run};

#[test]
fn the_same_seed_gives_the_same_events() {
    for (area, seed) in [(Area::Mixed, 1), (Area::Mixed, 5), (Area::Takeovers, 9), (Area::Workers, 1)] {
        let plan = area.plan(seed);
        let first = run(&plan);
        let second = run(&plan);
        assert!(first.violations.is_empty(), "{first}");
        assert!(first.trace.events > 500, "seed {seed} had {} events", first.trace.events);
        assert_eq!(first.trace, second.trace, "seed {seed}");
    }
}

#[test]
fn different_seeds_give_different_events() {
    let hash = |seed| run(&Area::Leases.plan(seed)).trace.hash;
    assert_ne!(hash(1), hash(2));
}
