//! Fixed scenarios, with exact expectations beside the invariants that every run has.

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use capstan_model::{
    ids::{Incarnation, VariableName},
    machine::{command::Command, state::State},
    processes::lrp::{
        action::{Action, ActionKind, Run},
        command::{Desire, LrpCommand},
        definition::{Definition, MutableFields},
    },
};
use capstan_raft_store::{handle::ProposeOptions, timing::Timing};
use capstan_sim_tests::{
    auth_load::AuthLoad,
    backup_load::BackupLoad,
    budget_load::BudgetLoad,
    disk::{DiskSpeed, Loss},
    events::TailLoad,
    faults::{Blow, Failpoint, Fault, GuidedFault, Planned, Target},
    history::{Call, Outcome},
    lrps::LrpLoad,
    members_load::MembersLoad,
    net::{CLIENTS, Latency, Place, Rule},
    pages_load::PagesLoad,
    plan::{Area, Heal, Plan},
    probes::Buggify,
    requests::{RequestLoad, Requests, control::ControlLoad},
    restart_load::RestartLoad,
    retention::RetentionLoad,
    rollout_load::RolloutLoad,
    run::{Report, run, run_with},
    specs_load::SpecLoad,
    versions_load::VersionsLoad,
    worker_load::WorkerLoad,
    workload::{Load, Workload},
    world::World,
};
use tokio::time::Instant;

/// A plan without faults and clients.
pub(crate) fn quiet(seed: u64) -> Plan {
    let load = Load { clients: 0, keys: 1, think_max: Duration::from_secs(1) };
    let plan = Area::Mixed.plan(seed);
    let requests = RequestLoad { clients: 0, slots: 4, ..plan.requests };
    Plan {
        nodes: 3,
        safety: Duration::from_secs(20),
        heal: Heal::All,
        latency: Latency::Lan,
        load,
        requests,
        tailing: TailLoad::default(),
        lrps: LrpLoad::default(),
        specs: SpecLoad::default(),
        auth: AuthLoad::default(),
        retention: RetentionLoad::default(),
        control: ControlLoad::default(),
        members: MembersLoad::default(),
        versions: VersionsLoad::default(),
        restarts: RestartLoad::default(),
        rollouts: RolloutLoad::default(),
        workers: WorkerLoad::default(),
        backups: BackupLoad::default(),
        pages: PagesLoad::default(),
        budget: BudgetLoad::default(),
        timing: Timing::default(),
        buggify: Buggify::Off,
        schedule: Vec::new(),
        ..plan
    }
}

pub(crate) fn put(value: impl Into<bytes::Bytes>) -> Call {
    Call::Put { value: value.into(), if_revision: None }
}

pub(crate) async fn leader(world: &World) -> Place {
    loop {
        if let Some(leader) = world.machines.leader() {
            return leader;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) fn assert_well(report: &Report) {
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_leader_cut_off_with_writes_under_way_loses_none_that_was_acknowledged() {
    let told = Rc::new(Cell::new(None));
    let telling = Rc::clone(&told);
    let report = run_with(&quiet(1), |world: World, workload: Workload| async move {
        let old = leader(&world).await;
        let mut client = workload.client(1, 1).always_with_key();
        assert!(matches!(client.call(old, "key-0", put("before")).await, Outcome::Put { .. }));
        let others: Vec<Place> = world.machines.net.nodes().filter(|node| *node != old).collect();
        let cuts = others.iter().flat_map(|other| [Rule::Cut(old, *other), Rule::Cut(*other, old)]).collect();
        world.machines.net.begin(1, cuts);
        let stranded = tokio::task::spawn_local({
            let mut client = workload.client(2, 2);
            async move { client.call(old, "key-0", put("stranded")).await }
        });
        until(|| world.machines.leader().is_some_and(|leader| leader != old)).await;
        let during = client.call(others[0], "key-0", put("during")).await;
        world.machines.net.end(1);
        telling.set(Some((during, stranded.await.expect("it does not panic"))));
    });
    assert_well(&report);
    let (during, stranded) = told.take().expect("the scenario reached its end");
    assert!(matches!(during, Outcome::Put { .. }), "the majority accepts writes: {during:?}");
    // With a key the write may succeed later. Without one its outcome is unknown.
    assert!(matches!(stranded, Outcome::Put { .. } | Outcome::Unknown | Outcome::NotDone), "{stranded:?}");
    assert!(report.tally.leaders >= 2, "{report}");
}

#[test]
fn a_deposed_leader_counts_a_lost_term_and_one_that_hands_over_does_not() {
    let report = run_with(&quiet(1), |world: World, _: Workload| async move {
        let machines = &world.machines;
        let handle = |node| machines.handle(node).expect("it is up");
        let first = leader(&world).await;
        let is_ready = |node| machines.handle(node).is_some_and(|it| it.readiness().is_ready());
        until(|| machines.net.nodes().all(is_ready)).await;
        handle(first).hand_leadership_over().await;
        until(|| machines.leader().is_some_and(|leader| leader != first)).await;

        let second = leader(&world).await;
        let others = machines.net.nodes().filter(|node| *node != second);
        machines.net.begin(1, others.flat_map(|it| [Rule::Cut(second, it), Rule::Cut(it, second)]).collect());
        until(|| handle(second).leadership().borrow().is_none()).await;
        machines.net.end(1);
        assert_eq!([first, second].map(|node| handle(node).lost_terms()), [0, 1]);
    });
    assert_well(&report);
}

#[test]
fn a_follower_that_was_away_for_long_returns_by_a_snapshot() {
    let mut plan = quiet(2);
    plan.timing.snapshot_bytes = 4 * 1024;
    let report = run_with(&plan, |world: World, workload: Workload| async move {
        let leads = leader(&world).await;
        let away = world.machines.net.nodes().find(|node| *node != leads).expect("there are three");
        let mut client = workload.client(1, 1);
        assert!(matches!(client.call(leads, "key-0", put("first")).await, Outcome::Put { .. }));
        world.machines.strike(away, Loss::Power);
        for number in 0..900 {
            client.call(leads, "key-0", put(format!("v{number}"))).await;
        }
        let reached = world.machines.handle(leads).expect("it is up").view().index();
        world.boot(away);
        until(|| world.machines.handle(away).is_some_and(|handle| handle.view().index() >= reached)).await;
    });
    assert_well(&report);
    assert!(report.tally.snapshot_steps > 0, "{report}");
}

#[test]
fn a_write_sent_again_to_another_node_happens_once() {
    let told = Rc::new(Cell::new(None));
    let telling = Rc::clone(&told);
    let report = run_with(&quiet(3), |world: World, workload: Workload| async move {
        let leads = leader(&world).await;
        let mut client = workload.client(1, 1).always_with_key();
        assert!(matches!(client.call(leads, "key-0", put("first")).await, Outcome::Put { .. }));
        // The node executes the call, but its response is lost.
        world.machines.net.begin(1, vec![Rule::Cut(leads, CLIENTS)]);
        let sent = tokio::task::spawn_local(async move { client.call(leads, "key-0", put("second")).await });
        let name: VariableName = "key-0".parse().expect("a legal name");
        let handle = world.machines.handle(leads).expect("it is up");
        until(|| handle.view().state().variables.get(&name).is_some_and(|it| it.value == "second")).await;
        world.machines.net.end(1);
        let outcome = sent.await.expect("it does not panic");
        telling.set(Some((outcome, handle.view().state().variables.revision())));
    });
    assert_well(&report);
    let (outcome, revisions) = told.take().expect("the scenario reached its end");
    assert_eq!(outcome, Outcome::Put { revision: 2, created: false });
    assert_eq!(revisions, 2, "it happened once");
}

/// Starts requests with one long process each, until every node runs one.
async fn one_process_on_each_node(world: &World, plan: &Plan, runs: Duration) {
    leader(world).await;
    let net = Arc::clone(&world.machines.net);
    let oracle = Arc::clone(&world.machines.oracle);
    let mut client = Requests::new(net, oracle).client(1, 1, &plan.requests);
    // The cluster chooses a node by its free slots, after that node has joined.
    let joined = || world.machines.oracle.committed_state().nodes.len() == world.machines.net.nodes().count();
    until(joined).await;
    for _ in world.machines.net.nodes() {
        assert!(client.ask("once", "work", runs, 0).await.is_some());
    }
    let has_one = |node| world.machines.processes.running().iter().any(|process| process.node == node);
    until(|| world.machines.net.nodes().all(has_one)).await;
}

#[test]
fn a_leader_that_dies_takes_its_own_processes_along_and_no_others() {
    let left = Rc::new(Cell::new(0));
    let telling = Rc::clone(&left);
    let plan = quiet(4);
    let report = run_with(&plan.clone(), |world: World, _: Workload| async move {
        one_process_on_each_node(&world, &plan, Duration::from_secs(20)).await;
        let old = leader(&world).await;
        world.machines.strike(old, Loss::Process);
        until(|| world.machines.leader().is_some_and(|leader| leader != old)).await;
        // Longer than a lease, which the new leader must renew.
        tokio::time::sleep(plan.timing.lease + plan.timing.kill).await;
        telling.set(world.machines.processes.running().len());
    });
    assert_well(&report);
    assert_eq!((left.get(), report.tally.processes), (2, 3), "{report}");
}

/// Kills the leader on disks whose syncs take `sync`, while every node runs a job. Returns the time until
/// another one leads, and the number of processes at the end and in all.
fn leader_killed_on_slow_disks(seed: u64, sync: [Duration; 2]) -> (Duration, usize, u64) {
    let told = Rc::new(Cell::new(None));
    let telling = Rc::clone(&told);
    let plan = quiet(seed);
    let report = run_with(&plan.clone(), |world: World, workload: Workload| async move {
        let take = |sync: Duration| {
            let speed = DiskSpeed { sync: (sync, sync) };
            for node in world.machines.net.nodes() {
                world.machines.disk(node).set_speed(speed.clone());
            }
        };
        one_process_on_each_node(&world, &plan, Duration::from_secs(60)).await;
        take(sync[0]);
        // Some writes are on their way to the disks at that moment.
        let old = leader(&world).await;
        let other = world.machines.net.nodes().find(|node| *node != old).expect("there are three");
        let mut client = workload.client(1, 1);
        for number in 0..5 {
            let outcome = client.call(other, "key-0", put(format!("v{number}"))).await;
            assert!(matches!(outcome, Outcome::Put { .. }), "{outcome:?}");
        }
        take(sync[1]);
        let start = Instant::now();
        world.machines.strike(old, Loss::Process);
        until(|| world.machines.leader().is_some_and(|leader| leader != old)).await;
        let took = start.elapsed();
        // Longer than a lease, which the new leader must renew.
        tokio::time::sleep(plan.timing.lease + plan.timing.kill).await;
        telling.set(Some((took, world.machines.processes.running().len())));
    });
    assert_well(&report);
    let (took, running) = told.take().expect("the scenario reached its end");
    (took, running, report.tally.processes)
}

#[test]
fn a_slow_disk_alone_costs_no_job_and_no_leader() {
    let slow = [0, 200, 500, 1_000].map(|ms| [Duration::from_millis(ms); 2]);
    let changing = [[0, 1_000], [1_000, 0]].map(|both| both.map(Duration::from_millis));
    for (seed, sync) in (10..).zip(slow.into_iter().chain(changing)) {
        let (took, running, ever) = leader_killed_on_slow_disks(seed, sync);
        // The followers wait, and then there are six syncs: up to two each for the votes of the candidate and
        // of another node, and for the first entry.
        let bound = Duration::from_secs(1) + 6 * sync[0].max(sync[1]);
        assert!(took <= bound, "{sync:?}: another led after {took:?}");
        assert_eq!((running, ever), (2, 3), "{sync:?}: the processes of the others keep running");
    }
}

#[test]
fn a_node_that_nobody_hears_runs_nothing_past_its_lease() {
    let left = Rc::new(Cell::new(None));
    let telling = Rc::clone(&left);
    let plan = quiet(5);
    let Timing { lease, kill, ack_age_max, .. } = plan.timing;
    let report = run_with(&plan.clone(), |world: World, _: Workload| async move {
        one_process_on_each_node(&world, &plan, Duration::from_secs(20)).await;
        let away = leader(&world).await;
        let others: Vec<Place> = world.machines.net.nodes().filter(|node| *node != away).collect();
        let cuts =
            others.iter().flat_map(|other| [Rule::Cut(away, *other), Rule::Cut(*other, away)]).collect();
        world.machines.net.begin(1, cuts);
        tokio::time::sleep(ack_age_max + lease + kill).await;
        let running = world.machines.processes.running();
        let of_others = running.iter().filter(|process| process.node != away).count();
        telling.set(Some((running.len(), of_others)));
        world.machines.net.end(1);
    });
    assert_well(&report);
    assert_eq!(left.take(), Some((2, 2)), "{report}");
}

#[test]
fn a_node_whose_actor_panics_stops_as_a_whole_and_comes_back() {
    let place = Failpoint::try_from("actor: the owner looks".to_owned()).expect("there is such a place");
    let whom = Some(Target::Node(2));
    let fault = Fault::Guided(GuidedFault::StrikeAt { place, whom, spares: 3, blow: Blow::Panic });
    let planned = Planned { at: Duration::from_secs(4), lasts: Duration::from_secs(5), fault };
    let report = run(&Plan { schedule: vec![planned], ..quiet(6) });
    assert_well(&report);
    // The other three end with the run.
    assert_eq!(report.tally.crashes, 3 + 1, "{report}");
}

#[test]
fn a_cluster_that_writes_without_end_is_noticed() {
    let report = run_with(&quiet(8), |world: World, workload: Workload| async move {
        let leads = leader(&world).await;
        let mut client = workload.client(1, 1);
        // This task outlives the scenario, like an actor that proposes the same command again and again.
        drop(tokio::task::spawn_local(async move {
            for number in 0..2_000 {
                client.call(leads, "key-0", put(format!("v{number}"))).await;
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }));
    });
    let found = report.violations.iter().any(|it| it.invariant.contains("writes nothing to its log"));
    assert!(found, "{report}");
}

/// An LRP with three instances that run until they are stopped.
pub(crate) fn three_that_serve() -> Command {
    let serve = Run { path: "serve".into(), user: "vcap".into(), ..Run::default() };
    let action = Action { kinds: vec![ActionKind::Run(serve)] };
    let definition =
        Definition { domain: "apps".into(), rootfs: "preloaded:sim".into(), action, ..Definition::default() };
    Command::Lrp(LrpCommand::Desire(Arc::new(Desire {
        guid: "web".parse().expect("a legal guid"),
        definition: Arc::new(definition),
        changeable: MutableFields { instances: 3, ..MutableFields::default() },
        draw: 1,
    })))
}

/// The cell of each running instance, in order.
pub(crate) fn cells_in_use(state: &State) -> Vec<Incarnation> {
    let records = state.lrps.groups().filter_map(|(_, group)| group.instance.as_ref());
    let running = records.filter(|actual| actual.is_running());
    let mut cells: Vec<_> = running.filter_map(|actual| Some(actual.instance()?.cell)).collect();
    cells.sort();
    cells
}

#[test]
fn after_a_stop_of_the_whole_cluster_instances_are_spread_again() {
    let told = Rc::new(Cell::new((vec![], vec![])));
    let telling = Rc::clone(&told);
    let report = run_with(&quiet(7), |world: World, _: Workload| async move {
        let leads = leader(&world).await;
        let state = || world.machines.oracle.committed_state();
        until(|| state().lrps.cells().count() == 3).await;
        let handle = world.machines.handle(leads).expect("it is up");
        let desired = handle.propose(three_that_serve(), ProposeOptions::client()).await;
        desired.expect("it leads").reply.expect("a legal LRP");
        until(|| cells_in_use(&state()).len() == 3).await;
        let before = cells_in_use(&state());
        world.machines.strike_all();
        for node in world.machines.net.nodes() {
            world.boot(node);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let is_anew =
            |cells: &[Incarnation]| cells.len() == 3 && cells.iter().all(|cell| !before.contains(cell));
        until(|| is_anew(&cells_in_use(&state()))).await;
        let nodes = |cells: Vec<Incarnation>| cells.into_iter().map(|cell| cell.node.0).collect::<Vec<_>>();
        telling.set((nodes(before.clone()), nodes(cells_in_use(&state()))));
    });
    assert_well(&report);
    assert_eq!(told.take(), (vec![1, 2, 3], vec![1, 2, 3]), "{report}");
}
