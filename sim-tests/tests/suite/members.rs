//! Clusters that grow, and clusters with old programs.

use std::{cell::Cell, collections::BTreeSet, rc::Rc, time::Duration};

use capstan_model::machine::versions::FIRST;
use capstan_sim_tests::{
    faults::{Fault, MembersFault, Planned, Target},
    members_load::MembersLoad,
    mutants,
    plan::{Area, Plan},
    run::{run, run_with},
    versions_load::VersionsLoad,
    workload::Workload,
    world::World,
};
use tokio::time::sleep;

use crate::scenarios::{assert_well, leader, quiet};

#[test]
fn a_cluster_grows_while_a_node_is_behind_and_outvotes_the_clock_of_its_founder() {
    let fault = Fault::Members(MembersFault::Growth(15_000, 60_000));
    let schedule = vec![Planned { at: Duration::from_secs(1), lasts: Duration::from_secs(1), fault }];
    let report = run(&Plan { schedule, ..Area::Growth.plan(23) });
    assert_well(&report);
    for step in
        ["a new node receives no entries before its vote", "the clock of a founder is wrong, and others vote"]
    {
        assert_eq!(report.counts.get(step), Some(&1), "{step}: {report}");
    }
}

#[test]
fn a_node_that_founds_a_cluster_alone_gets_two_others_at_once() {
    let members = MembersLoad {
        operators: 1,
        think_max: Duration::from_secs(1),
        machines_max: 3,
        mishap_odds: 0.0,
        learner_odds: 0.0,
        is_calm: true,
    };
    let plan = Plan { nodes: 1, safety: Duration::from_secs(60), members, ..quiet(20) };
    let told = Rc::new(Cell::new((0, 0)));
    let telling = Rc::clone(&told);
    let report = run_with(&plan, |world: World, _: Workload| async move {
        let mut fewest = usize::MAX;
        let mut most = 0;
        while most < 3 {
            let leads = leader(&world).await;
            if let Some(handle) = world.machines.handle(leads) {
                let voters = handle.raft_members().voters;
                let newest = voters.last().map_or(1, BTreeSet::len);
                fewest = fewest.min(newest);
                most = most.max(newest);
                // Two voters would be worse than one.
                assert_ne!(newest, 2, "{voters:?}");
            }
            sleep(Duration::from_millis(50)).await;
        }
        telling.set((fewest, most));
    });
    assert_well(&report);
    assert_eq!(told.get(), (1, 3), "{report}");
}

#[test]
fn nodes_that_all_move_at_once_find_each_other_at_any_address() {
    // The founder stays the only voter, so it leads without the others. In about one seed of ten it does so
    // before it has asked them for the members.
    let members = MembersLoad {
        operators: 1,
        think_max: Duration::from_secs(1),
        machines_max: 3,
        mishap_odds: 0.0,
        learner_odds: 1.0,
        is_calm: true,
    };
    let moved = |named: Target, seed: u64| {
        let fault = Fault::Members(MembersFault::AllMove(named));
        let moves = Planned { at: Duration::from_secs(40), lasts: Duration::from_secs(1), fault };
        let safety = Duration::from_secs(60);
        let plan = Plan { nodes: 1, safety, members: members.clone(), schedule: vec![moves], ..quiet(seed) };
        let told = Rc::new(Cell::new((0, 0)));
        let telling = Rc::clone(&told);
        let report = run_with(&plan, |world: World, _: Workload| async move {
            sleep(Duration::from_secs(35)).await;
            let members = world.machines.oracle.committed_state().members.present().count();
            let leads = leader(&world).await;
            let voters = world.machines.handle(leads).map(|handle| handle.raft_members().voters);
            telling.set((members, voters.iter().flatten().flatten().count()));
        });
        assert_eq!(told.get(), (3, 1), "{report}");
        report
    };
    mutants::plant(Some(mutants::find("moved-members-not-sought").expect("it is in the table")));
    let seed = (63..163).find(|seed| !moved(Target::Follower(0), *seed).violations.is_empty());
    let seed = seed.expect("without the search, the learners miss the leader in some seed");
    mutants::plant(None);
    assert_well(&moved(Target::Leader, seed));
    assert_well(&moved(Target::Follower(0), seed));
}

#[test]
fn one_old_program_keeps_the_cluster_at_the_first_version() {
    let versions = VersionsLoad { old: 1, ..VersionsLoad::default() };
    let plan = Plan { safety: Duration::from_secs(20), versions, ..quiet(21) };
    let told = Rc::new(Cell::new(0));
    let telling = Rc::clone(&told);
    let report = run_with(&plan, |world: World, _: Workload| async move {
        sleep(Duration::from_secs(15)).await;
        telling.set(world.machines.oracle.committed_state().version());
    });
    // At the end every node gets the newest program, and the cluster must get its version then.
    assert_well(&report);
    assert_eq!(told.get(), FIRST, "{report}");
}
