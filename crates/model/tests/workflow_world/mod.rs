//! A replica with requests to which random things happen.

pub(crate) mod happening;

use std::sync::Arc;

use capstan_model::{
    cluster::members::KeyHash,
    ids::{ClusterId, CommandId, Incarnation, JobId, NodeId, RequestId},
    machine::{
        apply::ApplyOutput,
        command::{Act, Command, EncodedCommand, Entry, NewCluster, NodeJoined},
        reply::Reply,
        state::State,
    },
    requests::{
        archive,
        build::chain::{JobPlace, ValidChain},
        command::{
            CreateRequest, CreateWithTerms, DecideApproval, Expire, FinishTry, PauseRequest, ResumeRequest,
            StartRetry, StopRequest, TryEnd,
        },
        json::JsonText,
        policy::{JobPolicy, RequestPolicy},
        request::LiveRequest,
        spec::{Backoff, Factor, Wait},
        view::AwaitingJob,
    },
    time::Timestamp,
};

use self::happening::Happening;
use crate::{
    common::{Replica, command_id, entry, joined, memory_rows::MemoryRows, sealed},
    workflow_common::report,
};

/// A replica with requests. Node 1 sends the commands of clients, and runs no job.
pub(crate) struct World {
    pub(crate) replica: Replica,
    secs: u64,
    seq: u64,
    pub(crate) requests: Vec<RequestId>,
    /// Accepted reports, which a step may repeat.
    reports: Vec<Command>,
    /// All entries.
    pub(crate) log: Vec<Entry>,
}

impl World {
    pub(crate) fn new(chains: Vec<ValidChain>) -> Self {
        let mut world = Self {
            replica: Replica::default(),
            secs: 10,
            seq: 0,
            requests: vec![],
            reports: vec![],
            log: vec![],
        };
        world.join(1, false);
        world.join(2, true);
        world.join(3, true);
        for (number, chain) in (0..).zip(chains) {
            let id = RequestId([number; 12]);
            let request_type = "any".into();
            let user = "".into();
            let policy = Arc::new(policy_of(&chain, number));
            let create = Arc::new(CreateRequest {
                id,
                request_type,
                user,
                args: vec![],
                chain,
                specs: None,
                trace_parent: None,
            });
            world.requests.push(id);
            let command = if policy.is_empty() {
                Command::CreateRequest(create)
            } else {
                Command::CreateWithTerms(CreateWithTerms { create, policy, data: Arc::default() })
            };
            world.apply(command).0.unwrap();
        }
        world
    }

    fn commit(&mut self, commands: Vec<EncodedCommand>) -> ApplyOutput {
        let index = self.replica.state.index() + 1;
        let entry = entry(self.secs, vec![], commands);
        let applied = self.replica.apply(index, &entry);
        self.log.push(entry);
        applied
    }

    /// The id of the next command of node 1.
    fn next_id(&mut self) -> CommandId {
        self.seq += 1;
        let boot = self.replica.state.nodes.get(&NodeId(1)).map_or(1, |node| node.incarnation.boot);
        command_id(1, boot, self.seq)
    }

    /// Applies commands in one entry, and expects that all are accepted.
    pub(crate) fn apply_all(&mut self, commands: impl Iterator<Item = Command>) -> ApplyOutput {
        let sealed: Vec<_> = commands.map(|command| sealed(self.next_id(), None, command)).collect();
        let applied = self.commit(sealed);
        assert!(applied.replies.iter().all(|(_, reply)| reply.is_ok()));
        applied
    }

    pub(crate) fn apply(&mut self, command: Command) -> (Reply, ApplyOutput) {
        let sealed = sealed(self.next_id(), None, command.clone());
        let applied = self.commit(vec![sealed]);
        let reply = applied.replies[0].1.clone();
        let is_report =
            matches!(command, Command::FinishTry(_) | Command::StartRetry(_) | Command::Expire(_));
        if reply.is_ok() && is_report {
            self.reports.push(command);
        }
        (reply, applied)
    }

    /// Makes a new cluster of the content, in which node 1 has started again.
    pub(crate) fn begin_anew(&mut self, is_held: bool) {
        self.apply(Command::FoundCluster { cluster: ClusterId(1) }).0.unwrap();
        let new = NewCluster {
            cluster: ClusterId(2),
            node: NodeId(1),
            key: KeyHash([1; 32]),
            address: "10.0.0.1:8741".into(),
            is_held,
            repository: None,
        };
        let index = self.replica.state.index() + 1;
        let time = Timestamp(self.secs * 1_000_000_000);
        let entry = Entry::V2 { time, act: Act::NewCluster(Box::new(new)) };
        self.replica.apply(index, &entry);
        self.log.push(entry);
        self.join(1, false);
    }

    /// Starts a new incarnation of a node that can run every job type, or none.
    pub(crate) fn join(&mut self, node: u64, able: bool) {
        let boot = self.replica.state.nodes.get(&NodeId(node)).map_or(1, |node| node.incarnation.boot + 1);
        let mut joined: NodeJoined = joined(node, boot);
        joined.slots = 2;
        joined.job_types =
            ["approval", "idempotent/x", "noop", "shell-command", "sleep"].map(Arc::from).to_vec();
        if !able {
            joined.job_types.clear();
        }
        self.apply(Command::NodeJoined(joined)).0.unwrap();
    }

    pub(crate) fn incarnation(&self, node: u64) -> Incarnation {
        self.replica.state.nodes[&NodeId(node)].incarnation
    }

    pub(crate) fn reportable(&self) -> Vec<FinishTry> {
        let state = &self.replica.state;
        let running = state.nodes.values().flat_map(|node| state.running_under(node.incarnation));
        let done = |end| report(end, Timestamp(self.secs * 1_000_000_000));
        running.map(|running| FinishTry { id: running.id, report: done(TryEnd::Complete) }).collect()
    }

    pub(crate) fn wakeable(&self) -> Vec<StartRetry> {
        let state = &self.replica.state;
        let waits = state.nodes.values().flat_map(|node| state.requests.retries_under(node.incarnation));
        waits.map(|wait| StartRetry { id: wait.id }).collect()
    }

    /// An approval for each job that waits for a decision.
    pub(crate) fn awaiting(&self) -> Vec<DecideApproval> {
        let decide = |live: &LiveRequest| -> Vec<DecideApproval> {
            let of = |awaited: AwaitingJob<'_>| DecideApproval {
                request: live.id(),
                job: awaited.spec.id,
                try_no: awaited.try_no,
                approved: true,
                by: "ann".into(),
                comment: "".into(),
            };
            live.awaiting().map(of).collect()
        };
        self.replica.state.requests.iter().flat_map(decide).collect()
    }

    pub(crate) fn happen(&mut self, happening: Happening) {
        let before = self.replica.state.clone();
        self.change(happening);
        self.check_changed_work(&before);
    }

    /// An owner that only checks the changed jobs of its requests misses no change of its work.
    fn check_changed_work(&self, before: &State) {
        let after = &self.replica.state;
        for live in after.requests.iter() {
            let Some(owner) = live.progress.owner else { continue };
            let work = |state: &State, job: JobId| {
                let running = state.running_try(owner, live.id(), job);
                let waiting = state.requests.retry_wait(owner, live.id(), job);
                (running.map(|running| (running.id, running.job.phase)), waiting)
            };
            let has_work = live.chain().jobs().iter().any(|spec| work(after, spec.id) != (None, None));
            assert_eq!(live.has_work_for(owner), has_work);
            let earlier = before.requests.get(&live.id());
            let changed = earlier.and_then(|earlier| live.work_changed_since(earlier));
            let Some(changed) = changed else { continue };
            for place in live.chain().places().filter(|place| !changed.contains(place)) {
                let job = live.chain().job(place).id;
                assert_eq!(work(before, job), work(after, job), "the work of job {job}");
            }
        }
    }

    fn change(&mut self, happening: Happening) {
        match happening {
            Happening::Report { pick, end } => {
                let mut running = self.reportable();
                if !running.is_empty() {
                    let mut finish = running.swap_remove(pick.index(running.len()));
                    finish.report.end = end;
                    let name = Arc::from(finish.id.job.to_string());
                    finish.report.job_data.insert(name, JsonText::string("was here"));
                    self.apply(Command::FinishTry(Box::new(finish))).0.unwrap();
                }
            }
            Happening::Wake { pick } => {
                let mut waits = self.wakeable();
                if !waits.is_empty() {
                    // Apply refuses it if the wait is not over.
                    let wake = waits.swap_remove(pick.index(waits.len()));
                    let _ = self.apply(Command::StartRetry(wake));
                }
            }
            Happening::Stop { pick } => {
                let request = *pick.get(&self.requests);
                let _ = self.apply(Command::StopRequest(StopRequest { request, force: false }));
            }
            Happening::Rejoin { node, able } => self.join(node, able),
            Happening::Lose { node } => {
                let incarnation = self.incarnation(node);
                self.apply(Command::NodeLost { incarnation, term: 0 }).0.unwrap();
            }
            Happening::Drain { node, draining } => {
                let node = NodeId(node);
                let command = if draining {
                    Command::DrainNode { node, hold_alerts_secs: None }
                } else {
                    Command::UndrainNode { node }
                };
                self.apply(command).0.unwrap();
            }
            Happening::Leave { node } => {
                let incarnation = self.incarnation(node);
                self.apply(Command::NodeLeaving { incarnation }).0.unwrap();
            }
            Happening::Pause { pick } => {
                let request = *pick.get(&self.requests);
                let _ = self.apply(Command::PauseRequest(PauseRequest { request, by: "ann".into() }));
            }
            Happening::Resume { pick } => {
                let request = *pick.get(&self.requests);
                let _ = self.apply(Command::ResumeRequest(ResumeRequest { request, by: "bob".into() }));
            }
            Happening::Decide { pick, approved } => {
                let mut awaiting = self.awaiting();
                if !awaiting.is_empty() {
                    let decide = awaiting.swap_remove(pick.index(awaiting.len()));
                    self.apply(Command::DecideApproval(DecideApproval { approved, ..decide })).0.unwrap();
                }
            }
            Happening::Expire { pick } => {
                let now = Timestamp(self.secs * 1_000_000_000);
                let mut due: Vec<Expire> = self.replica.state.requests.expired(now).collect();
                if !due.is_empty() {
                    let expire = due.swap_remove(pick.index(due.len()));
                    self.apply(Command::Expire(expire)).0.unwrap();
                    let again = self.replica.state.requests.expired(now).any(|due| due == expire);
                    assert!(!again, "a timeout is due only once");
                }
            }
            Happening::Replay { pick } => {
                if !self.reports.is_empty() {
                    let again = pick.get(&self.reports).clone();
                    let before = self.replica.state.requests.clone();
                    let (reply, applied) = self.apply(again);
                    assert!(reply.is_err(), "a repeat was accepted");
                    assert_eq!(applied.events, []);
                    assert!(before == self.replica.state.requests, "a repeat changed something");
                }
            }
            Happening::TimePasses { secs } => self.secs += secs,
        }
    }

    /// Resumes all requests on node 2, and completes every job until no request is left.
    pub(crate) fn finish(&mut self) {
        self.apply(Command::UndrainNode { node: NodeId(2) }).0.unwrap();
        self.join(2, true);
        for request in self.requests.clone() {
            let _ = self.apply(Command::ResumeRequest(ResumeRequest { request, by: "".into() }));
        }
        self.run_out();
    }

    /// Completes every job until none runs or waits.
    pub(crate) fn run_out(&mut self) {
        for _ in 0..1_000 {
            self.secs += 10;
            let running = self.reportable();
            let waits = self.wakeable();
            let awaiting = self.awaiting();
            if running.is_empty() && waits.is_empty() && awaiting.is_empty() {
                return;
            }
            for decide in awaiting {
                // An earlier decision may have ended the request.
                let _ = self.apply(Command::DecideApproval(decide));
            }
            for finish in running {
                self.apply(Command::FinishTry(Box::new(finish))).0.unwrap();
            }
            for wake in waits {
                // After a report, another node may own the request. The next round wakes the job there.
                let _ = self.apply(Command::StartRetry(wake));
            }
        }
        panic!("requests do not end");
    }

    /// Waits until all requests are old enough, and removes them.
    pub(crate) fn trim(&mut self) {
        self.secs += 30 * 24 * 3_600;
        let at = Timestamp(self.secs * 1_000_000_000);
        loop {
            let rows = MemoryRows(&self.replica.rows);
            let Some(trim) = archive::trim_requests(&self.replica.state, &rows, at).unwrap() else { return };
            self.apply(Command::TrimRequests(Box::new(trim))).0.unwrap();
        }
    }
}

/// A policy for every other request: a timeout, growing waits, and a timeout for each third job.
fn policy_of(chain: &ValidChain, number: u8) -> RequestPolicy {
    if number % 2 == 1 {
        return RequestPolicy::default();
    }
    let wait = |text: &str| Wait::try_from(Arc::from(text)).unwrap();
    let factor = Factor::try_from(Arc::<str>::from("1.5")).unwrap();
    let backoff = Backoff { factor, wait_max: Some(wait("7s")) };
    let job = |place: &JobPlace| {
        let timeout = place.0.is_multiple_of(3).then(|| wait("4s"));
        JobPolicy { timeout, backoff: Some(backoff.clone()), ..JobPolicy::default() }
    };
    RequestPolicy {
        timeout: Some(wait("40s")),
        jobs: chain.places().map(|place| (place, job(&place))).collect(),
        sequences: chain.sequences().map(|sequence| (sequence, backoff.clone())).collect(),
        retry_of: None,
        ..RequestPolicy::default()
    }
}
