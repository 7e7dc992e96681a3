//! A handler's draft: each event is applied to a copy as soon as it is decided, so that each decision sees
//! the ones before it.
//!
//! The copy shares everything with State and costs a few reference counts. Consequences of a command wait in
//! a list, so that a long run of `noop`s needs no recursion.

use std::{collections::VecDeque, sync::Arc};

use super::retry::{self, Cause};
use crate::{
    ids::{Incarnation, JobId, RequestId, TryNo},
    machine::{state::State, versions},
    requests::{
        LiveRequests,
        build::chain::{JobPlace, JobSpec},
        command::{CreateRequest, TryEnd, TryReport},
        event::{AfterTry, EndedTry, WorkflowEvent},
        indexes::SlotOrder,
        job::{Job, JobPhase, is_noop, takes_slot},
        placement::ownership,
        policy::{JobData, RequestPolicy},
        request::{LiveRequest, RequestState},
    },
    time::Timestamp,
};

/// Collects the events of one command about a request.
pub(crate) struct RequestDraft<'a> {
    /// For nodes and their labels. Its requests lack the events of this draft.
    pub(crate) machines: &'a State,
    pub(crate) live: LiveRequests,
    pub(crate) at: Timestamp,
    /// The machine whose report this command is.
    pub(crate) proposer: Option<Incarnation>,
    events: Vec<WorkflowEvent>,
    /// Jobs whose parents are complete, in the order in which they became so.
    runnable: VecDeque<(RequestId, JobPlace)>,
    /// Incarnations that may have a slot for a waiting job, each with whether a try has just freed it.
    pub(crate) vacancies: Vec<(Incarnation, bool)>,
    /// Jobs that have just begun to wait for a host.
    pub(crate) queued: Vec<(RequestId, JobPlace)>,
}

/// The end of a try, and its cause.
pub(crate) struct EndOfTry {
    pub(crate) report: TryReport,
    pub(crate) cause: Cause,
}

impl EndOfTry {
    /// The owner's report.
    pub(crate) fn reported(report: TryReport) -> Self {
        Self { report, cause: Cause::Reported }
    }
}

impl<'a> RequestDraft<'a> {
    pub(crate) fn new(state: &'a State, at: Timestamp) -> Self {
        let live = state.requests.clone();
        let (events, runnable, vacancies, queued) = Default::default();
        Self { machines: state, live, at, proposer: None, events, runnable, vacancies, queued }
    }

    /// A draft for the report of an owner or a host.
    pub(super) fn of_report(state: &'a State, at: Timestamp, proposer: Incarnation) -> Self {
        Self { proposer: Some(proposer), ..Self::new(state, at) }
    }

    /// Adds an event to the response, and applies it to the copy.
    pub(crate) fn record(&mut self, event: WorkflowEvent) {
        self.live.apply_to_copy(&event);
        self.events.push(event);
    }

    pub(crate) fn into_events(mut self) -> Vec<WorkflowEvent> {
        self.hand_out_locks();
        self.events
    }

    /// A request that is live in this draft.
    pub(crate) fn request(&self, id: RequestId) -> &LiveRequest {
        self.live.get(&id).expect("the draft is about a live request")
    }

    /// A job of a request that is live in this draft.
    pub(crate) fn job(&self, request: RequestId, place: JobPlace) -> (&JobSpec, &Job) {
        let live = self.request(request);
        (live.chain().job(place), live.job_at(place))
    }

    /// The place of a job that an index names.
    pub(crate) fn place_of(&self, request: RequestId, job: JobId) -> JobPlace {
        self.request(request).chain().place(job).expect("indexes name jobs of their request's chain")
    }

    /// Stores a new request, without an owner.
    pub(crate) fn create(
        &mut self,
        request: Arc<CreateRequest>,
        mut policy: Arc<RequestPolicy>,
        data: Arc<JobData>,
    ) {
        if policy.frame.is_some() && self.machines.allows(versions::V5) {
            Arc::make_mut(&mut policy).data_stays = true;
        }
        let id = request.id;
        self.record(WorkflowEvent::RequestCreated { request, policy, data, at: self.at });
        self.admit_kept(id);
    }

    /// Gives the request an owner, and starts the jobs that become runnable.
    pub(crate) fn own(&mut self, request: RequestId, owner: Incarnation) {
        self.record(WorkflowEvent::RequestOwned { request, owner, at: self.at });
        let frontier: Vec<JobPlace> = self.request(request).frontier().collect();
        for job in frontier {
            self.make_runnable(request, job);
        }
        self.advance_request(request);
    }

    /// Ends a try, and queues the jobs that become runnable. [`Self::advance_request`] starts them.
    pub(crate) fn end_try(&mut self, request: RequestId, job: JobPlace, try_no: TryNo, ended: EndOfTry) {
        let EndOfTry { mut report, cause } = ended;
        let live = self.request(request);
        retry::enforce_data_limits(self.machines, live, job, &mut report);
        let stored_cause =
            if self.machines.allows(versions::V6) { cause.to_try_cause(&report) } else { None };
        let then = retry::after_try(live, job, &mut report, cause, self.at);
        let then = live.apply_step_rules(job, &mut report, then);

        let held_slot = takes_slot(&live.chain().job(job).job_type);
        if held_slot && let Some(runner) = live.runs_on(job) {
            let is_freed = true;
            self.vacancies.push((runner, is_freed));
        }

        let error = match report.end {
            TryEnd::Complete => None,
            _ if self.machines.allows(versions::V5) => Some(report.reason()),
            _ => Some(report.error.clone()),
        };
        self.record(WorkflowEvent::TryEnded(Box::new(EndedTry {
            request,
            job,
            try_no,
            report,
            then,
            cause: stored_cause,
        })));

        match then {
            AfterTry::Complete => {
                self.queue_successors(request, job);
                self.admit_expansions(request, job);
            }
            AfterTry::Failed if cause.is_rejection() => self.close_parallels(request, job),
            AfterTry::Failed => self.fail_sequence(request, job),
            AfterTry::RetryNow | AfterTry::Resumed | AfterTry::RunAgain => self.make_runnable(request, job),
            AfterTry::Stopped | AfterTry::RetryAt(_) => {}
        }

        if let Some(error) = error {
            self.note_failure(request, job, &error);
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
        for next in runnable {
            self.make_runnable(request, next);
        }
    }

    /// Starts runnable jobs and hands out free slots. Then ends the request if no job is left to run, or
    /// hands it over if its owner may no longer run it.
    pub(crate) fn advance_request(&mut self, request: RequestId) {
        // The queue may also hold jobs of other requests.
        while let Some((queued_request, job)) = self.runnable.pop_front() {
            self.launch(queued_request, job);
        }
        self.hand_out_freed_slots();
        // The end of a child may have ended it.
        let Some(live) = self.live.get(&request) else { return };
        if let Some(owner) = live.progress.owner {
            let takes_unplaced_job = false;
            self.hand_out_slots(owner, takes_unplaced_job);
        }

        let live = self.request(request);
        let is_stopped = live.progress.stopped_at.is_some();
        let owner = live.progress.owner;
        let owner_may_continue = || owner.is_some_and(|owner| ownership::may_run(self.machines, live, owner));
        if is_stopped || owner_may_continue() {
            if live.is_over() {
                self.end(request);
            }
        } else if owner.is_some() && live.tally().running_on_owner() == 0 {
            self.hand_over(request);
        } else if owner.is_none() && live.is_over() {
            self.end(request); // Its last approval was rejected or timed out.
        }
    }

    /// Ends the open approvals of a request, and withdraws its jobs that wait to start.
    pub(super) fn withdraw_all(&mut self, request: RequestId) {
        let live = self.request(request);
        let places: Vec<JobPlace> = live.chain().places().collect();
        let why = live.stop_reason();
        self.end_approvals(request, &places, &why);

        let live = self.request(request);
        let withdrawn: Vec<JobPlace> = live.chain().places().filter(|job| is_withdrawn(live, *job)).collect();
        for job in withdrawn {
            self.record(WorkflowEvent::JobWithdrawn { request, job });
        }
    }

    /// Ends a request that has no job left to run.
    pub(crate) fn end(&mut self, request: RequestId) {
        let live = self.request(request);
        let state = match live.end_state() {
            // A failed item fails the request, because only a failed request keeps the outputs of its complete items
            // for a retry.
            RequestState::Complete if self.machines.allows(versions::V5) && live.has_failed_item() => {
                RequestState::Failed
            }
            state => state,
        };
        self.end_as(request, state);
    }

    /// Queues a job that may start if its owner has room. [`Self::advance_request`] starts it.
    pub(crate) fn make_runnable(&mut self, request: RequestId, job: JobPlace) {
        self.runnable.push_back((request, job));
    }

    /// Starts a job, completes it at once if it is a `noop`, or lets it wait for a slot.
    fn launch(&mut self, request: RequestId, job: JobPlace) {
        let Some(live) = self.live.get(&request) else { return };
        if live.is_placed(job) {
            return self.launch_placed(request, job);
        }
        let owner = live.progress.owner.filter(|owner| ownership::may_run(self.machines, live, *owner));
        let may_start = may_start_jobs(live) || self.is_final_noop_of_step(live, job);
        // The job stays as it is. After a stop it never starts; after a pause, or with a new owner, it is queued again.
        let Some(owner) = owner else { return };
        if !may_start || !live.may_launch(job) {
            return;
        }

        let (spec, current) = self.job(request, job);
        let needs_slot = takes_slot(&spec.job_type);
        let needs_lock = live.policy.lock(job).is_some();
        match current.phase {
            JobPhase::Pending | JobPhase::RetryWait { .. } if is_noop(&spec.job_type) => {
                let try_no = TryNo(current.try_no.0 + 1);
                // A `noop` starts and ends at the same time.
                let mut report =
                    TryReport::without_output(TryEnd::Complete, Arc::default(), self.at, self.at);
                report.skipped = live.policy.jobs.get(&job).is_some_and(|policy| policy.is_skipped);
                self.end_try(request, job, try_no, EndOfTry::reported(report));
            }
            JobPhase::Pending | JobPhase::RetryWait { .. }
                if needs_lock || (needs_slot && !self.has_slot(owner)) =>
            {
                self.record(WorkflowEvent::JobReady { request, job });
            }
            JobPhase::Ready if needs_slot || needs_lock => {} // It already waits for its slot or lock.
            JobPhase::Pending | JobPhase::Ready | JobPhase::RetryWait { .. } => self.start(request, job),
            JobPhase::Running { .. }
            | JobPhase::Overdue { .. }
            | JobPhase::Awaiting { .. }
            | JobPhase::Delegated { .. }
            | JobPhase::Complete
            | JobPhase::Failed
            | JobPhase::Stopped => {}
        }
    }

    /// Whether an incarnation has a free slot that no other job waits for.
    pub(crate) fn has_slot(&self, runner: Incarnation) -> bool {
        self.next_ready(runner).is_none()
            && ownership::slots_left(self.machines, &self.live, runner) > 0
            && self.next_unplaced(runner).is_none()
    }

    /// Starts the next try of a job on the owner, or on its host.
    pub(crate) fn start(&mut self, request: RequestId, job: JobPlace) {
        self.decide_offer(request, job);
        let (_, current) = self.job(request, job);
        let try_no = TryNo(current.try_no.0 + 1);
        self.record(WorkflowEvent::TryStarted { request, job, try_no, at: self.at });
    }

    /// Gives the free slots of an incarnation to the jobs that wait there, in order. With `takes_unplaced_job`, one
    /// slot may go to a job without a host. The auction places all other such jobs, so that they spread over the
    /// machines.
    pub(crate) fn hand_out_slots(&mut self, runner: Incarnation, mut takes_unplaced_job: bool) {
        mutant!("slot-not-handed-out", return);
        while ownership::slots_left(self.machines, &self.live, runner) > 0 {
            let unplaced = if takes_unplaced_job { self.next_unplaced(runner) } else { None };
            let candidates = [self.next_ready(runner), unplaced];
            let Some(turn) = candidates.into_iter().flatten().min() else { return };
            let (_, request, job) = turn;
            let job = self.place_of(request, job);
            if unplaced == Some(turn) {
                takes_unplaced_job = false;
                self.start_on(request, job, runner);
            } else {
                self.start(request, job);
            }
        }
    }

    /// The job that gets the next slot of an incarnation: by priority, then by the age of its request.
    fn next_ready(&self, runner: Incarnation) -> Option<SlotOrder> {
        let may_run =
            |(_, request, _): &SlotOrder| ownership::may_run(self.machines, self.request(*request), runner);
        let first_needing_no_memory = self.live.ready(runner).find(may_run);
        let first_needing_memory = self.live.next_with_memory(self.machines, runner);
        let first_without_lock = [first_needing_no_memory, first_needing_memory].into_iter().flatten().min();
        if !self.live.indexes.locks.has_next() {
            return first_without_lock;
        }
        let lock_waiters =
            self.live.startable_lock_waiters(self.machines).filter(|(_, incarnation)| *incarnation == runner);
        lock_waiters.filter_map(|(claim, _)| claim.turn()).chain(first_without_lock).min()
    }
}

/// Whether a stop withdraws this waiting job.
fn is_withdrawn(live: &LiveRequest, job: JobPlace) -> bool {
    let phase = live.job_at(job).phase;
    if mutant!("stop-forgets-retries") && matches!(phase, JobPhase::RetryWait { .. }) {
        return false;
    }
    match phase {
        JobPhase::Ready | JobPhase::RetryWait { .. } => true,
        // Its sequence was about to be retried, so this failure does not count.
        JobPhase::Failed => live.is_failing(job),
        JobPhase::Pending
        | JobPhase::Running { .. }
        | JobPhase::Overdue { .. }
        | JobPhase::Awaiting { .. }
        | JobPhase::Delegated { .. }
        | JobPhase::Complete
        | JobPhase::Stopped => false,
    }
}

/// Whether a request is neither stopped nor paused, so that its jobs may start.
pub(crate) fn may_start_jobs(live: &LiveRequest) -> bool {
    let is_stopped = live.progress.stopped_at.is_some();
    let is_paused = live.control.paused.is_some();
    mutant!("stop-checked-at-enqueue", return !is_paused);
    mutant!("pause-checked-nowhere", return !is_stopped);
    !is_stopped && !is_paused
}
