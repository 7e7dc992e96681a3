//! Plays a scenario against the state machine, from one event to the next.

use std::{collections::BTreeMap, time::Duration};

use capstan_invariants::steps::{
    file::{File, MACHINES},
    scenario::{Behaviour, NEVER, Outcome, Scenario, StartedTry},
};
use capstan_model::{
    blobs::BlobId,
    cluster::{labels::SetLabels, workers::WorkersCommand},
    ids::{JobId, NodeId, RequestId, TryNo},
    machine::command::Command,
    machine::versions::V6,
    requests::{
        archive,
        build::preview,
        command::{DecideApproval, PauseRequest, ResumeRequest, StopRequest, TryEnd, TryId},
        json::{JsonMap, JsonText},
        steps::{BUILD, CONTAINER, Process, REQUEST_ID, StepTry, StepWork},
        view::RunningTry,
    },
    time::Timestamp,
};
use capstan_types::cluster::PlannedJob;
use serde_json::json;

use crate::{
    log_invariants,
    steps_world::{World, request},
};

pub(super) struct Cluster {
    world: World,
    request_type: String,
    /// Of the current request: its start, its tries, and when they were asked to stop.
    started_at: Timestamp,
    tries: BTreeMap<(JobId, TryNo), StartedTry>,
    signals: BTreeMap<(JobId, TryNo), Duration>,
}

enum Due {
    End(TryId, TryEnd, Behaviour),
    Decision(DecideApproval),
    User,
    Timer,
}

impl Cluster {
    pub(super) fn new(file: &File, version: u32, is_checked: bool) -> Self {
        let mut world = World::new();
        world.raise(version);
        world.is_unchecked = !is_checked;
        for (node, name) in (2..).zip(MACHINES) {
            world.join_with(node, 999, &[BUILD, CONTAINER]);
            world.announce(node, 1 << 20, None);
            let node = NodeId(node);
            let name = Some(name.into());
            let set = SetLabels { node, name, is_reserved: None, values: BTreeMap::new() };
            world.apply(Command::Workers(WorkersCommand::SetLabels(Box::new(set)))).unwrap();
        }
        let texts = if version < V6 { file.texts() } else { file.texts_of_v6() };
        world.push(&texts).unwrap_or_else(|findings| panic!("{findings:?} in {texts:?}"));
        let (tries, signals) = Default::default();
        Self { started_at: world.now(), world, request_type: file.name.clone(), tries, signals }
    }

    pub(super) fn check_log(&self) {
        if !self.world.is_unchecked {
            log_invariants::check(&self.world.log);
        }
    }

    /// Runs the request in round 1, and retries the previous one in later rounds.
    pub(super) fn run(&mut self, round: u8, scenario: &Scenario) -> Outcome {
        let id = request(round);
        let mut preview = rows(&self.start(round));
        let mut commands = commands_of_user(id, scenario);
        loop {
            self.world.prepare_tries();
            let mut due = self.ends(scenario);
            due.extend(self.decisions(scenario));
            due.extend(self.next_timer().map(|at| (at.since(self.started_at), Due::Timer)));
            due.extend(commands.keys().next().map(|at| (*at, Due::User)));
            let is_live = self.world.state().requests.get(&id).is_some();
            let Some((at, due)) = due.into_iter().min_by_key(|(at, _)| *at).filter(|_| is_live) else {
                break;
            };
            self.world.advance(at.saturating_sub(self.now()));
            match due {
                Due::End(id, end, behaviour) => {
                    let outputs = [("v".into(), JsonText::from(&json!(behaviour.output)))].into();
                    self.world
                        .end_with(
                            id,
                            end,
                            &outputs,
                            BlobId { request: id.request, sha256: [0; 32], bytes: behaviour.artifact() },
                        )
                        .unwrap();
                }
                Due::Decision(decision) => drop(self.world.apply(Command::DecideApproval(decision)).unwrap()),
                // A request that is being stopped refuses a pause.
                Due::User => drop(self.world.apply(commands.remove(&at).unwrap())),
                Due::Timer => {}
            }
        }
        let ended = archive::request(self.world.state(), &self.world.rows(), id).unwrap().unwrap();
        let mut tries: Vec<_> = std::mem::take(&mut self.tries).into_values().collect();
        tries.sort();
        preview.sort();
        let listed = archive::artifacts(self.world.state(), &self.world.rows(), id).unwrap().unwrap();
        let mut artifacts: Vec<_> =
            listed.iter().filter(|it| !it.is_superseded).map(|it| it.blob.bytes).collect();
        artifacts.sort_unstable();
        Outcome { preview, tries, artifacts, state: ended.summary.state.name(), ended_at: self.now() }
    }

    /// Returns the preview.
    fn start(&mut self, round: u8) -> Vec<PlannedJob> {
        let world = &mut self.world;
        let id = request(round);
        self.started_at = world.now();
        self.signals = BTreeMap::new();
        let (jobs, command) = if round == 1 {
            let built = world.build(&self.request_type, &JsonMap::new()).unwrap();
            (preview::of_built(&built), built.into_command(id, "".into()))
        } else {
            let finished = archive::finished_for_retry(&world.rows(), request(round - 1)).unwrap().unwrap();
            let retry = finished.retry().unwrap();
            let jobs = preview::of_retry(&world.rows(), &world.specs, &finished, &retry).unwrap();
            (jobs, retry.into_command(id, "".into()))
        };
        world.apply(command).unwrap();
        jobs
    }

    fn now(&self) -> Duration {
        self.world.now().since(self.started_at)
    }

    fn next_timer(&self) -> Option<Timestamp> {
        let state = self.world.state();
        let waits = state.records().flat_map(|node| state.requests.retries_under(node.incarnation));
        waits.map(|wait| wait.until).chain(state.requests.next_deadline()).min()
    }

    /// Records new tries and signals, and returns the coming ends.
    fn ends(&mut self, scenario: &Scenario) -> Vec<(Duration, Due)> {
        let now = self.now();
        let end = |running: RunningTry<'_>| {
            let key = (running.id.job, running.id.try_no);
            let started = self.tries.entry(key).or_insert_with(|| observe(&self.world, &running, now));
            let behaviour = scenario.behaviour(started);
            let (at, end) = if running.stop_requested {
                let end = if behaviour.finishes_anyway { TryEnd::Complete } else { TryEnd::Stopped };
                (*self.signals.entry(key).or_insert(now) + behaviour.lingers, end)
            } else {
                (
                    started.at + behaviour.takes,
                    if behaviour.fails { TryEnd::Failed } else { TryEnd::Complete },
                )
            };
            (at, Due::End(running.id, end, behaviour))
        };
        self.world.running().map(end).collect()
    }

    /// Records new approvals, and returns the coming decisions.
    fn decisions(&mut self, scenario: &Scenario) -> Vec<(Duration, Due)> {
        let at = self.now();
        let mut due = Vec::new();
        for (_, live, awaited) in self.world.state().requests.awaiting_after(None) {
            let job = awaited.spec.id;
            let try_no = awaited.try_no;
            let step = awaited.spec.name.to_string();
            let started =
                StartedTry { at, step, values: in_args(&awaited.spec.args), environment: BTreeMap::new() };
            let started = self.tries.entry((job, try_no)).or_insert(started);
            let behaviour = scenario.behaviour(started);
            let by = "".into();
            let comment = "".into();
            let decision =
                DecideApproval { request: live.id(), job, try_no, approved: !behaviour.fails, by, comment };
            due.push((started.at + behaviour.takes, Due::Decision(decision)));
        }
        due
    }
}

fn commands_of_user(request: RequestId, scenario: &Scenario) -> BTreeMap<Duration, Command> {
    let all = [
        (scenario.pause.start, Command::PauseRequest(PauseRequest { request, by: "".into() })),
        (scenario.pause.end, Command::ResumeRequest(ResumeRequest { request, by: "".into() })),
        (scenario.stop, Command::StopRequest(StopRequest { request, force: false })),
        (scenario.forced_stop, Command::StopRequest(StopRequest { request, force: true })),
    ];
    all.into_iter().filter(|(at, _)| *at < NEVER).collect()
}

fn observe(world: &World, running: &RunningTry<'_>, at: Duration) -> StartedTry {
    let (values, environment) = match world.work(running).unwrap().unwrap() {
        StepWork::Run(words, process) => (in_text(&words[1]), environment(world, running, process)),
        StepWork::Job(args, _) => (in_args(&args), BTreeMap::new()),
        StepWork::Child(_) | StepWork::Request { .. } => unreachable!("the world has started all children"),
    };
    StartedTry { at, step: running.spec.name.to_string(), values, environment }
}

fn environment(world: &World, running: &RunningTry<'_>, process: Process) -> BTreeMap<String, String> {
    let Process { mut env, dir, workspace, image, services, .. } = process;
    let id = env.remove(REQUEST_ID).unwrap_or_else(|| running.id.request.to_string());
    assert_eq!(id, running.live.root().to_string(), "a step sees the id of a child request");
    let selector = StepTry::of(world.state(), running.live, running.place).unwrap().environment.selector;
    let name = |image: String| MACHINES.into_iter().find(|name| image.contains(name)).map(str::to_owned);
    let run = StepTry::of(world.state(), running.live, running.place).unwrap().into_run();
    if world.state().allows(V6) {
        assert_eq!(run.step.environment.umask, Some(0o002));
        assert!(services.iter().all(|service| service.localhost_ports == [(2, 1)].into()));
        assert!(run.caches().unwrap().keys().all(|name| name.ends_with(r#","c-2"]"#)), "{:?}", run.caches());
    }
    let step = run.step;
    let resources = step.resources.unwrap_or_default();
    let limit = |limit: u32| (limit > 0).then(|| limit.to_string());
    let options = [
        ("cache", step.caches.values().next().map(|path| format!("{{c: {path}}}"))),
        ("memory_mb", limit(resources.memory_mb)),
        ("cpu_millis", limit(resources.cpu_millis)),
        ("volumes", resources.volumes.first().map(|mount| mount.path.to_string())),
        ("dir", dir),
        ("workspace", workspace.map(|_| String::new())),
        ("image", image.as_ref().and_then(|of| name(of.image.to_string()))),
        ("services", services.first().and_then(|service| name(service.image.image.to_string()))),
        ("network", image.and_then(|of| of.network)),
        ("where", selector.map(|_| format!("m{}", running.id.incarnation.node))),
    ];
    for (step, blobs) in StepTry::of(world.state(), running.live, running.place).unwrap().into_run().inputs()
    {
        env.insert(
            format!("input {step}"),
            format!("{:?}", Vec::from_iter(blobs.iter().map(|blob| blob.bytes))),
        );
    }
    env.extend(options.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))));
    env
}

fn in_args(args: &JsonMap) -> String {
    args.values().map(|value| in_text(value.as_str())).collect()
}

/// Without backslashes, whose number depends on the levels of JSON around the values.
fn in_text(text: &str) -> String {
    text.split(['<', '>']).nth(1).unwrap_or_default().replace('\\', "")
}

/// The innermost jobs, which the CLI shows.
fn rows(jobs: &[PlannedJob]) -> Vec<(String, bool)> {
    let of_job = |job: &PlannedJob| {
        if job.steps.is_empty() { vec![(job.name.clone(), job.kept)] } else { rows(&job.steps) }
    };
    jobs.iter().filter(|job| !job.added).flat_map(of_job).collect()
}
