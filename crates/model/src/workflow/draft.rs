//! A handler's draft: each event is applied to a copy as soon as it is decided, so that each decision sees
//! the ones before it.
//!
//! The copy shares everything with State and costs a few reference counts. Consequences of a command wait in
//! a list, so that a long run of `noop`s needs no recursion.

use std::{collections::VecDeque, sync::Arc};

use super::{
    LiveRequests,
    chain::{JobPlace, JobSpec},
    command::{TryEnd, TryReport},
    event::{AfterTry, EndedTry, WorkflowEvent},
    job::{Job, Phase, is_noop, takes_slot},
    ownership,
    request::LiveRequest,
    retry::{self, Cause},
};
use crate::{
    ids::{Incarnation, JobId, RequestId, TryNo},
    nodes::Nodes,
    state::State,
    time::Timestamp,
};

pub(super) struct Draft<'a> {
    pub(super) nodes: &'a Nodes,
    pub(super) live: LiveRequests,
    pub(super) at: Timestamp,
    events: Vec<WorkflowEvent>,
    /// Jobs whose parents are complete, in the order in which they became so.
    runnable: VecDeque<(RequestId, JobPlace)>,
}

/// The end of a try, and its cause.
pub(super) struct EndOfTry {
    pub(super) report: TryReport,
    pub(super) cause: Cause,
}

impl EndOfTry {
    /// The owner's report.
    pub(super) fn reported(report: TryReport) -> Self {
        Self { report, cause: Cause::Reported }
    }
}

impl<'a> Draft<'a> {
    pub(super) fn new(state: &'a State, at: Timestamp) -> Self {
        let live = state.requests.clone();
        Self { nodes: &state.nodes, live, at, events: Vec::new(), runnable: VecDeque::new() }
    }

    /// Adds an event to the answer, and applies it to the copy.
    pub(super) fn record(&mut self, event: WorkflowEvent) {
        self.live.apply_to_copy(&event);
        self.events.push(event);
    }

    pub(super) fn into_events(mut self) -> Vec<WorkflowEvent> {
        self.hand_out_locks();
        self.events
    }

    /// A request that is live in this draft.
    pub(super) fn request(&self, id: RequestId) -> &LiveRequest {
        self.live.get(&id).expect("the draft is about a live request")
    }

    /// A job of a request that is live in this draft.
    pub(super) fn job(&self, request: RequestId, place: JobPlace) -> (&JobSpec, &Job) {
        let live = self.request(request);
        (live.chain().job(place), live.job_at(place))
    }

    /// Gives the request an owner, and starts the jobs that become runnable.
    pub(super) fn own(&mut self, request: RequestId, owner: Incarnation) {
        self.record(WorkflowEvent::RequestOwned { request, owner, at: self.at });
        let frontier: Vec<JobPlace> = self.request(request).frontier().collect();
        frontier.into_iter().for_each(|job| self.make_runnable(request, job));
        self.settle(request);
    }

    /// Ends a try, and queues the jobs that become runnable. [`Self::settle`] starts them.
    pub(super) fn end_try(&mut self, request: RequestId, job: JobPlace, try_no: TryNo, ended: EndOfTry) {
        let EndOfTry { mut report, cause } = ended;
        let live = self.request(request);
        retry::bound_data(live, job, &mut report);
        let then = retry::after_try(live, job, &mut report, cause, self.at);
        let then = live.conclude_step(job, &mut report, then);
        self.record(WorkflowEvent::TryEnded(Box::new(EndedTry { request, job, try_no, report, then })));
        match then {
            AfterTry::Complete => {
                self.queue_successors(request, job);
                self.admit_expansions(request, job);
            }
            AfterTry::Failed if cause == Cause::Rejected => self.close_parallels(request, job),
            AfterTry::Failed => self.fail_sequence(request, job),
            AfterTry::RetryNow | AfterTry::Resumed | AfterTry::RunAgain => self.make_runnable(request, job),
            AfterTry::Stopped | AfterTry::RetryAt(_) => {}
        }
        if then == AfterTry::Failed {
            self.abandon_items(request);
        }
        self.reset_failed_sequence(request, job);
    }

    /// Queues the jobs that waited only for this one. Expansions are queued when they are admitted.
    fn queue_successors(&mut self, request: RequestId, job: JobPlace) {
        let live = self.request(request);
        let is_runnable = |next: &JobPlace| {
            live.job_at(*next).is_startable() && live.chain().parallels().started_by(*next).is_none()
        };
        let successors = &live.chain().job(job).successors;
        let runnable: Vec<JobPlace> = successors.iter().copied().filter(is_runnable).collect();
        runnable.into_iter().for_each(|next| self.make_runnable(request, next));
    }

    /// Starts runnable jobs and hands out free slots. Then ends the request if no job is left to run, or
    /// hands it over if its owner may no longer run it.
    pub(super) fn settle(&mut self, request: RequestId) {
        while let Some((request, job)) = self.runnable.pop_front() {
            self.launch(request, job);
        }
        // The end of a child may have ended it.
        let Some(live) = self.live.get(&request) else { return };
        if let Some(owner) = live.progress.owner {
            self.hand_out_slots(owner);
        }
        let live = self.request(request);
        let stopped = live.progress.stopped_at.is_some();
        let owner = live.progress.owner;
        if stopped || owner.is_some_and(|owner| ownership::may_run(self.nodes, live, owner)) {
            if live.is_over() {
                self.end(request);
            }
        } else if owner.is_some() && live.tally().running == 0 {
            self.hand_over(request);
        } else if owner.is_none() && live.is_over() {
            self.end(request); // Its last approval was rejected or timed out.
        }
    }

    /// Withdraws the jobs of a request that wait to start.
    pub(super) fn withdraw_all(&mut self, request: RequestId) {
        let live = self.request(request);
        let (places, why): (Vec<JobPlace>, _) = (live.chain().places().collect(), live.stop_reason());
        self.end_approvals(request, &places, &why);
        let live = self.request(request);
        let withdrawn: Vec<JobPlace> = live.chain().places().filter(|job| is_withdrawn(live, *job)).collect();
        for job in withdrawn {
            self.record(WorkflowEvent::JobWithdrawn { request, job });
        }
    }

    /// Ends a request that has no job left to run.
    pub(super) fn end(&mut self, request: RequestId) {
        let state = self.request(request).end_state();
        self.end_as(request, state);
    }

    /// Queues a job that may start if its owner has room. [`Self::settle`] starts it.
    pub(super) fn make_runnable(&mut self, request: RequestId, job: JobPlace) {
        self.runnable.push_back((request, job));
    }

    /// Starts a job, completes it at once if it is a `noop`, or lets it wait for a slot.
    fn launch(&mut self, request: RequestId, job: JobPlace) {
        let Some(live) = self.live.get(&request) else { return };
        let owner = live.progress.owner.filter(|owner| ownership::may_run(self.nodes, live, *owner));
        let Some(owner) = owner.filter(|_| may_start_jobs(live) && live.may_launch(job)) else {
            return; // After a stop it never starts; in a pause or without an owner it starts later.
        };
        let (spec, current) = self.job(request, job);
        let (needs_slot, needs_lock) = (takes_slot(&spec.job_type), live.terms.lock(job).is_some());
        match current.phase {
            Phase::Pending | Phase::RetryWait { .. } if is_noop(&spec.job_type) => {
                let try_no = TryNo(current.try_no.0 + 1);
                // It takes no time.
                let report = TryReport::without_output(TryEnd::Complete, Arc::default(), self.at, self.at);
                self.end_try(request, job, try_no, EndOfTry::reported(report));
            }
            Phase::Pending | Phase::RetryWait { .. } if needs_lock || needs_slot && !self.has_slot(owner) => {
                self.record(WorkflowEvent::JobReady { request, job });
            }
            Phase::Ready if needs_slot || needs_lock => {} // It waits for them already.
            Phase::Pending | Phase::Ready | Phase::RetryWait { .. } => self.start(request, job),
            Phase::Running { .. }
            | Phase::Overdue { .. }
            | Phase::Awaiting { .. }
            | Phase::Delegated { .. }
            | Phase::Complete
            | Phase::Failed
            | Phase::Stopped => {}
        }
    }

    /// Whether an owner has a free slot that no other job waits for.
    fn has_slot(&self, owner: Incarnation) -> bool {
        self.next_ready(owner).is_none() && ownership::slots_left(self.nodes, &self.live, owner) > 0
    }

    /// Starts the next try of a job on the owner.
    fn start(&mut self, request: RequestId, job: JobPlace) {
        let try_no = TryNo(self.job(request, job).1.try_no.0 + 1);
        self.record(WorkflowEvent::TryStarted { request, job, try_no, at: self.at });
    }

    /// Gives an owner's free slots to the jobs that wait for one, in order.
    fn hand_out_slots(&mut self, owner: Incarnation) {
        if mutant!("slot-not-handed-out") {
            return;
        }
        while ownership::slots_left(self.nodes, &self.live, owner) > 0
            && let Some((request, job)) = self.next_ready(owner)
        {
            self.start_by_id(request, job);
        }
    }

    /// The job that gets the next slot of an owner: by priority, then by the age of its request.
    fn next_ready(&self, owner: Incarnation) -> Option<(RequestId, JobId)> {
        let may_run = |(_, request, _): &(_, RequestId, _)| {
            ownership::may_run(self.nodes, self.request(*request), owner)
        };
        let mut first = self.live.ready(owner).find(may_run);
        if self.live.indexes.locks.has_next() {
            let takers = self.live.lock_takers(self.nodes).filter(|(_, of)| *of == owner);
            first = takers
                .filter_map(|(claim, _)| Some((claim.rank, claim.request, claim.job?)))
                .chain(first)
                .min();
        }
        first.map(|(_, request, job)| (request, job))
    }

    pub(super) fn start_by_id(&mut self, request: RequestId, job: JobId) {
        let place = self.request(request).chain().place(job).expect("a ready job is in its chain");
        self.start(request, place);
    }
}

/// Whether a stop withdraws this waiting job.
fn is_withdrawn(live: &LiveRequest, job: JobPlace) -> bool {
    let phase = live.job_at(job).phase;
    if mutant!("stop-forgets-retries") && matches!(phase, Phase::RetryWait { .. }) {
        return false;
    }
    match phase {
        Phase::Ready | Phase::RetryWait { .. } => true,
        // Its sequence was about to be retried, so this failure does not count.
        Phase::Failed => live.is_failing(job),
        Phase::Pending
        | Phase::Running { .. }
        | Phase::Overdue { .. }
        | Phase::Awaiting { .. }
        | Phase::Delegated { .. }
        | Phase::Complete
        | Phase::Stopped => false,
    }
}

/// Whether a request is neither stopped nor paused, so that its jobs may start.
fn may_start_jobs(live: &LiveRequest) -> bool {
    let (is_stopped, is_paused) = (live.progress.stopped_at.is_some(), live.control.paused.is_some());
    if mutant!("stop-checked-at-enqueue") {
        return !is_paused;
    }
    if mutant!("pause-checked-nowhere") {
        return !is_stopped;
    }
    !is_stopped && !is_paused
}
