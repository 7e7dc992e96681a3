//! Records what the requests of a run did: the failures in the log, and the processes that really ran.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use capstan_client::spin_cycle::TryCause;
use capstan_guardian::protocol::End;
use capstan_invariants::claims::{Claims, Try};
use capstan_model::{
    ids::RequestId,
    requests::{
        build::chain::JobPlace,
        event::{AfterTry, EndedTry, WorkflowEvent},
        request::RequestState,
    },
    time::Timestamp,
};

use crate::{guardian::EXIT_FAILED, invariants::Invariant, oracle::Observation, processes::Process};

/// A job of one request.
pub(super) type JobRef = (RequestId, JobPlace);

#[derive(Clone, Default)]
pub(super) struct SharedHistory(Arc<Mutex<RequestHistory>>);

#[derive(Default)]
pub(super) struct RequestHistory {
    pub(super) claims: Claims,
    /// The state and the error of each request that has ended.
    pub(super) ends: BTreeMap<RequestId, (RequestState, Option<Arc<str>>)>,
    /// The newest child request of each group, list and `request` step.
    pub(super) children: BTreeMap<JobRef, RequestId>,
    /// The jobs that have failed for good, in order, also those with `continue_on_error`.
    pub(super) failures: Vec<JobFailure>,
    /// For each request that fails, the position in `failures` of the reason that it gives.
    pub(super) reasons: BTreeMap<RequestId, usize>,
    pub(super) timed_out: BTreeSet<RequestId>,
    /// The jobs whose processes started although no earlier one had failed.
    pub(super) repeats: Vec<Repeat>,
    /// The jobs that had a process or a decision.
    pub(super) reached: BTreeSet<JobRef>,
    /// Why tries fail, unless a fault is the reason.
    causes: BTreeMap<Try, FailureCause>,
    /// The tries of each step that had a process, by the path of jobs from its root request.
    tries: BTreeMap<(RequestId, Vec<JobPlace>), Vec<Try>>,
    running: BTreeSet<Try>,
}

pub(super) struct JobFailure {
    pub(super) job: JobRef,
    pub(super) cause: FailureCause,
    pub(super) error: Arc<str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureCause {
    /// The stand-in has failed by itself.
    Program,
    Timeout,
    Rejection,
    /// It lacked a value, its workspace or a machine.
    NotStarted,
    /// None of the above: a fault, or a step inside it.
    Other,
}

pub(super) struct Repeat {
    pub(super) job: JobRef,
    /// Whether the process of an earlier try still existed.
    pub(super) overlaps: bool,
}

impl SharedHistory {
    pub(super) fn lock(&self) -> MutexGuard<'_, RequestHistory> {
        self.0.lock().expect("nothing panics while holding it")
    }
}

/// It judges nothing, but only invariants get the observations of a run.
impl Invariant for SharedHistory {
    fn name(&self) -> &'static str {
        "the requests of a trial are recorded"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let mut history = self.lock();
        match observation {
            Observation::Committed(committed) => {
                for event in committed.workflow_events() {
                    // Errors are ignored here, because another invariant checks the claims.
                    drop(history.claims.record(committed.index, event));
                    history.record_event(event);
                }
            }
            Observation::ProcessStarted { process } => history.record_start(process),
            Observation::ProcessEnded { process, end, .. } => history.record_exit(process, *end),
            _ => {}
        }
        Ok(())
    }
}

impl RequestHistory {
    /// The job that has started a child request.
    pub(super) fn parent(&self, request: RequestId) -> Option<JobRef> {
        self.claims.policy(request).parent.map(|parent| (parent.request, parent.job))
    }

    pub(super) fn root(&self, request: RequestId) -> RequestId {
        self.claims.policy(request).parent.map_or(request, |parent| parent.root)
    }

    /// Updates the history with a committed event.
    fn record_event(&mut self, event: &WorkflowEvent) {
        match event {
            WorkflowEvent::RequestCreated { request, .. } => {
                if let Some(parent) = self.parent(request.id) {
                    self.children.insert(parent, request.id);
                }
            }
            WorkflowEvent::TryStarted { request, job, .. } => {
                // The child request of an earlier try says nothing about this try.
                self.children.remove(&(*request, *job));
            }
            WorkflowEvent::TryOverdue { request, job } => {
                if let Some((job, try_no)) = self.claims.newest_try(*request, *job) {
                    self.causes.insert((*request, job, try_no), FailureCause::Timeout);
                }
            }
            WorkflowEvent::ApprovalDecided { request, job, try_no, decision } => {
                self.reached.insert((*request, *job));
                if !decision.approved {
                    self.causes.insert(self.claims.name(*request, *job, *try_no), FailureCause::Rejection);
                }
            }
            WorkflowEvent::TryEnded(ended) => self.record_end(ended),
            WorkflowEvent::FailureNoted { request, .. } => {
                // The request gives the newest failure of its jobs as its reason.
                let newest = self.failures.iter().rposition(|failure| failure.job.0 == *request);
                if let Some(position) = newest {
                    self.reasons.insert(*request, position);
                }
            }
            WorkflowEvent::RequestTimedOut { request, .. } => {
                self.timed_out.insert(*request);
            }
            WorkflowEvent::RequestEnded { request, state, error, .. } => {
                self.ends.insert(*request, (*state, error.clone()));
            }
            _ => {}
        }
    }

    /// Records a failure with its cause, if this try was the last of its job and has failed.
    fn record_end(&mut self, ended: &EndedTry) {
        if self.claims.real_end(ended) != AfterTry::Failed {
            return;
        }

        let try_id = self.claims.name(ended.request, ended.job, ended.try_no);
        let may_have_started =
            ended.report.started_at != Timestamp::ZERO || ended.cause == Some(TryCause::NodeLost);
        let default_cause = if may_have_started { FailureCause::Other } else { FailureCause::NotStarted };
        let cause = self.causes.get(&try_id).copied().unwrap_or(default_cause);
        self.failures.push(JobFailure {
            job: (ended.request, ended.job),
            cause,
            error: Arc::clone(&ended.report.error),
        });
    }

    /// Records the start of a process. It counts as a repeat if an earlier try of the same step still runs, or if the
    /// previous try has no known cause of failure.
    fn record_start(&mut self, process: &Process) {
        let request = process.key.request;
        let place = self.claims.created(request).chain.place(process.key.job).expect("a try has a job");
        let job = (request, place);
        self.reached.insert(job);
        // The retry of a group runs its steps in a new request, but at the same path.
        let ancestors = std::iter::successors(Some(job), |(request, _)| self.parent(*request));
        let path = (self.root(request), ancestors.map(|(_, place)| place).collect());

        let earlier_tries = self.tries.entry(path).or_default();
        let overlaps = earlier_tries.iter().any(|try_id| self.running.contains(try_id));
        let follows_no_failure = earlier_tries.last().is_some_and(|try_id| !self.causes.contains_key(try_id));
        if overlaps || follows_no_failure {
            self.repeats.push(Repeat { job, overlaps });
        }
        earlier_tries.push(process.try_id());
        self.running.insert(process.try_id());
    }

    fn record_exit(&mut self, process: &Process, end: Option<End>) {
        self.running.remove(&process.try_id());
        // A stand-in exits with this code only if it fails by itself, and not because of a fault.
        if end == Some(End::Exited(EXIT_FAILED)) {
            self.causes.entry(process.try_id()).or_insert(FailureCause::Program);
        }
    }
}
