//! Assignments of workers under random logs, and the commands that their reports become.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        labels::SetLabels,
        members::{InvitationId, KeyHash, Raise},
        settings::PlainHttp,
        workers::{AdmitWorker, InviteWorkers, WorkerTerms, WorkersCommand},
    },
    ids::{ClusterId, Incarnation, NodeId},
    machine::{
        command::{Act, Command, Entry},
        encoding,
        rejection::Rejection,
        reply::Reply,
        rows::Table,
        state::State,
        versions,
    },
    placement::{
        assignment::{
            Address, AssignedInstance, Assignment, DesiredState, Difference, ForeignReport, HostReport,
            changed, changed_networks,
        },
        auction::{self, Auction, parts, work::work},
    },
    processes::{
        lrp::{
            action::EnvVar,
            actual::{ActualKey, ActualRecord, NetInfo, TunnelPort},
            addresses::Attach,
            bindings::Bindings,
            cell::{Capacity, RootfsProviders},
            command::{Apply, LrpCommand},
            definition::{Definition, Update},
            guid::Guid,
            network::PEERS_MAX,
            rollout::Rules,
            sandbox::{Network, Sandbox},
        },
        task::{
            TaskResult,
            command::{DesireTask, TaskCommand},
            definition::TaskDefinition,
        },
        volumes::VolumeCommand,
    },
    requests::{
        command::{StopRequest, TryEnd, TryId, TryReport},
        json::JsonText,
        output::{Output, STREAM_BYTES_MAX},
        steps,
        triggers::{IncidentReason, TriggerCommand},
    },
    time::Timestamp,
};
use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use crate::{
    common::joined,
    golden_common::{compare, hex},
    steps_world::{self, request},
    workflow_common::report,
};

/// Each value has the marker of the only step that may get it. `mark-run;` is for all steps with a process.
const PIPELINE: &str = "
args:
  token: {default: mark-run;}
steps:
  first: echo mark-first;
  second:
    run: [echo, '${{ steps.first.for_second }}', '${{ request.url }}']
    secrets: {KEY: of/second}
  third:
    http: {url: 'http://example/${{ steps.first.for_third }}'}
  shared:
    workspace: true
    steps:
      fourth: echo mark-fourth;
      fifth: echo mark-fifth;
";
const WORKERS: usize = 3;
/// It knows only version 4.
const OLD_WORKER: usize = 2;

/// A worker receives assignments inside an enum.
#[derive(Debug, Serialize, Deserialize)]
enum Sent {
    Whole(Box<Assignment>),
    Changes(Box<Difference>),
}

/// Two servers that are not cells, and some workers.
struct World {
    steps: steps_world::World,
    workers: Vec<Incarnation>,
    drawn: u128,
    requests: u8,
}

impl World {
    fn new() -> Self {
        let mut steps = steps_world::World::new();
        steps.is_unchecked = true;
        steps.join(2, 0);
        if !steps.state().allows(versions::V4) {
            steps.apply(Command::FoundCluster { cluster: ClusterId(1) }).unwrap();
            let keys = [1, 2].map(|node: u8| (NodeId(node.into()), KeyHash([node; 32]))).to_vec();
            let raise = Raise { to: versions::V4, keys, authority: None, plain_http: PlainHttp::Loopback };
            let entry = Entry::V2 { time: steps.now(), act: Act::Raise(Box::new(raise)) };
            let index = steps.state().index() + 1;
            let applied = capstan_model::machine::apply::apply(&mut steps.replica.state, index, &entry);
            steps.replica.write(&applied.rows);
        }
        steps.push(&[("pipeline.yaml".to_owned(), PIPELINE.to_owned())].into()).unwrap();
        let id = InvitationId([1; 8]);
        let hash = SecretHash([7; 32]);
        let invite = InviteWorkers { id, hash, lifetime_secs: 600, uses: 9, terms: WorkerTerms::default() };
        steps.apply(Command::Workers(WorkersCommand::Invite(Box::new(invite)))).unwrap();
        for key in (100..).take(WORKERS).map(|byte| KeyHash([byte; 32])) {
            let admit = AdmitWorker { invitation: id, hash, key, name: "w".into(), newest: 4 };
            steps.apply(Command::Workers(WorkersCommand::Admit(Box::new(admit)))).unwrap();
        }
        let workers = steps.state().workers.iter().map(|(node, _)| Incarnation { node, boot: 0, nonce: 0 });
        let mut world = Self { workers: workers.collect(), steps, drawn: 0, requests: 0 };
        for worker in 0..WORKERS {
            world.restart(worker);
        }
        world
    }

    fn state(&self) -> &State {
        self.steps.state()
    }

    fn assignment(&self, worker: usize) -> Assignment {
        Assignment::of(self.state(), self.workers[worker])
    }

    fn draw(&mut self) -> u128 {
        self.drawn += 1;
        self.drawn.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
    }

    fn command(&mut self, worker: usize, report: HostReport) -> Result<Command, ForeignReport> {
        let draw = self.draw();
        report.into_command(self.state(), self.workers[worker], draw)
    }

    fn report(&mut self, worker: usize, report: HostReport) -> Reply {
        let command = self.command(worker, report).unwrap();
        self.steps.apply(command)
    }

    /// The next incarnation keeps all instances.
    fn restart(&mut self, worker: usize) {
        let kept = self.assignment(worker).instances.keys().copied().collect();
        let Incarnation { node, boot, .. } = self.workers[worker];
        let mut joined = joined(node.0, boot + 1);
        joined.job_types = ["http-request", steps::RUN].map(Arc::from).to_vec();
        self.workers[worker] = joined.incarnation;
        let joined = WorkersCommand::Joined {
            joined: Box::new(joined),
            newest: if worker == OLD_WORKER { 4 } else { versions::V5 },
        };
        self.steps.apply(Command::Workers(joined)).unwrap();
        let announce = HostReport::Announce {
            zone: "z".into(),
            capacity: Capacity { memory_mb: 1, disk_mb: 1, containers: 200 },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Default::default(),
            kept,
            network: None,
        };
        self.report(worker, announce).unwrap();
    }

    /// Variables with a new marker.
    fn marked(&mut self) -> Vec<EnvVar> {
        self.drawn += 1;
        vec![EnvVar { name: "M".into(), value: format!("mark-{};", self.drawn).into() }]
    }

    /// An LRP with an odd number is in no network.
    fn apply_lrp(&mut self, lrp: u8, instances: u32, stop_within_ms: u64, is_new_version: bool) -> Reply {
        let known = self.state().lrps.desired(guid(lrp).as_str()).filter(|_| !is_new_version);
        let definition = known.map(|known| known.definition.clone()).unwrap_or_else(|| {
            let rootfs = "preloaded:host".into();
            let env = self.marked();
            let sandbox = sandbox(lrp);
            Arc::new(Definition { rootfs, env, sandbox, ..Definition::default() })
        });
        let apply = Apply {
            guid: guid(lrp),
            definition,
            health: None,
            changeable: Update { instances: Some(instances), ..Update::default() },
            rules: Rules { stop_within_ms, healthy_for_ms: 0, ..Rules::default() },
            if_version: None,
            by: "".into(),
            draw: self.draw(),
            label: "".into(),
            request: None,
        };
        self.steps.apply(Command::Lrp(LrpCommand::Apply(Arc::new(apply))))
    }

    fn desire_task(&mut self, task: u8) -> Reply {
        let rootfs = "preloaded:host".into();
        let env = self.marked();
        let sandbox = sandbox(task);
        let definition = Arc::new(TaskDefinition { rootfs, env, sandbox, ..TaskDefinition::default() });
        let desire = DesireTask { guid: guid(task), definition };
        self.steps.apply(Command::Task(TaskCommand::Desire(Arc::new(desire))))
    }

    fn start_request(&mut self) {
        self.requests += 1;
        let built = self.steps.build("pipeline", &BTreeMap::new()).unwrap();
        let create = built.with_policy(request(self.requests), "".into());
        self.steps.apply(Command::CreateWithTerms(create)).unwrap();
    }

    /// The work of the leader and of the owners.
    fn place(&mut self) {
        self.steps.wait(1);
        let draw = self.draw();
        let due = [Command::Lrp(LrpCommand::Converge { draw }), Command::Task(TaskCommand::Converge)];
        for command in due.into_iter().chain([Command::TakeOver]) {
            _ = self.steps.apply(command);
        }
        self.steps.prepare_tries();
        let work = work(self.state(), Timestamp(u64::MAX), 256);
        let outcomes = auction::plan(&mut Auction::about(self.state(), &work), work);
        let mut commands = auction::commands(outcomes, || self.draw());
        commands.push(Command::PlaceParts(parts::plan(self.state(), &|_| false)));
        for command in commands {
            _ = self.steps.apply(command);
        }
    }

    /// The reports of a worker that does all its work at once.
    fn reports(&self, worker: usize) -> Vec<HostReport> {
        let assignment = self.assignment(worker);
        let instances =
            assignment.instances.iter().filter_map(|(&instance_guid, given)| match given.desired {
                DesiredState::Run if given.address == Address::Missing => {
                    Some(attach(given.key.clone(), instance_guid, 64))
                }
                DesiredState::Run => Some(running(given.key.clone(), instance_guid)),
                DesiredState::Keep => None,
                DesiredState::End => Some(HostReport::Stopped { key: given.key.clone(), instance_guid }),
            });
        let tasks = assignment.tasks.values().map(|task| HostReport::TaskEnded {
            guid: task.guid.clone(),
            created_at: task.created_at,
            outcome: TaskResult::default(),
        });
        let tries = assignment.tries.values().map(|given| {
            let mut report = report(TryEnd::Complete, self.steps.now());
            let output =
                |step| (format!("first.for_{step}").into(), JsonText::string(&format!("mark-{step};")));
            report.job_data.extend(["second", "third"].map(output));
            try_ended(given.id, report)
        });
        let removed = assignment.volumes.iter().filter(|(_, volume)| volume.is_removing);
        let removed =
            removed.map(|(name, it)| HostReport::VolumeRemoved { name: name.clone(), revision: it.revision });
        instances.chain(tasks).chain(tries).chain(removed).collect()
    }

    /// Most operations may be refused. Numbers choose among workers, LRPs and so on.
    fn run(&mut self, (op, a, b): (u8, u8, u8)) {
        let worker = usize::from(a);
        let term = self.state().term();
        let incarnation = self.workers[worker];
        let node = incarnation.node;
        let name = format!("v{b}").parse().unwrap();
        let command = match op {
            0 => return self.restart(worker),
            1 => {
                return drop(
                    self.report(worker, if b == 0 { HostReport::Leaving } else { HostReport::Away }),
                );
            }
            2 if b == 0 => Command::NodeLost { incarnation, term },
            2 if b == 1 => Command::Lrp(LrpCommand::CellSilent { incarnation, term }),
            2 => Command::Lrp(LrpCommand::CellHeard { incarnation }),
            3 if b == 0 => Command::DrainNode { node, hold_alerts_secs: None },
            3 => Command::UndrainNode { node },
            // The first available server is in `request.url`.
            4 if b == 0 => Command::UndrainNode { node: NodeId(1) },
            4 => Command::DrainNode { node: NodeId(1), hold_alerts_secs: None },
            5 => {
                let name = Some(format!("n{b}").into());
                let set = SetLabels { node, name, is_reserved: None, values: Default::default() };
                Command::Workers(WorkersCommand::SetLabels(Box::new(set)))
            }
            6 | 7 => return drop(self.apply_lrp(a, u32::from(b) + 1, 1_000, op == 6)),
            8 => return drop(self.apply_lrp(a, 2, u64::from(b), false)),
            9 => Command::Lrp(LrpCommand::Remove { guid: guid(a), if_tag: None }),
            10 => {
                Command::Lrp(LrpCommand::Kill { key: ActualKey::new(&guid(a), b.into()), draw: self.draw() })
            }
            11 => return drop(self.desire_task(a)),
            12 if b == 0 => Command::Task(TaskCommand::Cancel { guid: guid(a) }),
            12 => Command::Task(TaskCommand::Delete { guid: guid(a) }),
            13 => Command::Volume(VolumeCommand::Create { name, node }),
            14 if a == 0 => Command::Volume(VolumeCommand::Remove { name }),
            14 => Command::Volume(VolumeCommand::Move { name, to: node }),
            15 | 16 => return self.start_request(),
            17 => Command::StopRequest(StopRequest { request: request(a + 1), force: false }),
            18 if !self.state().allows(versions::V5) => return self.steps.raise(versions::V5),
            18..=25 => return self.place(),
            _ => {
                return self.reports(worker).into_iter().for_each(|report| drop(self.report(worker, report)));
            }
        };
        drop(self.steps.apply(command));
    }

    /// The markers that a worker may see, according to State.
    fn own_markers(&self, me: Incarnation) -> BTreeSet<String> {
        let state = self.state();
        let records = state.lrps.on_cell(me).filter(|record| record.actual.stopping().is_none());
        let programs =
            records.filter_map(|record| state.lrps.program(&record.key.guid, record.actual.version));
        let instances = programs.map(|program| program.definition.env[0].value.to_string());
        let tasks = state.tasks.on_cell(me).map(|task| task.definition.env[0].value.to_string());
        let steps = state.running_under(me).flat_map(|running| {
            let run = (*running.spec.job_type == *steps::RUN).then(|| "mark-run;".to_owned());
            run.into_iter().chain([format!("mark-{};", running.spec.name)])
        });
        instances.chain(tasks).chain(steps).collect()
    }
}

fn guid(number: u8) -> Guid {
    format!("g{number}").parse().unwrap()
}

fn sandbox(number: u8) -> Sandbox {
    let network = number.is_multiple_of(2).then(|| Network { name: "net".into(), names: vec!["all".into()] });
    Sandbox { network, ..Sandbox::default() }
}

/// The port of its tunnel port is its index.
fn running(key: ActualKey, instance_guid: u128) -> HostReport {
    let tunnel_port = Some(TunnelPort {
        port: key.index.try_into().unwrap(),
        token: instance_guid.to_be_bytes(),
        secret: None,
    });
    let net = Arc::new(NetInfo { address: "10.0.0.1".into(), tunnel_port, ..NetInfo::default() });
    HostReport::Running { key, instance_guid, net }
}

/// With a pool of that many addresses from 10.1.0.1.
fn attach(key: ActualKey, instance_guid: u128, addresses: u32) -> HostReport {
    let tunnel_port = TunnelPort { port: 1, token: instance_guid.to_be_bytes(), secret: None };
    let pool = 0x0a01_0001..0x0a01_0001 + addresses;
    HostReport::Attach {
        key,
        instance_guid,
        attach: Box::new(Attach { cell: "10.0.0.1".into(), tunnel_port, pool }),
    }
}

fn try_ended(TryId { request, job, try_no, epoch, .. }: TryId, report: TryReport) -> HostReport {
    HostReport::TryEnded { request, job, try_no, epoch, report: Box::new(report) }
}

fn markers(bytes: &[u8]) -> BTreeSet<String> {
    let text = String::from_utf8_lossy(bytes);
    text.split("mark-").skip(1).map(|rest| format!("mark-{};", rest.split(';').next().unwrap())).collect()
}

/// A worker that follows its assignment through encoded differences.
struct Follower {
    /// The gateway's copy.
    sent: Assignment,
    received: Assignment,
}

impl Follower {
    /// Checks the step from `before` to the present state.
    fn follow(&mut self, me: Incarnation, before: &State, world: &World) {
        let after = world.state();
        let expected = Assignment::of(world.state(), me);
        let refreshed = self.sent.refreshed(after, me);
        assert_eq!(refreshed, expected);
        let difference = self.sent.difference(&refreshed);
        assert_eq!(difference.is_empty(), self.sent.hash() == expected.hash());
        let is_in_network = |name: &Arc<str>| self.sent.networks.contains_key(name);
        let is_named = changed(before, after).contains(&me.node)
            || changed_networks(before, after).iter().any(is_in_network);
        assert!(is_named || difference.is_empty(), "{me} is not named for {difference:?}");

        let bytes = encoding::encode(&Sent::Changes(Box::new(difference)));
        let Ok(Sent::Changes(difference)) = encoding::decode(&bytes) else { panic!("it cannot be decoded") };
        self.received.apply(*difference);
        assert_eq!(self.received, expected);
        assert_eq!(self.received.hash(), expected.hash());
        assert_eq!(markers(&encoding::encode(&Sent::Whole(Box::new(expected)))), world.own_markers(me));
        self.sent = refreshed;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// Ended incarnations are followed too, because a gateway may still serve them.
    #[test]
    fn a_worker_that_applies_differences_has_all_its_work_and_no_other(
        ops in prop::collection::vec((0..36_u8, 0..3_u8, 0..3_u8), 20..120),
    ) {
        let mut world = World::new();
        let mut followers = BTreeMap::new();
        for op in ops {
            let before = world.state().clone();
            world.run(op);
            for me in &world.workers {
                let first = || Assignment::of(&before, *me);
                followers.entry(*me).or_insert_with(|| Follower { sent: first(), received: first() });
            }
            followers.iter_mut().for_each(|(me, follower)| follower.follow(*me, &before, &world));
        }
    }
}

#[test]
fn a_change_names_only_the_worker_that_it_concerns() {
    let mut world = World::new();
    world.apply_lrp(1, 30, 1_000, true).unwrap();
    world.place();
    let before = world.state().clone();
    let report = world.reports(1).remove(0);
    world.report(1, report).unwrap();
    world.apply_lrp(1, 31, 1_000, false).unwrap();
    assert_eq!(changed(&before, world.state()), [world.workers[1].node].into());
    assert_eq!(changed_networks(&before, world.state()), [].into());
}

#[test]
fn a_worker_gets_only_the_networks_of_its_work_and_its_own_window_of_their_peers() {
    let mut world = World::new();
    world.steps.apply(Command::DrainNode { node: world.workers[2].node, hold_alerts_secs: None }).unwrap();
    world.apply_lrp(0, 150, 1_000, true).unwrap();
    world.apply_lrp(2, 60, 1_000, true).unwrap();
    world.place();
    for worker in 0..WORKERS {
        world.reports(worker).into_iter().for_each(|report| _ = world.report(worker, report).unwrap());
    }
    let peers = |worker, name: &str| world.assignment(worker).networks["net"][name].clone();
    assert_eq!(["g0", "g2", "all"].map(|name| peers(0, name).len()), [PEERS_MAX, 60, PEERS_MAX]);
    let ports =
        |worker| peers(worker, "g0").iter().map(|peer| peer.tunnel_port.port).collect::<BTreeSet<_>>();
    assert_ne!(ports(0), ports(1));
    assert!(world.assignment(2).networks.is_empty());
}

#[test]
fn an_index_gets_a_free_address_again_and_old_workers_learn_of_none() {
    let mut world = World::new();
    world.steps.raise(versions::V5);
    world.apply_lrp(0, 3, 1_000, true).unwrap();
    world.place();
    let given = |world: &World, worker| world.assignment(worker).instances.into_iter().next().unwrap();
    let ask = |world: &mut World, worker, addresses| {
        let (guid, instance) = given(world, worker);
        world
            .report(worker, attach(instance.key.clone(), guid, addresses))
            .map(|_| given(world, worker).1.address)
    };
    assert_eq!(ask(&mut world, 0, 1), Ok(Address::Granted(0x0a01_0001)));
    assert_eq!(ask(&mut world, 0, 200), Ok(Address::Granted(0x0a01_0001)), "a repeat");
    assert!(matches!(ask(&mut world, 1, 1), Err(Rejection::TooMany { .. })));
    let second = ask(&mut world, 1, 200).unwrap();
    assert_eq!(given(&world, OLD_WORKER).1.address, Address::None);
    assert_eq!([0, OLD_WORKER].map(|worker| given(&world, worker).1.tags_output), [true, false]);
    assert_eq!([0, OLD_WORKER].map(|worker| world.assignment(worker).networks["net"]["g0"].len()), [2, 0]);

    let (instance_guid, crashed) = given(&world, 1);
    world
        .report(
            1,
            HostReport::Crashed { key: crashed.key.clone(), instance_guid, reason: "".into(), cause: None },
        )
        .unwrap();
    world.place();
    assert_eq!((given(&world, 1).1.address, ask(&mut world, 1, 200)), (Address::Missing, Ok(second)));
    world.report(1, world.reports(1).remove(0)).unwrap();
    let known = &world.assignment(OLD_WORKER).networks["net"]["g0"];
    assert_eq!(Vec::from_iter(known.iter().map(|peer| &peer.host)), [&None]);
}

#[test]
fn a_worker_may_read_a_secret_only_while_its_try_uses_it() {
    let mut world = World::new();
    world.start_request();
    let secret = "of/second".parse().unwrap();
    let mut seen = Vec::new();
    for _ in 0..10 {
        world.place();
        for worker in 0..WORKERS {
            let assignment = world.assignment(worker);
            let names: Vec<_> = assignment.tries.values().map(|given| given.job.name.to_string()).collect();
            assert_eq!(assignment.has_secret(&secret), names == ["second"]);
            seen.extend(names);
            world.reports(worker).into_iter().for_each(|report| _ = world.report(worker, report).unwrap());
        }
    }
    assert_eq!(seen, ["first", "second", "third", "fourth", "fifth"]);
}

#[test]
fn reports_about_the_work_of_another_worker_are_refused() {
    let mut world = World::new();
    world.apply_lrp(1, 3, 1_000, true).unwrap();
    world.desire_task(1).unwrap();
    world.start_request();
    for command in [
        VolumeCommand::Create { name: "v".parse().unwrap(), node: world.workers[0].node },
        VolumeCommand::Remove { name: "v".parse().unwrap() },
    ] {
        world.steps.apply(Command::Volume(command)).unwrap();
    }
    world.place();
    let reports: Vec<_> =
        (0..WORKERS).flat_map(|of| world.reports(of).into_iter().map(move |it| (of, it))).collect();
    assert_eq!(reports.len(), 6);
    for (worker, report) in reports {
        assert_eq!(
            world.command((worker + 1) % WORKERS, report.clone()),
            Err(ForeignReport::NotOwn),
            "{report:?}"
        );
        world.report(worker, report).unwrap();
    }
}

#[test]
fn oversized_values_do_not_enter_the_log() {
    let mut world = World::new();
    world.start_request();
    world.place();
    let given = |worker| Some((worker, world.assignment(worker).tries.values().next()?.id));
    let (worker, id) = (0..WORKERS).find_map(given).unwrap();
    let huge = "x".repeat(1 << 20);
    let ended = report(TryEnd::Complete, world.steps.now());
    let net = Arc::new(NetInfo { address: huge[..256].into(), ..NetInfo::default() });
    let outcome = TaskResult { result: huge.as_str().into(), ..TaskResult::default() };
    for report in [
        HostReport::Running { key: ActualKey::new(&guid(0), 0), instance_guid: 1, net },
        HostReport::TaskEnded { guid: guid(0), created_at: Timestamp(1), outcome },
        try_ended(id, TryReport { error: huge.as_str().into(), ..ended.clone() }),
    ] {
        assert!(matches!(world.command(worker, report), Err(ForeignReport::TooLarge { .. })));
    }
    let command =
        world.command(worker, try_ended(id, TryReport { stdout: Output::Plain(huge.into()), ..ended }));
    let Ok(Command::FinishTry(finish)) = &command else { panic!("the output is not cut") };
    let kept = finish.report.stdout.kept();
    assert_eq!((kept.text.len(), kept.dropped as usize), (STREAM_BYTES_MAX, (1 << 20) - STREAM_BYTES_MAX));
    world.steps.apply(command.unwrap()).unwrap();
}

#[test]
fn a_worker_cannot_set_the_outputs_of_another_step() {
    let mut world = World::new();
    world.start_request();
    world.place();
    let given = |worker| Some((worker, world.assignment(worker).tries.values().next()?.id));
    let (worker, id) = (0..WORKERS).find_map(given).unwrap();
    let live = world.state().requests.get(&id.request).unwrap();
    let own = live.step(live.chain().place(id.job).unwrap()).unwrap().output_key("image");
    let job_data = [own.clone(), "other.image".into()].map(|key| (key, JsonText::string("x"))).into();
    let ended = TryReport { job_data, ..report(TryEnd::Complete, world.steps.now()) };
    let Ok(Command::FinishTry(finish)) = world.command(worker, try_ended(id, ended)) else {
        panic!("the report is refused")
    };
    assert_eq!(finish.report.job_data.keys().collect::<Vec<_>>(), [&own]);
}

#[test]
fn a_late_report_does_not_end_a_later_task_with_the_same_guid() {
    let mut world = World::new();
    for worker in [1, 2] {
        world
            .steps
            .apply(Command::DrainNode { node: world.workers[worker].node, hold_alerts_secs: None })
            .unwrap();
    }
    world.desire_task(1).unwrap();
    world.place();
    let report = world.reports(0).remove(0);
    let late = world.command(0, report).unwrap();
    world.steps.apply(late.clone()).unwrap();
    world.steps.apply(Command::Task(TaskCommand::Delete { guid: guid(1) })).unwrap();
    world.desire_task(1).unwrap();
    world.place();
    assert_eq!(world.steps.apply(late), Err(Rejection::StaleTask { guid: guid(1) }));
    assert_eq!(world.assignment(0).tasks.len(), 1);
}

#[test]
fn stored_bytes_of_addresses_are_as_shipped() {
    let mut world = World::new();
    world.steps.raise(versions::V5);
    world.apply_lrp(0, 3, 1_000, true).unwrap();
    world.place();
    world.steps.is_unchecked = false;
    world.steps.commands.clear();
    world.report(0, world.reports(0).remove(0)).unwrap();
    let record = world.state().lrps.on_cell(world.workers[0]).next().unwrap();
    let encoded = [
        encoding::encode(&world.steps.commands[0]),
        encoding::encode(record.actual),
        encoding::encode(&world.assignment(0).networks),
    ];
    compare("addresses_v5.txt", &encoded.map(|bytes| hex(&bytes) + "\n").concat());
}

#[test]
fn stored_bytes_of_outages_need_version_6_and_stay() {
    let mut world = World::new();
    world.steps.raise(versions::V6);
    world.apply_lrp(1, 1, 1_000, true).unwrap();
    world.place();
    world.report(0, world.reports(0).remove(0)).unwrap();
    let (instance_guid, given) =
        world.assignment(0).instances.iter().next().map(|(a, b)| (*a, b.clone())).unwrap();
    let key = given.key.clone();
    let incarnation = world.workers[0];
    let term = world.state().term();
    let reports = [
        HostReport::Healed { key: key.clone(), instance_guid, crash_count: 300, reason: "exit 1".into() },
        HostReport::Prepared {
            key: key.clone(),
            instance_guid,
            version: 300,
            error: Some("no image".into()),
        },
    ];
    let mut encoded = Vec::from_iter(reports.iter().map(encoding::encode));
    let name = "lrp/g1".into();
    let reason = Some(IncidentReason::new("down", "down, because"));
    let incident = Command::Trigger(TriggerCommand::NoteIncident { name, reason, term });
    let commands = reports.map(|report| world.command(0, report).unwrap());
    for command in commands.into_iter().chain([incident]) {
        assert_eq!(command.since(), versions::V6);
        encoded.push(encoding::encode(&command));
        world.steps.apply(command).unwrap();
    }
    world.steps.apply(Command::Lrp(LrpCommand::CellSilent { incarnation, term })).unwrap();
    world.place();
    let tables = [Table::StrandedLrp, Table::Incident].map(|table| table as u8);
    let rows = world.steps.replica.rows.iter().filter(|(key, _)| tables.contains(&key[0]));
    encoded.extend(rows.map(|(key, value)| [&key[..], &value[..]].concat()));

    let bindings = Some(Arc::new(Bindings { overlaps: true, ..Bindings::default() }));
    let stranded = ActualRecord::clone(world.state().lrps.stranded(&key).unwrap());
    encoded.push(encoding::encode(&ActualRecord { prepared: Some(300), bindings, ..stranded }));
    let given = AssignedInstance { crash_count: Some(300), upcoming: Some(301), ..(*given).clone() };
    encoded.push(encoding::encode(&given));
    compare("outages_v6.txt", &encoded.iter().map(|bytes| hex(bytes) + "\n").collect::<String>());
}
