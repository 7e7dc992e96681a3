//! The pipelines of `shop-staging` beside those of `shop`.

use std::sync::Arc;

use capstan_model::{
    auth::{
        AuthCommand, Author, Caller, Operation,
        projects::{ProjectAction, ProjectChange, authorise_command},
    },
    ids::NodeId,
    machine::{command::Command, rejection::Rejection, versions},
    placement::assignment::{AssignedJob, JobInput},
    processes::volumes::VolumeCommand,
    requests::{
        archive,
        command::{StopRequest, TryEnd},
        json::{JsonMap, JsonText},
        spec_store::{PushSpecs, RevertSpecs, SpecFile, VERSIONS_KEPT},
        steps::{BUILD, CONTAINER},
    },
};

use crate::steps_world::{World, request};

const STAGING: &str = "shop-staging";
/// Each use of a name that may be an expression. `NAME` is a project, and `IMAGE` one of its stored images.
const COMPUTED: [&str; 11] = [
    "{run: x, image: 'IMAGE'}",
    "{run: [x], image: i, network: 'NAME-net'}",
    "{run: x, image: i, services: {db: {image: 'IMAGE', ports: [1]}}}",
    "{image: i, network: 'NAME', steps: {b: {each: [1], run: x}}}",
    "{uses: container, with: {image: 'IMAGE'}}",
    "{uses: container, with: {image: i, network: 'NAME'}}",
    "{uses: lrp/delete, with: {processGuid: 'NAME-web'}}",
    "{apply: {name: 'NAME-web', image: i}}",
    "{build: {context: ., name: 'NAME-web'}}",
    "{compose: {project: 'NAME'}}",
    "{compose: {project: shop-staging, images: {web: 'IMAGE'}}}",
];
const LITERAL: [&str; 6] = [
    "{run: x, image: i, secrets: {K: NAME/db}}",
    "{run: x, image: i, secret_files: {k: compose/NAME/db}}",
    "{run: x, image: i, volumes: [{name: NAME-data, path: /d}]}",
    "{http: 'http://a.test/${{ secrets.K }}', secrets: {K: NAME/db}}",
    "{build: {context: ., name: shop-staging}, secrets: {K: NAME/db}}",
    "{compose: {project: shop-staging}, secrets: {K: NAME/db}}",
];

pub(super) fn world() -> World {
    let mut world = World::new();
    world.raise(versions::V5);
    world.join_with(2, 9, &[BUILD, CONTAINER, "container", "lrp/delete", "plugin"]);
    world.announce(2, 1_000, None);
    for name in ["shop", STAGING] {
        change(&mut world, name, ProjectAction::Create { allow_host: false, hosts: Vec::new() });
        let name = format!("{name}-data").parse().unwrap();
        world.apply(Command::Volume(VolumeCommand::Create { name, node: NodeId(2) })).unwrap();
    }
    world
}

fn change(world: &mut World, name: &str, action: ProjectAction) {
    let change = ProjectChange { name: name.into(), action };
    world.apply(Command::Auth(AuthCommand::ChangeProject(Box::new(change)))).unwrap();
}

fn push_of(world: &World, project: Option<&str>, files: &[(&str, &str)]) -> PushSpecs {
    PushSpecs {
        files: files.iter().map(|&(path, text)| SpecFile { path: path.into(), text: text.into() }).collect(),
        expected: world.state().specs.current_id(),
        project: project.map(Arc::from),
        checked: Some(world.state().specs.newest()),
        ..PushSpecs::default()
    }
}

/// Returns why a node would refuse the files, but stores them anyway.
pub(super) fn push(world: &mut World, project: &str, files: &[(&str, &str)]) -> Option<String> {
    world.apply(Command::PushSpecs(Arc::new(push_of(world, Some(project), files)))).unwrap();
    let store = &world.state().specs;
    world.specs = Arc::new(capstan_formats::spec::load(store.files(store.current().unwrap())).unwrap());
    world.declare_triggers();
    world.specs.sequences().find_map(|sequence| Some(sequence.check_rights(world.state()).err()?.to_string()))
}

pub(super) fn start(world: &mut World, request_type: &str, number: u8) {
    let built = world.build(request_type, &JsonMap::new()).unwrap();
    world.apply(built.into_command(request(number), "".into())).unwrap();
}

/// Runs all requests to their ends. Returns the jobs as their machines get them.
fn run(world: &mut World, stdout: &str) -> Vec<AssignedJob> {
    let mut jobs = Vec::new();
    let outputs = JsonMap::from([("stdout".into(), JsonText::string(stdout))]);
    while world.state().requests.iter().next().is_some() {
        world.prepare_tries();
        let (id, job) =
            world.running().next().map(|it| (it.id, AssignedJob::of(world.state(), &it))).unwrap();
        let end = if refusal(&job).is_some() { TryEnd::Failed } else { TryEnd::Complete };
        world.end(id, end, &outputs).unwrap();
        jobs.push(job);
    }
    jobs
}

fn refusal(job: &AssignedJob) -> Option<String> {
    let JobInput::Step(step) = &job.input else { return None };
    let reason = step.is_skipped().err()?;
    assert_eq!((job.secret_refs(), &job.network), (None, &None));
    Some(reason.to_string())
}

/// The refusals of a file of `shop-staging`: at the push, and of a try.
fn refusals(file: &str, stdout: &str) -> [Option<String>; 2] {
    let mut world = world();
    let at_push = push(&mut world, STAGING, &[("r.yaml", file)]);
    start(&mut world, "shop-staging-r", 1);
    let jobs = run(&mut world, stdout);
    for job in &jobs {
        assert_eq!(job.project.as_deref(), Some(STAGING), "{file}");
        assert_eq!(job.base_images.is_some(), *job.job_type == *BUILD, "{file}");
    }
    [at_push, jobs.iter().find_map(refusal)]
}

fn with_step(step: &str, name: &str) -> String {
    let step =
        step.replace("IMAGE", &format!("images.capstan/NAME-web@sha256:{:064}", 0)).replace("NAME", name);
    format!("workspace: true\nsteps: {{first: {{run: x, image: i}}, a: {step}}}")
}

/// A file in Spin Cycle's format, whose job is in a second sequence.
fn with_job(job: &str, name: &str) -> String {
    let args = format!("{{static: [{{name: name, default: {name}}}, {{name: image, default: i}}]}}");
    format!(
        "sequences:\n  r: {{request: true, nodes: {{call: {{category: sequence, type: s}}}}}}\n  \
         s: {{args: {args}, nodes: {{a: {{category: job, {}}}}}}}",
        job.replace("NAME", name)
    )
}

fn names_shop(refusal: Option<String>) -> bool {
    refusal.is_some_and(|reason| reason.contains("belongs to project shop:"))
}

#[test]
fn no_step_uses_the_objects_of_another_project() {
    for step in COMPUTED.into_iter().chain(LITERAL) {
        assert_eq!(refusals(&with_step(step, STAGING), ""), [None, None], "{step}");
        assert_eq!(refusals(&with_step(step, "shop"), "").map(names_shop), [true, true], "{step}");
    }
    for step in COMPUTED {
        let file = with_step(step, "${{ steps.first.stdout }}");
        assert_eq!(refusals(&file, STAGING), [None, None], "{step}");
        assert_eq!(refusals(&file, "shop").map(names_shop), [false, true], "{step}");
        assert_eq!(refusals(&with_step(step, "${{ request.project }}"), ""), [None, None], "{step}");
    }
}

#[test]
fn no_job_uses_the_objects_of_another_project() {
    for (job, is_literal) in [
        ("type: container, args: [{expected: image}, {expected: network, given: name}]", false),
        ("type: container, args: [{expected: image}], secrets: {K: NAME/db}", true),
        ("type: lrp/delete, args: [{expected: processGuid, given: name}]", false),
    ] {
        assert_eq!(refusals(&with_job(job, STAGING), ""), [None, None], "{job}");
        assert_eq!(refusals(&with_job(job, "shop"), "").map(names_shop), [is_literal, true], "{job}");
    }
}

#[test]
fn the_host_needs_a_permission_also_in_a_child_and_a_retry() {
    let steps = ["x", "[x]", "{uses: plugin}", "{run: x, image: i, volumes: [{host: /srv, path: /d}]}"];
    for file in steps.map(|step| with_step(step, "")).into_iter().chain([with_job("type: plugin", "shop")]) {
        let mut world = world();
        let files = [("p.yaml", "steps: {c: {request: r}}"), ("r.yaml", &*file)];
        assert!(push(&mut world, "shop", &files).unwrap().contains("--allow-host"), "{file}");
        start(&mut world, "shop-p", 1);
        assert!(run(&mut world, "").iter().find_map(refusal).unwrap().contains("--allow-host"), "{file}");
        for (number, is_allowed) in [(2, false), (3, true)] {
            let (add_hosts, remove_hosts) = Default::default();
            change(
                &mut world,
                "shop",
                ProjectAction::Update {
                    allow_volume_removal: None,
                    allow_host: Some(is_allowed),
                    add_hosts,
                    remove_hosts,
                    sources: None,
                    network: None,
                },
            );
            let finished = archive::finished_for_retry(&world.rows(), request(number - 1)).unwrap().unwrap();
            world.apply(finished.retry().unwrap().into_command(request(number), "".into())).unwrap();
            assert_eq!(run(&mut world, "").iter().find_map(refusal).is_none(), is_allowed, "{file}");
        }
    }
}

#[test]
fn the_same_files_share_no_secret_lock_cache_or_event() {
    let work = "limit: 1\nsteps: {a: {run: x, image: i, lock: db, secrets: {K: db}, cache: {c: c}}}";
    let watch = "triggers: {all: {after: 'request/*'}, one: {after: request/r}}\nsteps: {a: {sleep: 1s}, b: {approve: ok}}";
    let mut world = world();
    for (number, project) in (1..).zip(["shop", STAGING]) {
        assert_eq!(push(&mut world, project, &[("r.yaml", work), ("w.yaml", watch)]), None);
        start(&mut world, &format!("{project}-r"), number);
    }
    world.prepare_tries();
    let steps = world.running().map(|it| match AssignedJob::of(world.state(), &it).input {
        JobInput::Step(run) => run.step,
        other => panic!("{other:?}"),
    });
    let steps: Vec<_> = steps.collect();
    let secrets: Vec<_> = steps.iter().map(|step| step.environment.secrets.env["K"].as_str()).collect();
    assert_eq!(secrets, ["shop/db", "shop-staging/db"]);
    assert_ne!(steps[0].caches, steps[1].caches);
    run(&mut world, "");
    let fired = world
        .state()
        .triggers
        .pending()
        .map(|(_, it)| format!("{} {}", it.event["name"].to_plain(), it.trigger));
    assert_eq!(
        fired.collect::<Vec<_>>(),
        [
            "shop-r shop-w/one",
            "shop-r shop-w/all",
            "shop-staging-r shop-staging-w/one",
            "shop-staging-r shop-staging-w/all"
        ]
    );
}

#[test]
fn a_push_names_no_type_lock_or_event_of_others() {
    for (head, reason) in [
        ("name: staging-r", "request type shop-staging-r"),
        ("finally: {z: {run: x, image: i, lock: shop-staging}}", "lock shop-staging"),
        ("triggers: {t: {webhook: shop-staging/hook}}", "secret shop-staging/hook"),
        ("triggers: {t: {after: lrp/shop-staging-web}}", "LRP shop-staging-web"),
        ("triggers: {t: {after: 'node/*'}}", "events of nodes"),
    ] {
        let refusal =
            push(&mut world(), "shop", &[("r.yaml", &format!("{head}\nsteps: {{a: {{sleep: 1s}}}}"))]);
        assert!(refusal.unwrap().contains(reason), "{head}");
    }
}

#[test]
fn a_push_replaces_only_its_own_files() {
    let mut world = world();
    let pushes = [None, Some("shop"), Some(STAGING)].map(|project| push_of(&world, project, &[("a", "1")]));
    let send = |world: &mut World, push: PushSpecs| world.apply(Command::PushSpecs(Arc::new(push)));
    for (number, push) in pushes.into_iter().enumerate() {
        if number > 0 {
            assert!(matches!(send(&mut world, push.clone()), Err(Rejection::BuiltFromOtherSpecs { .. })));
        }
        let push = PushSpecs { checked: Some(world.state().specs.newest()), ..push };
        send(&mut world, push.clone()).unwrap();
        assert!(matches!(send(&mut world, push), Err(Rejection::OtherSpecs { .. })));
    }
    let unscoped = push_of(&world, None, &[("b", "2")]);
    let to = world.state().specs.versions().next().unwrap().id;
    world
        .apply(Command::RevertSpecs(RevertSpecs { to, expected: unscoped.expected, by: "".into() }))
        .unwrap_err();
    send(&mut world, unscoped).unwrap();
    let paths: Vec<_> = world.state().specs.current().unwrap().files.iter().map(|file| &*file.path).collect();
    assert_eq!(paths, ["//shop-staging/a", "//shop/a", "b"]);
    ProjectChange { name: "shop".into(), action: ProjectAction::Remove }.of(world.state()).unwrap_err();
}

#[test]
fn a_narrowed_caller_pushes_starts_and_stops_only_in_its_project() {
    let mut world = world();
    push(&mut world, "shop", &[("r.yaml", "steps: {a: {run: x, image: i}}")]);
    start(&mut world, "shop-r", 1);
    let state = world.state();
    let callers = ["shop", STAGING].map(|project| {
        state
            .auth
            .caller(&Author { project: Some(project.into()), ..Author::anonymous() }, world.now())
            .unwrap()
    });
    for (command, is_of_shop) in [
        (Command::PushSpecs(Arc::new(push_of(&world, Some("shop"), &[]))), true),
        (Command::PushSpecs(Arc::new(push_of(&world, None, &[]))), false),
        (world.build("shop-r", &JsonMap::new()).unwrap().into_command(request(2), "".into()), true),
        (Command::StopRequest(StopRequest { request: request(1), force: false }), true),
    ] {
        let operation = Operation::of(&command).unwrap();
        let may = |caller: &Caller| authorise_command(state, caller, operation, None, &command).is_ok();
        assert_eq!(callers.each_ref().map(may), [is_of_shop, false], "{command:?}");
    }
}

#[test]
fn the_project_in_an_expression_needs_version_5() {
    let file = "{env: {P: '${{ request.project }}'}, steps: {a: x}}";
    let specs = capstan_formats::spec::load([("r.yaml", file)]).unwrap();
    for version in [versions::V4, versions::V5] {
        let mut world = World::new();
        world.raise(version);
        assert_eq!(
            specs.sequence("r").unwrap().check_version(world.state()).is_ok(),
            version == versions::V5
        );
    }
}

#[test]
fn a_busy_project_leaves_another_its_previous_version() {
    let mut world = world();
    for number in 0..VERSIONS_KEPT + 5 {
        let project = if number < 2 { "shop" } else { STAGING };
        let push = push_of(&world, Some(project), &[("a", number.to_string().as_str())]);
        world.apply(Command::PushSpecs(Arc::new(push))).unwrap();
    }
    let kept: Vec<_> = world.state().specs.versions().map(|version| version.number.0).collect();
    assert_eq!((kept[0], kept.len()), (1, VERSIONS_KEPT));
}
