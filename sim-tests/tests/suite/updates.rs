//! Restarts and updates interrupt no instance.

use std::{cell::Cell, rc::Rc, time::Duration};

use capstan_model::{ids::Incarnation, machine::versions::UPDATES};
use capstan_raft_store::handle::ProposeOptions;
use capstan_sim_tests::{
    faults::{Fault, OperatorFault, Planned, Target},
    plan::Plan,
    restart_load::{Mishap, RestartLoad},
    rollout_load::RolloutLoad,
    run::{run, run_with},
    workload::Workload,
    world::World,
};

use crate::scenarios::{assert_well, cells_in_use, leader, quiet, three_that_serve, until};

#[test]
fn instances_run_on_while_one_node_after_the_other_restarts() {
    let restart = |node: u64| {
        let fault = Fault::Operator(OperatorFault::Restart(Target::Node(node), 2_000, Mishap::None));
        Planned { at: Duration::from_secs(5 + 10 * node), lasts: Duration::from_secs(1), fault }
    };
    let plan = Plan {
        safety: Duration::from_secs(50),
        restarts: RestartLoad { services: u64::MAX, ..RestartLoad::default() },
        schedule: (1..=3).map(restart).collect(),
        ..quiet(21)
    };
    let told = Rc::new(Cell::new((vec![], vec![])));
    let telling = Rc::clone(&told);
    let report = run_with(&plan, |world: World, _: Workload| async move {
        let leads = leader(&world).await;
        let state = || world.machines.oracle.committed_state();
        until(|| state().allows(UPDATES) && state().lrps.cells().count() == 3).await;
        let handle = world.machines.handle(leads).expect("it is up");
        let desired = handle.propose(three_that_serve(), ProposeOptions::client()).await;
        desired.expect("it leads").reply.expect("a legal LRP");
        until(|| cells_in_use(&state()).len() == 3).await;
        let cells = cells_in_use(&state());
        let processes = || -> Vec<u64> {
            world.machines.instances.running().iter().map(|process| process.number).collect()
        };
        let before = processes();
        let is_anew =
            |current: &[Incarnation]| current.len() == 3 && current.iter().all(|cell| !cells.contains(cell));
        until(|| is_anew(&cells_in_use(&state()))).await;
        telling.set((before, processes()));
    });
    assert_well(&report);
    let (before, after) = told.take();
    assert_eq!(before.len(), 3, "{report}");
    assert_eq!(before, after, "the same processes run: {report}");
}

#[test]
fn updates_in_a_calm_cluster_do_what_their_plans_say() {
    let rollouts = RolloutLoad {
        clients: 1,
        names: 1,
        instances_max: 2,
        think_max: Duration::from_secs(1),
        memory_mb_max: 0,
        is_calm: true,
    };
    let report = run(&Plan { safety: Duration::from_secs(60), rollouts, ..quiet(22) });
    assert_well(&report);
    let updates = report.counts.get("an update does what its plan says").copied().unwrap_or(0);
    assert!(updates > 2, "{updates} updates: {report}");
}
