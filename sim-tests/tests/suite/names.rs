//! Servers that know each other by name, while names do not resolve.

use capstan_sim_tests::{
    disk::Loss,
    history::Outcome,
    run::{Report, run_with},
    workload::Workload,
    world::{Lookups, World},
};

use crate::scenarios::{assert_well, leader, put, quiet, until};

/// Restarts all servers with a name server that works, and waits until each has stored the addresses of the others.
async fn use_names(world: &World) {
    leader(world).await;
    let machines = &world.machines;
    machines.names.set(Lookups::Succeed);
    machines.strike_all();
    world.boot_all();
    until(|| machines.net.nodes().all(|node| machines.names.remembered_by(node) == 2)).await;
}

/// Cuts the power of all servers. The name server stays broken while the run demands writes through each of them.
fn restart_without_dns(lookups: Lookups, keeps_files: bool) -> Report {
    run_with(&quiet(1), |world: World, _: Workload| async move {
        use_names(&world).await;
        world.machines.names.set(lookups);
        world.machines.strike_all();
        if !keeps_files {
            world.machines.names.delete_files();
        }
        world.boot_all();
    })
}

#[test]
fn a_cluster_restarts_while_names_do_not_resolve() {
    for lookups in [Lookups::Fail, Lookups::Hang] {
        assert_well(&restart_without_dns(lookups, true));
    }
}

#[test]
fn without_remembered_addresses_the_same_cluster_serves_no_writes() {
    let report = restart_without_dns(Lookups::Fail, false);
    let mut violated = report.violations.iter().map(|violation| violation.invariant.as_str());
    assert!(violated.any(|invariant| invariant == "a healed cluster serves writes"), "{report}");
}

#[test]
fn followers_elect_a_leader_after_the_name_server_has_failed_with_the_old_one() {
    for lookups in [Lookups::Fail, Lookups::Hang] {
        let report = run_with(&quiet(2), |world: World, workload: Workload| async move {
            use_names(&world).await;
            let old = leader(&world).await;
            // A restart ends the connections between the followers.
            for follower in world.machines.net.nodes().filter(|node| *node != old) {
                world.machines.strike(follower, Loss::Process);
                world.boot(follower);
                until(|| world.machines.handle(follower).is_some_and(|it| it.readiness().is_ready())).await;
            }
            world.machines.names.set(lookups);
            world.machines.strike(old, Loss::Power);
            let new = leader(&world).await;
            let outcome = workload.client(1, 1).always_with_key().call(new, "key-0", put("after")).await;
            assert!(matches!(outcome, Outcome::Put { .. }), "{outcome:?}");
        });
        assert_well(&report);
    }
}
