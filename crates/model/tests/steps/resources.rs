//! The machines of steps with memory, limits and volumes, and the choice between workers and servers.

use std::sync::Arc;

use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        members::{InvitationId, KeyHash},
        workers::{AdmitWorker, InviteWorkers, WorkerTerms, WorkersCommand},
    },
    ids::{GuardianId, NodeId},
    machine::{
        command::{Command, NodeJoined},
        rejection::Rejection,
        versions::{V4, V5, V6, V7},
    },
    processes::{
        lrp::isolation::Limit,
        task::{
            command::{DesireTask, PlaceTasks, TaskCommand, TaskPlacement},
            validate,
        },
        volumes::VolumeCommand,
    },
    requests::{
        archive,
        command::{DecideApproval, TryEnd},
        job::CONTAINER_JOB,
        json::{JsonMap, JsonText},
        placement::adoption::AdoptionCommand,
        steps::{CONTAINER, RUN},
    },
};
use capstan_types::spin_cycle::TryCause;
use serde_json::json;

use crate::{
    common::{incarnation, joined},
    steps_world::{World, request},
};

/// With a cell of each size, from node 2 on.
fn cluster(sizes_mb: &[u32]) -> World {
    let mut world = World::new();
    world.raise(V5);
    for (node, memory_mb) in (2..).zip(sizes_mb) {
        world.join(node, 9);
        world.announce(node, *memory_mb, None);
    }
    world
}

fn start(world: &mut World, number: u8, file: &str) {
    world.push(&[("r.yaml".into(), file.into())].into()).unwrap();
    world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(request(number), "".into())).unwrap();
    world.prepare_tries();
}

fn complete(world: &mut World, step: &str) {
    let id = world.running().find(|running| *running.spec.name == *step).unwrap().id;
    world.end(id, TryEnd::Complete, &JsonMap::new()).unwrap();
    world.prepare_tries();
}

/// Approves the step for which request 1 waits.
fn approve(world: &mut World) {
    let live = world.state().requests.get(&request(1)).unwrap();
    let awaited = live.awaiting().next().unwrap();
    let decision = DecideApproval {
        request: request(1),
        job: awaited.spec.id,
        try_no: awaited.try_no,
        approved: true,
        by: "ann".into(),
        comment: "".into(),
    };
    world.apply(Command::DecideApproval(decision)).unwrap();
    world.prepare_tries();
}

/// As `STEP@NODE`.
fn running(world: &World) -> String {
    let mut all: Vec<_> =
        world.running().map(|it| format!("{}@{}", it.spec.name, it.id.incarnation.node)).collect();
    all.sort();
    all.join(" ")
}

fn why_unmatched(world: &World) -> String {
    world.state().unmatched_parts().map(|(_, reason)| reason).collect()
}

/// Runs the task `t` on node 2.
fn run_task(world: &mut World, memory_mb: u32) {
    let action = json!({"run": {"path": "p", "user": "u"}});
    let task = json!({"task_guid": "t", "domain": "d", "rootfs": "preloaded:host", "action": action, "memory_mb": memory_mb});
    let (guid, definition) = validate::task(&serde_json::from_value(task).unwrap()).unwrap();
    let desire = DesireTask { guid: guid.clone(), definition: Arc::new(definition) };
    world.apply(Command::Task(TaskCommand::Desire(Arc::new(desire)))).unwrap();
    let updated_at = world.state().tasks.pending().next().unwrap().updated_at;
    let placements = vec![TaskPlacement { guid, updated_at, cell: incarnation(2, 1) }];
    world
        .apply(Command::Task(TaskCommand::Place(Box::new(PlaceTasks { placements, failures: vec![] }))))
        .unwrap();
}

fn add_worker(world: &mut World, newest: u32) -> u64 {
    let id = InvitationId([1; 8]);
    let hash = SecretHash([7; 32]);
    let key = KeyHash([100; 32]);
    let invite = InviteWorkers { id, hash, lifetime_secs: 600, uses: 1, terms: WorkerTerms::default() };
    world.apply(Command::Workers(WorkersCommand::Invite(Box::new(invite)))).unwrap();
    let admit = AdmitWorker { invitation: id, hash, key, name: "w".into(), newest };
    world.apply(Command::Workers(WorkersCommand::Admit(Box::new(admit)))).unwrap();
    let (NodeId(node), _) = world.state().workers.by_key(key).unwrap();
    let joined = Box::new(NodeJoined {
        slots: 9,
        job_types: vec![CONTAINER_JOB.into(), CONTAINER.into(), RUN.into()],
        ..joined(node, 1)
    });
    world.apply(Command::Workers(WorkersCommand::Joined { joined, newest })).unwrap();
    world.announce(node, 1_000, None);
    node
}

#[test]
fn a_list_fills_the_memory_that_tasks_leave() {
    let mut world = cluster(&[1_000, 1_000]);
    run_task(&mut world, 500);
    start(&mut world, 1, "steps: {a: {each: [1, 2, 3, 4], run: x, memory_mb: 400}}");
    assert_eq!(running(&world), "a@2 a@3 a@3");
    complete(&mut world, "a");
    assert_eq!(running(&world), "a@2 a@3 a@3");
}

#[test]
fn a_workspace_goes_where_its_largest_step_fits() {
    let mut world = cluster(&[500, 1_000]);
    start(&mut world, 1, "workspace: true\nsteps: {a: x, b: {each: [1, 2], run: x, memory_mb: 600}}");
    for step in ["a", "b", "b"] {
        assert_eq!(running(&world), format!("{step}@3"));
        complete(&mut world, step);
    }
    assert!(world.state().requests.is_empty());
}

#[test]
fn a_step_of_a_workspace_starts_when_a_task_frees_its_memory() {
    for lock in ["", "lock: l,"] {
        let mut world = cluster(&[1_000]);
        start(
            &mut world,
            1,
            &format!("workspace: true\nsteps: {{a: x, b: {{run: x, {lock} memory_mb: 600}}}}"),
        );
        run_task(&mut world, 500);
        complete(&mut world, "a");
        start(&mut world, 2, "steps: {small: {run: x, memory_mb: 100}}");
        assert_eq!(running(&world), "small@2");
        world.apply(Command::Task(TaskCommand::Cancel { guid: "t".parse().unwrap() })).unwrap();
        assert_eq!(running(&world), "b@2 small@2");
    }
}

#[test]
fn small_steps_do_not_starve_a_large_one() {
    for (workspace, lock) in [(false, ""), (false, "lock: l,"), (true, ""), (true, "lock: l,")] {
        let mut world = cluster(&[1_000]);
        let file = |name, keys: &str| {
            format!("workspace: {workspace}\nsteps: {{to_{name}: x, {name}: {{run: x, {keys}}}}}")
        };
        start(&mut world, 1, &file("large", &format!("{lock} memory_mb: 800")));
        start(&mut world, 2, &file("small", "memory_mb: 300"));
        start(&mut world, 3, "steps: {a: {run: x, memory_mb: 300}}");
        complete(&mut world, "to_large");
        complete(&mut world, "to_small");
        for step in ["a", "large", "small"] {
            assert_eq!(running(&world), format!("{step}@2"), "{workspace} {lock}");
            complete(&mut world, step);
        }
    }
}

#[test]
fn no_step_runs_without_its_limits() {
    let mut world = cluster(&[100]);
    for node in 3..=5 {
        world.join(node, 9);
    }
    world.announce(3, 1_000, Some(Limit::Memory));
    world.announce(4, 1_000, Some(Limit::Cpu));
    start(
        &mut world,
        1,
        "steps: {a: {run: x, memory_mb: 200, cpu_millis: 500}, b: {run: x, memory_mb: 200, needs: []}}",
    );
    assert_eq!(running(&world), "b@4");
    for obstacle in ["2 has only 100 MiB", "3 cannot limit memory", "4 cannot limit cpu", "5 is no cell"] {
        assert!(why_unmatched(&world).contains(obstacle), "{}", why_unmatched(&world));
    }
}

#[test]
fn a_volume_pins_its_step_or_its_workspace_and_stays() {
    let name = || "data".parse().unwrap();
    for (workspace, needs) in [(false, "[]"), (true, "[a]")] {
        let mut world = cluster(&[100, 100]);
        world.apply(Command::Volume(VolumeCommand::Create { name: name(), node: NodeId(3) })).unwrap();
        let steps = format!("{{a: x, b: {{needs: {needs}, run: x, volumes: [{{name: data, path: d}}]}}}}");
        start(&mut world, 1, &format!("workspace: {workspace}\nsteps: {steps}"));
        let user = format!("request {}", request(1));
        let moved = world.apply(Command::Volume(VolumeCommand::Move { name: name(), to: NodeId(2) }));
        assert_eq!(moved, Err(Rejection::VolumeMounted { name: name(), user: user.clone() }));
        complete(&mut world, "a");
        assert_eq!(running(&world), "b@3");
        let remove = Command::Volume(VolumeCommand::Remove { name: name() });
        assert_eq!(world.apply(remove.clone()), Err(Rejection::VolumeInUse { name: name(), user }));
        complete(&mut world, "b");
        world.apply(remove).unwrap();
    }
}

#[test]
fn the_log_of_a_try_has_its_cause_from_version_6_on() {
    for (version, expected) in
        [(V5, [None, None]), (V6, [Some(TryCause::NodeLost), Some(TryCause::InnerStep)])]
    {
        let mut world = World::new();
        world.raise(version);
        world.join(2, 9);
        start(&mut world, 1, "steps: {group: {steps: {a: x, b: x}}}");
        world.restart(2);
        world.prepare_tries();
        let logs = archive::job_logs(&world.rows(), request(1)).unwrap();
        let cause = |name: &str| logs.iter().find(|log| *log.name == *name).unwrap().cause;
        assert_eq!([cause("a"), cause("group")], expected, "version {version}");
    }
}

#[test]
fn a_missing_volume_fails_its_step_at_once_unless_that_is_skipped() {
    let mut world = cluster(&[100]);
    let file = "steps:
  a: x
  b: {if: steps.a.state == 'FAIL', run: x, volumes: [{name: one, path: d}]}
  c: {run: x, volumes: [{name: two, path: d}]}";
    start(&mut world, 1, file);
    complete(&mut world, "a");
    let errors: String =
        archive::job_logs(&world.rows(), request(1)).unwrap().iter().map(|log| &*log.error).collect();
    assert_eq!(errors, Rejection::NoSuchVolume { name: "two".parse().unwrap() }.to_string());
    assert!(world.state().requests.is_empty());
}

#[test]
fn a_step_prefers_an_idle_worker_to_a_server() {
    let mut world = cluster(&[100]);
    let worker = add_worker(&mut world, V5);
    start(&mut world, 1, "steps: {a: x}");
    start(&mut world, 2, "steps: {b: x, c: x}");
    assert_eq!(running(&world), format!("a@{worker} b@2"));
    complete(&mut world, "a");
    complete(&mut world, "b");
    assert_eq!(running(&world), format!("c@{worker}"));
}

#[test]
fn a_request_that_awaits_an_approval_does_not_keep_a_lost_worker_in_the_cluster() {
    for version in [V6, V7] {
        let mut world = World::new();
        world.raise(version);
        world.join(2, 9);
        let node = NodeId(add_worker(&mut world, version));
        let worker = incarnation(node.0, 1);
        let guardian = Some(GuardianId(worker));
        world.apply(Command::Adoption(AdoptionCommand::Adopt { incarnation: worker, guardian })).unwrap();
        start(&mut world, 1, "where: {name: w}\nworkspace: true\nsteps: {a: x, b: {approve: ok}, c: x}");
        complete(&mut world, "a");
        let is_kept = |world: &mut World| {
            world.apply(Command::Workers(WorkersCommand::Forget)).unwrap();
            world.state().workers.get(node).is_some()
        };

        let remove = WorkersCommand::Remove { node, revoke: true, lose_volumes: false };
        world.apply(Command::Workers(remove)).unwrap();
        world.apply(Command::NodeLost { incarnation: worker, term: 0 }).unwrap();
        assert!(is_kept(&mut world), "the workspace has not expired in version {version}");

        let workspace = world.state().detached().pop_first().unwrap();
        world.apply(Command::Adoption(AdoptionCommand::Expire(workspace))).unwrap();
        assert_eq!(is_kept(&mut world), version == V6, "version {version}");

        approve(&mut world);
        let logs = archive::job_logs(&world.rows(), request(1)).unwrap();
        let error = &logs.iter().find(|log| *log.name == *"c").unwrap().error;
        assert!(error.starts_with("the workspace was lost with its node"), "version {version}: {error}");
    }
}

#[test]
fn an_old_worker_gets_no_workspace_with_a_new_key() {
    let mut world = cluster(&[100]);
    add_worker(&mut world, V4);
    start(&mut world, 1, "workspace: true\nsteps: {a: x}\nfinally: {b: {run: x, cpu_millis: 500}}");
    assert_eq!(running(&world), "a@2");
    start(&mut world, 2, "steps: {c: {run: x, cpu_millis: 500, where: {name: w}}}");
    assert!(why_unmatched(&world).contains("w runs a version"), "{}", why_unmatched(&world));
}

#[test]
fn an_old_worker_gets_no_step_with_a_key_that_it_would_ignore() {
    for key in ["cache: {c: d}", "artifacts: out", "grace: 5s"] {
        for workspace in [false, true] {
            for newest in [V4, V5] {
                let mut world = cluster(&[100]);
                add_worker(&mut world, newest);
                let file =
                    format!("where: {{name: w}}\nworkspace: {workspace}\nsteps: {{a: {{run: x, {key}}}}}");
                start(&mut world, 1, &file);
                assert_eq!(running(&world).is_empty(), newest == V4, "version {newest}: {file}");
            }
        }
    }
}

#[test]
fn an_old_worker_gets_no_step_with_a_stored_image() {
    for file in [
        "steps: {a: {run: x, image: 'IMAGE'}}",
        "steps: {a: {uses: container, with: {image: 'IMAGE'}}}",
        "args: {i: {default: 'IMAGE'}}\nimage: ${{ args.i }}\nsteps: {a: x}",
        "steps: {a: {run: x, each: ['IMAGE'], image: '${{ item }}'}}",
        "workspace: true\nsteps: {a: x, g: {image: 'IMAGE', steps: {b: x}}}",
        "steps: {push: x, a: {run: x, image: '${{ steps.push.i }}'}}",
    ] {
        for (newest, registry, runs) in
            [(V4, "images.capstan", false), (V4, "a.test", true), (V5, "images.capstan", true)]
        {
            let mut world = cluster(&[100]);
            let image = format!("{registry}/web@sha256:{}", "a".repeat(64));
            add_worker(&mut world, newest);
            start(&mut world, 1, &format!("where: {{name: w}}\n{}", file.replace("IMAGE", &image)));
            let push = world.running().find(|it| &*it.spec.name == "push").map(|it| it.id);
            if let Some(push) = push {
                let outputs = JsonMap::from_iter([("i".into(), JsonText::string(&image))]);
                world.end(push, TryEnd::Complete, &outputs).unwrap();
                world.prepare_tries();
            }
            let found =
                (running(&world).starts_with("a@"), why_unmatched(&world).contains("w runs a version"));
            assert_eq!(found, (runs, !runs), "version {newest}, {registry}: {file}");
        }
    }
}

#[test]
fn new_keys_need_version_6() {
    for (key, file) in [
        ("umask", "umask: '022'\nsteps: {a: x}"),
        ("supersede", "limit: {supersede: waiting}\nsteps: {a: x}"),
        ("cache", "steps: {a: {run: x, cache: {'${{ 1 }}': d}}}"),
        ("ports", "steps: {g: {steps: {a: {run: x, services: {db: {image: i, ports: ['1:2']}}}}}}"),
        ("paths", "triggers: {t: {webhook: s, paths: src}}\nsteps: {a: x}"),
        ("event.name", "triggers: {t: {webhook: s, if: event.name == 'push'}}\nsteps: {a: x}"),
    ] {
        let mut world = World::new();
        world.raise(V5);
        world.push(&[("r.yaml".into(), file.into())].into()).unwrap();
        let refusal =
            world.specs.sequence("r").unwrap().check_version(world.state()).unwrap_err().to_string();
        assert!(refusal.starts_with(&format!("'{key}")), "{refusal}");
    }
}

#[test]
fn new_keys_need_version_5() {
    for (key, file) in [
        ("title", "title: t\nsteps: {a: x}"),
        ("memory_mb", "steps: {g: {steps: {a: {run: x, memory_mb: 64}}}}"),
        ("cpu_millis", "steps: {a: x}\nfinally: {b: {run: x, cpu_millis: 500}}"),
        ("cache", "steps: {a: {run: x, cache: {c: d}}}"),
        ("volumes", "steps: {a: {run: x, volumes: [{host: /srv, path: d}]}}"),
    ] {
        let mut world = World::new();
        world.raise(V4);
        world.push(&[("r.yaml".into(), file.into())].into()).unwrap();
        let refusal =
            world.specs.sequence("r").unwrap().check_version(world.state()).unwrap_err().to_string();
        assert!(refusal.starts_with(&format!("'{key}' in the spec of r")), "{refusal}");
        assert_eq!(
            world.build("r", &JsonMap::new()).unwrap().into_command(request(1), "".into()).since(),
            V5
        );
    }
}

#[test]
fn the_commands_of_a_compose_step_need_version_7() {
    for key in ["rollback", "down"] {
        let file = format!("steps: {{a: {{compose: {{project: shop, {key}: true}}}}}}");
        let mut world = World::new();
        world.raise(V6);
        world.push(&[("r.yaml".into(), file)].into()).unwrap();
        let refusal =
            world.specs.sequence("r").unwrap().check_version(world.state()).unwrap_err().to_string();
        assert!(refusal.starts_with(&format!("'{key}' in the spec of r")), "{refusal}");
    }
}
