//! A cluster for tests of steps, locks and triggers. It does the work of the owners and of the leader that
//! needs no process: it places parts, skips steps, starts children and fires triggers. Tests end the other tries.
//!
//! It proposes each start twice, as two leaders might, and expects a refusal of the second.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_formats::spec::{JobTypes, lint};
use capstan_model::{
    blobs::BlobId,
    cluster::{
        members::{KeyHash, Raise},
        settings::PlainHttp,
    },
    ids::{ClusterId, Incarnation, NodeId, RequestId},
    machine::{
        command::{Act, Command, Entry, NodeJoined, SettledMark},
        event::Event,
        reply::Reply,
        state::State,
    },
    placement::auction::parts,
    processes::lrp::{
        cell::{Announcement, Capacity, RootfsProviders},
        command::LrpCommand,
        isolation::{Isolation, Limit, Unlimited},
    },
    requests::{
        archive,
        build::graph::{Builder, BuiltRequest},
        command::{FinishTry, StartChild, StartRetry, TryEnd, TryId, TryReport},
        json::{JsonMap, JsonText},
        spec::{Finding, Specs},
        spec_store::{PushSpecs, SpecFile},
        steps::{self, Scope, StepTry, StepWork},
        triggers::{self, Cause, DeclaredTrigger, Fire, TriggerCommand, TriggerSpec},
        view::RunningTry,
    },
    time::Timestamp,
};

use crate::{
    common::{Replica, command_id, joined, memory_rows::MemoryRows, sealed},
    workflow_common::{finish, ids, report},
};

#[derive(Default)]
pub(crate) struct World {
    pub(crate) replica: Replica,
    pub(crate) specs: Arc<Specs>,
    /// The time of the next entry.
    elapsed: Duration,
    /// The commands that were accepted, and their events.
    pub(crate) commands: Vec<Command>,
    pub(crate) events: Vec<Event>,
    pub(crate) log: Vec<Entry>,
    /// Skips the checks of each entry, whose cost grows with the history.
    pub(crate) is_unchecked: bool,
    /// The nodes that accept no offers.
    pub(crate) dead: Vec<NodeId>,
    /// The nodes whose heartbeats are late.
    pub(crate) late: Vec<NodeId>,
    seq: u64,
    children: u16,
    /// The requests that triggers have started. They are `r101` and so on.
    fired: u8,
}

pub(crate) const fn request(number: u8) -> RequestId {
    RequestId([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, number])
}

impl World {
    /// Node 1 has no slots and no job types. It only proposes. Time begins at 60 s, because a try that began at
    /// zero counts as one that could not start.
    pub(crate) fn new() -> Self {
        let mut world = Self { elapsed: Duration::from_secs(60), ..Self::default() };
        let mut node = joined(1, 1);
        node.slots = 0;
        node.job_types = Vec::new();
        world.apply(Command::NodeJoined(node)).unwrap();
        world
    }

    /// Bootstraps the cluster at a version. Without this, apply follows the rules of version 4.
    pub(crate) fn raise(&mut self, to: u32) {
        self.apply(Command::FoundCluster { cluster: ClusterId(1) }).unwrap();
        let keys = (1..=5).map(|node: u8| (NodeId(node.into()), KeyHash([node; 32]))).collect();
        let raise = Raise { to, keys, authority: None, plain_http: PlainHttp::Loopback };
        let entry = Entry::V2 { time: self.now(), act: Act::Raise(Box::new(raise)) };
        self.replica.apply(self.state().index() + 1, &entry);
        self.log.push(entry);
    }

    pub(crate) fn state(&self) -> &State {
        &self.replica.state
    }

    pub(crate) fn rows(&self) -> MemoryRows<'_> {
        MemoryRows(&self.replica.rows)
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp::ZERO.after(self.elapsed)
    }

    pub(crate) fn apply(&mut self, command: Command) -> Reply {
        self.seq += u64::from(!command.has_natural_key());
        let id = command_id(1, 1, if command.has_natural_key() { 0 } else { self.seq });
        let settled = vec![SettledMark { incarnation: id.incarnation, below: self.seq }];
        let entry =
            Entry::V1 { time: self.now(), settled, commands: vec![sealed(id, None, command.clone())] };
        let index = self.state().index() + 1;
        if self.is_unchecked {
            let mut applied = capstan_model::machine::apply::apply(&mut self.replica.state, index, &entry);
            self.replica.write(&applied.rows);
            return applied.replies.remove(0).1;
        }
        let mut applied = self.replica.apply(index, &entry);
        self.log.push(entry);
        let reply = applied.replies.remove(0).1;
        self.commands.extend(reply.is_ok().then_some(command));
        self.events.extend(applied.events);
        reply
    }

    pub(crate) fn join(&mut self, node: u64, slots: u32) {
        self.join_with(node, slots, &[]);
    }

    pub(crate) fn join_with(&mut self, node: u64, slots: u32, job_types: &[&str]) {
        let mut node = joined(node, 1);
        node.job_types.extend(job_types.iter().copied().map(Arc::from));
        let own =
            [steps::RUN, steps::GROUP, steps::EACH, steps::REQUEST, "approval", "http-request", "lrp/apply"];
        node.job_types.extend(own.map(Arc::from));
        node.job_types.extend([steps::COMPOSE_FILES, steps::COMPOSE_UP].map(Arc::from));
        node.job_types.sort();
        node.slots = slots;
        self.apply(Command::NodeJoined(node)).unwrap();
    }

    /// Makes a node a cell, which may be unable to enforce a limit.
    pub(crate) fn announce(&mut self, node: u64, memory_mb: u32, unlimited: Option<Limit>) {
        let unlimited = unlimited.into_iter().map(|limit| Unlimited { limit, reason: "".into() }).collect();
        let cell = Announcement {
            incarnation: self.state().record(NodeId(node)).unwrap().incarnation,
            zone: "z".into(),
            capacity: Capacity { memory_mb, disk_mb: 1, containers: 9 },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Isolation { own_network: false, unlimited },
            network: None,
        };
        self.apply(Command::Lrp(LrpCommand::AnnounceCell(Box::new(cell)))).unwrap();
    }

    pub(crate) fn newest(&self, node: u64) -> Incarnation {
        self.state().record(NodeId(node)).unwrap().incarnation
    }

    /// The next incarnation of a node joins.
    pub(crate) fn restart(&mut self, node: u64) {
        let known = self.state().record(NodeId(node)).unwrap();
        let slots = known.slots;
        let job_types = known.job_types.clone();
        let next = NodeJoined { slots, job_types, ..joined(node, known.incarnation.boot + 1) };
        self.apply(Command::NodeJoined(next)).unwrap();
    }

    /// Pushes files, given as path and text, and declares their triggers.
    pub(crate) fn push(&mut self, files: &BTreeMap<String, String>) -> Result<(), Vec<Finding>> {
        let linted = lint(files.iter().map(|(path, text)| (path, Ok(text))), &JobTypes::default());
        self.specs = Arc::new(linted.into_specs()?);
        let files =
            files.iter().map(|(path, text)| SpecFile { path: (**path).into(), text: (**text).into() });
        let push = PushSpecs {
            files: files.collect(),
            expected: self.state().specs.current_id(),
            by: "".into(),
            ..Default::default()
        };
        self.apply(Command::PushSpecs(Arc::new(push))).unwrap();
        self.declare_triggers();
        Ok(())
    }

    pub(crate) fn declare_triggers(&mut self) {
        let declare = |TriggerSpec { name, when, .. }: &TriggerSpec| DeclaredTrigger {
            is_of_cluster: false,
            name: name.clone(),
            when: when.clone(),
            next: self.next_due(name),
        };
        let triggers = self.specs.sequences().flat_map(|spec| &spec.options.triggers).map(declare).collect();
        let specs = self.state().specs.current_id().unwrap();
        self.apply(Command::Trigger(TriggerCommand::Declare { specs, triggers })).unwrap();
    }

    pub(crate) fn next_due(&self, trigger: &str) -> Option<Timestamp> {
        self.specs.trigger(trigger)?.when.schedule()?.after(self.now())
    }

    pub(crate) fn build(&self, request_type: &str, args: &JsonMap) -> Result<BuiltRequest, String> {
        let builder = Builder::new(self.specs.clone(), request_type, args, ids()).with_machines(self.state());
        finish(builder, |calls| calls.drain(..).collect())
    }

    /// The tries that the nodes have to run.
    pub(crate) fn running(&self) -> impl Iterator<Item = RunningTry<'_>> {
        self.state().records().flat_map(|node| self.state().running_under(node.incarnation))
    }

    /// `None` if the step is skipped. Each secret has the value `s/cret`.
    pub(crate) fn work(&self, running: &RunningTry<'_>) -> Result<Option<StepWork>, String> {
        let Some(step) = StepTry::of(self.state(), running.live, running.place) else {
            return Ok(Some(StepWork::Job(running.spec.args.clone(), Default::default())));
        };
        let secrets =
            step.environment.secrets.env.keys().map(|name| (name.clone(), "s/cret".into())).collect();
        let work = step.is_skipped().and_then(|skipped| (!skipped).then(|| step.work(&secrets)).transpose());
        work.map_err(|error| error.to_string())
    }

    /// Ends a try. Only the outputs that other steps read are reported.
    pub(crate) fn end(&mut self, id: TryId, end: TryEnd, outputs: &JsonMap) -> Reply {
        self.end_with(id, end, outputs, BlobId::of(id.request, b"files"))
    }

    /// Only a step with `artifacts` reports the blob.
    pub(crate) fn end_with(&mut self, id: TryId, end: TryEnd, outputs: &JsonMap, blob: BlobId) -> Reply {
        let running = self.running().find(|running| running.id == id).unwrap();
        let mut report = report(end, self.now().after(Duration::from_secs(1)));
        report.error = if end == TryEnd::Failed { "exit 1" } else { "" }.into();
        if let Some(step) = running.live.step(running.place) {
            report.artifact = step.has_archive().then(|| Box::new(blob));
            let read = outputs.iter().filter(|(name, _)| step.outputs.contains(*name));
            report.job_data = read.map(|(name, value)| (step.output_key(name), value.clone())).collect();
        }
        self.finish(id, report)
    }

    fn finish(&mut self, id: TryId, report: TryReport) -> Reply {
        self.apply(Command::FinishTry(Box::new(FinishTry { id, report })))
    }

    /// Continues until only tries with a process are left.
    pub(crate) fn prepare_tries(&mut self) {
        self.start_children();
        while self.place_parts() {
            self.start_children();
        }
        self.accept_offers();
    }

    pub(crate) fn accept_offers(&mut self) {
        let offered =
            self.running().filter(|running| running.live.is_offered(running.place)).map(|running| running.id);
        for id in offered.filter(|id| !self.dead.contains(&id.incarnation.node)).collect::<Vec<_>>() {
            self.apply(Command::AcceptTry(id)).unwrap();
        }
    }

    /// One round of the placer. Returns whether it had a plan.
    pub(crate) fn place_parts(&mut self) -> bool {
        let plan = parts::plan(self.state(), &|host| self.late.contains(&host.node));
        if plan.is_empty() {
            return false;
        }
        let before = self.state().requests.clone();
        self.apply(Command::PlaceParts(plan)).unwrap();
        assert!(!self.state().requests.is_unchanged(&before), "apply has refused a whole plan");
        true
    }

    pub(crate) fn start_children(&mut self) {
        let next = |world: &Self| {
            let mut all = world.running().map(|running| (running.id, world.work(&running)));
            all.find(|(_, work)| !matches!(work, Ok(Some(StepWork::Run(..) | StepWork::Job(..)))))
        };
        while let Some((id, work)) = next(self) {
            let ended = match work {
                Ok(Some(work)) => self.start_child(id, work).err().map(Err),
                other => Some(other),
            };
            let report = match ended {
                None => continue,
                Some(Ok(_)) => TryReport { skipped: true, ..report(TryEnd::Complete, self.now()) },
                Some(Err(error)) => {
                    TryReport { error: error.into(), ..report(TryEnd::Failed, Timestamp::ZERO) }
                }
            };
            self.finish(id, report).unwrap();
        }
    }

    pub(crate) fn start_child(&mut self, id: TryId, work: StepWork) -> Result<(), String> {
        let RunningTry { live, place, job, .. } = self.running().find(|running| running.id == id).unwrap();
        let built = match work {
            StepWork::Child(built) => *built,
            StepWork::Request { request_type, args } => {
                let mut built = self.build(&request_type, &args)?;
                built.cap_timeout(live.step(place).unwrap().timeout.clone());
                built
            }
            StepWork::Run(..) | StepWork::Job(..) => unreachable!("it has no child"),
        };
        let retry = match job.tries_failed {
            0 => archive::retry_of_child(&self.rows(), (live, place), &built)
                .map_err(|error| error.to_string())?,
            _ => None,
        };
        let mut propose = || {
            self.children += 1;
            let mut child = [1; 12];
            child[10..].copy_from_slice(&self.children.to_be_bytes());
            let child = match retry.clone() {
                Some(retry) => retry.with_policy(RequestId(child), "".into()),
                None => built.clone().with_policy(RequestId(child), "".into()),
            };
            self.apply(Command::StartChild(Box::new(StartChild { id, child })))
        };
        propose().map_err(|refusal| refusal.to_string())?;
        assert!(propose().is_err(), "a try has a second child");
        Ok(())
    }

    /// Lets time pass, and proposes the timeouts and retries that are due then.
    pub(crate) fn wait(&mut self, secs: u64) {
        self.advance(Duration::from_secs(secs));
    }

    /// As [`Self::wait`], for any duration.
    pub(crate) fn advance(&mut self, time: Duration) {
        self.elapsed += time;
        let next = |world: &Self| {
            let State { requests, nodes, .. } = world.state();
            let mut waits = nodes.values().flat_map(|node| requests.retries_under(node.incarnation));
            let retry = waits.find(|wait| wait.until <= world.now()).map(|wait| StartRetry { id: wait.id });
            requests.expired(world.now()).next().map(Command::Expire).or(retry.map(Command::StartRetry))
        };
        while let Some(command) = next(self) {
            self.apply(command).unwrap();
        }
    }

    /// One round of the scheduler.
    pub(crate) fn fire_due(&mut self) {
        let triggers = self.state().triggers.clone();
        let due = triggers.scheduled().filter(|(at, _)| *at <= self.now()).map(|(at, name)| {
            let schedule = triggers.get(name).unwrap().when.schedule().unwrap();
            (name, schedule.due(*at, self.now()), Scope::default())
        });
        let ended = triggers.pending().map(|(number, pending)| {
            let event = pending.event.iter().map(|(name, value)| (name.to_string(), value.to_value()));
            let others = [("event".into(), JsonText::from(&event.collect::<serde_json::Value>()))].into();
            (
                &pending.trigger,
                Cause::End(number),
                Scope { args: pending.args.clone(), others, ..Scope::default() },
            )
        });
        for (name, cause, scope) in due.chain(ended).collect::<Vec<_>>() {
            self.fire(name, cause, &scope).unwrap();
            assert!(self.fire(name, cause, &scope).is_err(), "{name} has fired twice");
        }
    }

    pub(crate) fn fire(&mut self, trigger: &str, cause: Cause, scope: &Scope) -> Reply {
        let args =
            self.specs.trigger(trigger).map_or(Ok(JsonMap::new()), |spec| spec.args.render_fields(scope));
        let built = args
            .map_err(|error| error.to_string())
            .and_then(|args| self.build(triggers::request_type(trigger), &args));
        let id = request(101 + self.fired);
        let request = built.map(|built| built.with_policy(id, "".into())).map_err(Arc::from);
        let fire = Fire { trigger: trigger.into(), cause, request };
        let reply = self.apply(Command::Trigger(TriggerCommand::Fire(Box::new(fire))));
        self.fired += u8::from(archive::request(self.state(), &self.rows(), id).unwrap().is_some());
        reply
    }
}
