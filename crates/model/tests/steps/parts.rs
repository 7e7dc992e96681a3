//! Parts under random faults, and the cost of many.

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        Cluster,
        labels::SetLabels,
        members::{InvitationId, KeyHash, free_id},
        settings::Setting,
        workers::{AdmitWorker, InviteWorkers, WorkerTerms, WorkersCommand},
    },
    ids::{ClusterId, NodeId, RequestId},
    machine::{
        command::{Act, Command, Entry, NewCluster, NodeJoined},
        versions,
    },
    placement::auction::parts,
    processes::lrp::{
        cell::{Announcement, Capacity, RootfsProviders},
        command::LrpCommand,
    },
    requests::{
        build::graph::Builder,
        command::{FailUnmatched, FinishTry, PauseRequest, ResumeRequest, StopRequest, TryEnd, TryId},
        json::JsonMap,
        steps,
    },
};
use proptest::{collection::vec, prelude::*, sample::Index};

use crate::{
    common::{incarnation, joined},
    log_invariants,
    steps_world::{World, request},
    workflow_common::{finish, ids, report},
};

const NODES: [u64; 3] = [2, 3, 4];

const SPECS: [(&str, &str); 4] = [
    (
        "fan",
        "steps: {a: {each: [1, 2, 3, 4], run: x, retry: 1}, b: {each: [1, 2, 3], run: x, lock: l, where: {role: db}}}",
    ),
    (
        "shared",
        "priority: 7
workspace: true
steps:
  a: x
  g: {needs: [], retry: 1, steps: {b: {run: x, lock: l}, c: {run: x, needs: [], idempotent: true}}}
finally: {y: x, z: {run: x, needs: []}}",
    ),
    (
        "all",
        "steps: {g: {everywhere: {role: db}, skip_down: true, steps: {a: {run: x, timeout: 5s}, b: {sleep: 1s}}}}",
    ),
    (
        "old",
        "sequences:
  old:
    request: true
    nodes:
      own: {category: job, type: shell-command}
      part: {category: sequence, type: part, where: {role: db}, retry: 1}
  part:
    nodes:
      a: {category: job, type: shell-command, retry: 1, retryWait: 1s}
      b: {category: job, type: shell-command, lock: l}
      c: {category: job, type: shell-command}
      d: {category: job, type: shell-command, deps: [a], where: {}}",
    ),
];

#[derive(Debug, Clone)]
enum Happening {
    Start(Index),
    End(Index, TryEnd),
    Place,
    Accept,
    StartChildren,
    Wait,
    FailUnmatched,
    Label(u64, bool),
    Drain(u64, bool),
    Leave(u64),
    Lose(u64),
    Restart(u64),
    Pause(Index, bool),
    Stop(Index),
}

fn any_happening() -> impl Strategy<Value = Happening> {
    let node = || prop::sample::select(&NODES[..]);
    let index = any::<Index>;
    let end =
        prop::sample::select(&[TryEnd::Complete, TryEnd::Complete, TryEnd::Complete, TryEnd::Failed][..]);
    prop_oneof![
        3 => index().prop_map(Happening::Start),
        12 => (index(), end).prop_map(|(running, end)| Happening::End(running, end)),
        5 => Just(Happening::Place),
        3 => Just(Happening::Accept),
        5 => Just(Happening::StartChildren),
        2 => Just(Happening::Wait),
        1 => Just(Happening::FailUnmatched),
        2 => (node(), any::<bool>()).prop_map(|(node, is_db)| Happening::Label(node, is_db)),
        2 => (node(), any::<bool>()).prop_map(|(node, is_drained)| Happening::Drain(node, is_drained)),
        1 => prop_oneof![node().prop_map(Happening::Leave), node().prop_map(Happening::Lose)],
        2 => node().prop_map(Happening::Restart),
        2 => (index(), any::<bool>()).prop_map(|(request, is_paused)| Happening::Pause(request, is_paused)),
        1 => index().prop_map(Happening::Stop),
    ]
}

fn label(node: u64, is_db: bool) -> Command {
    let values = [("role".into(), is_db.then(|| "db".into()))].into();
    let set = SetLabels { node: NodeId(node), name: None, is_reserved: None, values };
    Command::Workers(WorkersCommand::SetLabels(Box::new(set)))
}

fn world_with(specs: &[(&str, &str)], slots: u32) -> World {
    let mut world = World::new();
    world
        .push(&specs.iter().map(|(name, text)| (format!("{name}.yaml"), (*text).to_owned())).collect())
        .unwrap();
    for node in NODES {
        world.join(node, slots);
        world.apply(label(node, node > 2)).unwrap();
    }
    world
}

/// Many commands are refused, which must change nothing.
fn happen(world: &mut World, started: &mut u8, happening: &Happening) {
    let current = |world: &World, node: u64| world.state().record(NodeId(node)).unwrap().incarnation;
    let root = |at: &Index| request(u8::try_from(at.index(usize::from(*started) + 1)).unwrap());
    let command = match *happening {
        Happening::Start(at) => {
            *started += 1;
            world.build(at.get(&SPECS).0, &JsonMap::new()).unwrap().into_command(request(*started), "".into())
        }
        Happening::End(at, end) => {
            let running = world
                .running()
                .filter(|running| !running.spec.job_type.starts_with("step/") || running.is_placed);
            let running: Vec<_> = running.map(|running| (running.id, running.stop_requested)).collect();
            if let Some(&(id, is_stopped)) = running.get(at.index(running.len().max(1))) {
                world.end(id, if is_stopped { TryEnd::Stopped } else { end }, &JsonMap::new()).unwrap();
            }
            return;
        }
        Happening::Place => {
            world.place_parts();
            return;
        }
        Happening::Accept => return world.accept_offers(),
        Happening::StartChildren => return world.start_children(),
        Happening::Wait => return world.wait(3),
        Happening::FailUnmatched => {
            let since = world.now();
            world.wait(600);
            Command::FailUnmatched(FailUnmatched { jobs: parts::unmatched(world.state()).collect(), since })
        }
        Happening::Label(node, is_db) => label(node, is_db),
        Happening::Drain(node, true) => Command::DrainNode { node: NodeId(node), hold_alerts_secs: None },
        Happening::Drain(node, false) => Command::UndrainNode { node: NodeId(node) },
        Happening::Leave(node) => Command::NodeLeaving { incarnation: current(world, node) },
        Happening::Lose(node) => Command::NodeLost { incarnation: current(world, node), term: 0 },
        Happening::Restart(node) => return world.restart(node),
        Happening::Pause(at, true) => {
            Command::PauseRequest(PauseRequest { request: root(&at), by: "".into() })
        }
        Happening::Pause(at, false) => {
            Command::ResumeRequest(ResumeRequest { request: root(&at), by: "".into() })
        }
        Happening::Stop(at) => Command::StopRequest(StopRequest { request: root(&at), force: false }),
    };
    drop(world.apply(command));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// `Replica::apply` checks the state after each entry.
    #[test]
    #[ignore = "slow"]
    fn requests_with_parts_end_once_the_faults_do(happenings in vec(any_happening(), 40..120), is_v5: bool) {
        let mut world = world_with(&SPECS, 2);
        let mut started = 0;
        if is_v5 {
            world.raise(versions::V5);
        }
        for happening in &happenings {
            let before = world.state().clone();
            happen(&mut world, &mut started, happening);
            let changed = world.state().requests.hosts_changed_since(&before.requests);
            for host in world.state().records().map(|record| record.incarnation) {
                let given = [&before, world.state()].map(|state| {
                    let tries: Vec<TryId> = state.placed_under(host).map(|running| running.id).collect();
                    (tries, state.workspaces_of(host).collect::<Vec<RequestId>>())
                });
                prop_assert!(given[0] == given[1] || changed.contains(&host), "{host} has changed unnoticed");
            }
        }
        for node in NODES {
            world.restart(node);
            world.apply(Command::UndrainNode { node: NodeId(node) }).unwrap();
            world.apply(label(node, true)).unwrap();
        }
        for number in 1..=started {
            drop(world.apply(Command::ResumeRequest(ResumeRequest { request: request(number), by: "".into() })));
        }
        loop {
            world.wait(1);
            world.prepare_tries();
            let Some(id) = world.running().next().map(|running| running.id) else { break };
            world.end(id, TryEnd::Complete, &JsonMap::new()).unwrap();
        }
        prop_assert_eq!(world.state().requests.len(), 0);
        log_invariants::check(&world.log);
    }
}

fn running_by_node(world: &World) -> BTreeMap<u64, usize> {
    let mut counts = BTreeMap::new();
    for running in world.running() {
        *counts.entry(running.id.incarnation.node.0).or_default() += 1;
    }
    counts
}

#[test]
fn items_spread_evenly_over_the_reachable_machines() {
    let list = format!("steps: {{a: {{each: {:?}, run: x}}}}", Vec::from_iter(0..60));
    let mut world = world_with(&[("list", &list), ("nap", "steps: {a: {sleep: 1s}}")], 32);
    let start = |world: &mut World, name, number| {
        world
            .apply(world.build(name, &JsonMap::new()).unwrap().into_command(request(number), "".into()))
            .unwrap();
        world.prepare_tries();
    };
    start(&mut world, "list", 1);
    assert_eq!(running_by_node(&world), [(2, 20), (3, 20), (4, 20)].into());

    // Earlier versions choose owners without regard to cells.
    world.is_unchecked = true;
    world.replica.state.cluster =
        Some(Cluster { id: ClusterId(1), version: versions::V4, founded_at: world.now() });
    let cell = Announcement {
        incarnation: incarnation(2, 1),
        zone: "z".into(),
        capacity: Capacity { memory_mb: 1, disk_mb: 1, containers: 1 },
        rootfs: RootfsProviders { preloaded: vec![], schemes: vec![] },
        isolation: Default::default(),
        network: None,
    };
    world.apply(Command::Lrp(LrpCommand::AnnounceCell(cell.into()))).unwrap();
    world.apply(Command::Lrp(LrpCommand::CellSilent { incarnation: incarnation(2, 1), term: 0 })).unwrap();
    start(&mut world, "list", 2);
    assert_eq!(running_by_node(&world), [(2, 20), (3, 32), (4, 32)].into());
    start(&mut world, "nap", 3);
    let owner = world.state().requests.get(&request(3)).unwrap().progress.owner.unwrap();
    assert_ne!(owner.node, NodeId(2), "it has the most free slots, but is unreachable");
}

#[test]
fn an_overdue_request_with_a_placed_try_is_stopped_only_once() {
    let step = "{run: x, where: {role: db}}";
    let plain = format!("steps: {{a: {step}}}");
    let guarded = format!("{plain}\nfinally: {{b: {step}}}");
    for spec in [plain, guarded] {
        let mut world = world_with(&[("far", &spec)], 2);
        world.raise(versions::NEWEST);
        world.apply(Command::SetSetting(Setting::parse("suspended_hours", "1").unwrap())).unwrap();
        let create = world.build("far", &JsonMap::new()).unwrap().into_command(request(1), "".into());
        world.apply(create).unwrap();
        world.prepare_tries();
        // The try continues on its host, and no node may own the request.
        for node in 1..=4 {
            world.apply(Command::DrainNode { node: NodeId(node), hold_alerts_secs: None }).unwrap();
        }
        world.wait(7_200);
        let overdue = |world: &World| {
            let state = world.state();
            Vec::from_iter(state.requests.overdue(state.suspended_max(world.now()), world.now()))
        };
        assert!(overdue(&world).contains(&request(1)), "{spec}");

        world.apply(Command::EndSuspended { request: request(1) }).unwrap();
        assert_eq!(overdue(&world), [], "{spec}");
        let placed = world.running().find(|running| running.is_placed).unwrap().id;
        world.end(placed, TryEnd::Stopped, &JsonMap::new()).unwrap();
        assert_eq!(world.state().requests.len(), 0, "{spec}");
    }
}

#[test]
fn only_the_host_can_report_a_placed_try() {
    let mut world = world_with(&[("far", "steps: {a: {run: x, where: {role: db}}}")], 2);
    world.apply(world.build("far", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    world.prepare_tries();
    let (id, owner) =
        world.running().next().map(|running| (running.id, running.live.progress.owner.unwrap())).unwrap();
    assert_ne!(id.incarnation, owner);
    let report = report(TryEnd::Complete, world.now());
    let finish = |id| Command::FinishTry(Box::new(FinishTry { id, report: report.clone() }));
    assert!(world.apply(finish(TryId { incarnation: owner, ..id })).is_err());
    world.apply(Command::NodeLost { incarnation: owner, term: 0 }).unwrap();
    world.apply(finish(id)).unwrap();
    assert!(world.apply(finish(id)).is_err());
}

#[test]
fn one_create_serves_all_machines_of_everywhere() {
    let text = "sequences:
  all: {request: true, nodes: {a: {category: sequence, type: two, everywhere: {role: db}}}}
  two: {nodes: {b: {category: job, type: set/k=v, sets: [{arg: k}]}, c: {category: job, type: ok, args: [{expected: k}], deps: [b]}}}";
    let specs = Arc::new(capstan_formats::spec::load([("all.yaml", text)]).unwrap());
    let world = world_with(&SPECS, 2);
    let mut created = Vec::new();
    let builder = Builder::new(specs, "all", &JsonMap::new(), ids()).with_machines(world.state());
    let built = finish(builder, |calls| {
        calls.drain(..).inspect(|call| created.push(call.name.to_string())).collect()
    });
    let built = built.unwrap();
    assert_eq!(created, ["b", "c"]);
    let placed: Vec<_> = built.chain.places().filter(|job| built.policy.part(*job).is_some()).collect();
    assert_eq!((placed.len(), built.policy.parts.len()), (4, 2));
    assert!(placed.iter().all(|job| built.chain.job(*job).bytes == "made"));
}

#[test]
fn a_restore_ends_placed_tries_and_frees_the_jobs_that_wait_for_their_host() {
    let spec = "{where: {role: db}, workspace: true, steps: {a: x, b: {run: x, needs: []}}}";
    let mut world = world_with(&[("far", spec)], 1);
    world.apply(Command::FoundCluster { cluster: ClusterId(1) }).unwrap();
    world.apply(world.build("far", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    world.prepare_tries();
    assert_eq!(running_by_node(&world), [(3, 1)].into());
    let cluster = ClusterId(2);
    let key = KeyHash([9; 32]);
    let new = NewCluster {
        cluster,
        node: NodeId(9),
        key,
        address: "new:1".into(),
        is_held: true,
        repository: None,
    };
    let entry = Entry::V2 { time: world.now(), act: Act::NewCluster(Box::new(new)) };
    world.replica.apply(world.state().index() + 1, &entry);
    assert!(world.state().requests.is_empty(), "both steps have failed with their workspace");
}

/// With a search of the machines for each part, or of the jobs for each report, this would take minutes.
#[test]
fn everywhere_reaches_as_many_workers_as_a_step_can_have_items() {
    let mut world = world_with(&[("all", "steps: {a: {run: x, everywhere: {kind: worker}}}")], 1);
    world.is_unchecked = true;
    let id = InvitationId([1; 8]);
    let hash = SecretHash([1; 32]);
    let uses = u32::try_from(steps::ITEMS_MAX).unwrap();
    let invite = InviteWorkers { id, hash, lifetime_secs: 600, uses, terms: WorkerTerms::default() };
    world.apply(Command::Workers(WorkersCommand::Invite(Box::new(invite)))).unwrap();
    for _ in 0..uses {
        let node = free_id(world.state()).unwrap().0;
        let mut key = KeyHash([0; 32]);
        key.0[..8].copy_from_slice(&node.to_be_bytes());
        let admit = AdmitWorker {
            invitation: id,
            hash,
            key,
            name: format!("w{node}").into(),
            newest: versions::NEWEST,
        };
        let joined = Box::new(NodeJoined { job_types: vec![steps::RUN.into()], ..joined(node, 1) });
        for command in [
            WorkersCommand::Admit(Box::new(admit)),
            WorkersCommand::Joined { joined, newest: versions::NEWEST },
        ] {
            world.apply(Command::Workers(command)).unwrap();
        }
    }
    world.apply(world.build("all", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    let start = world.running().next().map(|running| (running.id, world.work(&running))).unwrap();
    world.start_child(start.0, start.1.unwrap().unwrap()).unwrap();
    assert!(
        parts::plan(world.state(), &|host| world.state().is_worker(host.node)).is_empty(),
        "the brake keeps parts from workers"
    );
    assert!(world.place_parts() && !world.place_parts());
    assert_eq!(running_by_node(&world).len(), steps::ITEMS_MAX);
    for id in world.running().map(|running| running.id).collect::<Vec<_>>() {
        let report = report(TryEnd::Complete, world.now());
        world.apply(Command::FinishTry(Box::new(FinishTry { id, report }))).unwrap();
    }
    assert!(world.state().requests.is_empty());
}
