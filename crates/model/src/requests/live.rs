//! All live requests. Events change them and their indexes together. Their rows follow at the end of each
//! entry.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    ops::{Bound, RangeInclusive},
    sync::Arc,
};

use imbl::OrdMap;

use super::{
    archive_rows,
    build::chain::JobPlace,
    command::TryEnd,
    event::{AfterTry, EndedTry, WorkflowEvent},
    indexes::{FIRST_JOB, FIRST_REQUEST, Indexes, JobKey},
    job::{Job, JobPhase, Mark, is_approval},
    placement::{hosts::HostOf, locks::Rank},
    request::{LiveRequest, RequestProgress, RequestState},
    run::{control::Pause, sequence},
    tries,
};
use crate::{
    ids::{Epoch, Incarnation, JobId, RequestId},
    machine::rows::RowSink,
    requests::archive::ArchiveCursor,
    time::Timestamp,
};

/// The requests that have not ended, by id.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LiveRequests {
    pub(super) by_id: OrdMap<RequestId, Arc<LiveRequest>>,
    pub(super) indexes: Indexes,
    /// Requests whose second row is still to come; empty outside a load.
    pub(super) loading: BTreeMap<RequestId, RequestProgress>,
}

impl LiveRequests {
    pub fn get(&self, id: &RequestId) -> Option<&LiveRequest> {
        self.by_id.get(id).map(|live| &**live)
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Whether no request has changed between two states. Compares only pointers, so it also returns `false`
    /// after a change that was undone.
    pub fn is_unchanged(&self, before: &Self) -> bool {
        self.by_id.ptr_eq(&before.by_id)
    }

    /// By id.
    pub fn iter(&self) -> impl Iterator<Item = &LiveRequest> {
        self.by_id.values().map(|live| &**live)
    }

    /// Returns the requests that an incarnation owns, ordered by id.
    pub fn owned_by(&self, owner: Incarnation) -> impl Iterator<Item = &LiveRequest> {
        let from = (owner, FIRST_REQUEST);
        self.indexes
            .by_owner
            .range(from..)
            .take_while(move |(other, _)| *other == owner)
            .filter_map(|(_, id)| self.get(id))
    }

    /// The requests of an earlier incarnation of the same node, by id.
    pub(super) fn owned_by_earlier(&self, incarnation: Incarnation) -> impl Iterator<Item = &LiveRequest> {
        let first = Incarnation { node: incarnation.node, boot: 0, nonce: 0 };
        self.indexes
            .by_owner
            .range((first, FIRST_REQUEST)..(incarnation, FIRST_REQUEST))
            .filter_map(|(_, id)| self.get(id))
    }

    /// Returns the live requests in a state, ordered by id.
    pub fn in_state(&self, state: RequestState) -> impl Iterator<Item = &LiveRequest> {
        let from = (state, FIRST_REQUEST);
        self.indexes
            .by_state
            .range(from..)
            .take_while(move |(other, _)| *other == state)
            .filter_map(|(_, id)| self.get(id))
    }

    /// The roots that belong to a trigger, by id.
    pub(crate) fn of_trigger<'a>(&'a self, trigger: &'a Arc<str>) -> impl Iterator<Item = &'a LiveRequest> {
        let from = self.indexes.by_trigger.range((trigger.clone(), FIRST_REQUEST)..);
        from.take_while(move |(other, _)| other == trigger).filter_map(|(_, id)| self.get(id))
    }

    /// Newest first, then by id.
    pub fn newest_first(&self) -> impl Iterator<Item = &LiveRequest> {
        self.indexes.by_creation.iter().filter_map(|(_, id)| self.get(id))
    }

    /// From a place in the order of lists on.
    pub(crate) fn newest_first_from(&self, first: ArchiveCursor) -> impl Iterator<Item = &LiveRequest> {
        let range = (Bound::Included(first.as_pair()), Bound::Unbounded);
        self.indexes.by_creation.range(range).filter_map(|(_, id)| self.get(id))
    }

    /// Those whose ids are in a range, newest first.
    pub(crate) fn with_ids(&self, ids: RangeInclusive<RequestId>) -> impl Iterator<Item = &LiveRequest> {
        self.by_id.range(ids).rev().map(|(_, live)| &**live)
    }

    pub fn owned_count(&self, owner: Incarnation) -> u32 {
        self.indexes.owned.get(&owner).copied().unwrap_or(0)
    }

    /// The slots that the running tries of an incarnation take.
    pub fn slots_taken(&self, owner: Incarnation) -> u32 {
        self.indexes.slots_taken.get(&owner).copied().unwrap_or(0)
    }

    /// The jobs without a lock that wait for a slot of this incarnation, in the order in which they get one.
    pub(super) fn ready(&self, owner: Incarnation) -> impl Iterator<Item = (Rank, RequestId, JobId)> {
        let ready = self.indexes.ready.range((owner, Reverse(u8::MAX), FIRST_REQUEST, FIRST_JOB)..);
        ready
            .take_while(move |(other, ..)| *other == owner)
            .map(|(_, rank, request, job)| (*rank, *request, *job))
    }

    /// Applies one event, and writes its rows in the archive. [`Self::write_changes`] writes the live rows.
    pub(crate) fn evolve(&mut self, event: &WorkflowEvent, sink: &mut RowSink) {
        self.evolve_into(event, Some(sink));
    }

    /// Applies one event to a copy that has no rows.
    pub(super) fn apply_to_copy(&mut self, event: &WorkflowEvent) {
        self.evolve_into(event, None);
    }

    /// Applies one event to the live requests and their indexes. With a `sink`, also writes its archive rows.
    fn evolve_into(&mut self, event: &WorkflowEvent, sink: Option<&mut RowSink>) {
        match event {
            WorkflowEvent::RequestCreated { request, policy, data, at } => {
                let mut live = LiveRequest::new(request.clone(), RequestProgress::new(*at));
                live.set_policy(policy.clone());
                live.keep_jobs(data);
                self.insert(live, sink);
            }
            WorkflowEvent::RequestOwned { request, owner, at } => {
                self.change_request(*request, |LiveRequest { policy, progress, control, .. }| {
                    // Time without an owner does not count towards the timeout.
                    if let Some(since) = progress.suspended_at
                        && policy.timeout.is_some()
                    {
                        control.unowned += at.since(since);
                    }
                    progress.owner = Some(*owner);
                    progress.epoch = next_epoch(progress);
                    progress.started_at.get_or_insert(*at);
                    progress.suspended_at = None;
                });
            }
            WorkflowEvent::RequestSuspended { request, at } => {
                self.change_request(*request, |LiveRequest { progress, .. }| {
                    progress.owner = None;
                    progress.suspended_at = Some(*at);
                });
            }
            WorkflowEvent::RequestStopped { request, at } => {
                self.change_request(*request, |live| {
                    live.progress.stopped_at.get_or_insert(*at);
                });
            }
            WorkflowEvent::RequestTimedOut { request, at } => {
                self.change_request(*request, |live| {
                    live.progress.stopped_at.get_or_insert(*at);
                    live.control.timed_out_at = Some(*at);
                });
            }
            WorkflowEvent::RequestPaused { request, by, at } => {
                self.change_request(*request, |live| {
                    live.control.paused = Some(Pause { by: by.clone(), since: *at });
                });
            }
            WorkflowEvent::RequestResumed { request, .. } => {
                self.change_request(*request, |live| {
                    live.control.paused = None;
                    live.control.pause_ends_at = None;
                });
            }
            WorkflowEvent::PauseLimited { request, until } => {
                self.change_request(*request, |live| live.control.pause_ends_at = Some(*until));
            }
            WorkflowEvent::FailureNoted { request, error } => {
                self.live_mut(*request).control.error = Some(error.clone());
            }
            WorkflowEvent::TryOverdue { request, job } => {
                self.change_job(*request, *job, |job, kind| {
                    let JobPhase::Running { since } = job.phase else {
                        panic!("only a running try is overdue")
                    };
                    job.enter(JobPhase::Overdue { since }, kind);
                });
            }
            WorkflowEvent::ApprovalDecided { request, job, try_no, decision } => {
                self.note_decision(*request, *job, *try_no, decision, sink);
            }
            WorkflowEvent::JobReady { request, job } => {
                self.change_job(*request, *job, |job, kind| job.enter(JobPhase::Ready, kind));
            }
            WorkflowEvent::TryStarted { request, job, try_no, at } => {
                self.change_job(*request, *job, |job, kind| {
                    let since = *at;
                    let phase = if is_approval(kind) {
                        JobPhase::Awaiting { since }
                    } else {
                        JobPhase::Running { since }
                    };
                    job.enter(phase, kind);
                    job.try_no = *try_no;
                });
            }
            WorkflowEvent::JobWithdrawn { request, job } => {
                self.change_job(*request, *job, |job, kind| {
                    // A job that never ran in this try of its sequence counts as not reached.
                    let has_not_run = job.phase == JobPhase::Ready && job.tries_failed == 0;
                    let phase = if has_not_run { JobPhase::Pending } else { JobPhase::Stopped };
                    job.enter(phase, kind);
                });
            }
            WorkflowEvent::TryEnded(ended) => self.end_try(ended, sink),
            WorkflowEvent::ExpansionsAdmitted { request, parallel, admitted } => {
                self.change_parallel(*request, *parallel, |progress| progress.admitted = *admitted);
            }
            WorkflowEvent::ParallelClosed { request, parallel } => {
                self.change_parallel(*request, *parallel, |progress| progress.closed = true);
            }
            WorkflowEvent::SequenceFailed { request, sequence } => {
                self.fail_sequence(*request, *sequence);
            }
            WorkflowEvent::SequenceReset { request, sequence, retry_at } => {
                self.reset_sequence(*request, *sequence, *retry_at);
            }
            WorkflowEvent::RequestEnded { request, state, at, .. } => {
                self.archive(*request, *state, *at, sink);
            }
            WorkflowEvent::RequestDue { request } => {
                self.change_request(*request, |live| live.control.is_due = true);
            }
            WorkflowEvent::RequestAdmitted { request } => {
                self.change_request(*request, |live| live.control.is_admitted = true);
            }
            WorkflowEvent::RequestSuperseded { request, by } => {
                self.change_request(*request, |live| live.control.superseded_by = Some(*by));
            }
            WorkflowEvent::RequestClosing { request } => {
                self.change_request(*request, |live| live.control.is_closing = true);
            }
            WorkflowEvent::TryDelegated { request, job } => {
                self.change_job(*request, *job, |job, kind| {
                    let since = job.phase.since().expect("only a running try is delegated");
                    job.enter(JobPhase::Delegated { since }, kind);
                });
            }
            WorkflowEvent::FamilyGrew { request, jobs } => self.live_mut(*request).control.jobs_below += jobs,
            WorkflowEvent::ChildRejected { request, job } => {
                self.live_mut(*request).control.rejected.insert(*job);
            }
            WorkflowEvent::HostChanged { request, of, host } => self.change_host(*request, *of, *host),
        }
    }

    pub(super) fn live_mut(&mut self, request: RequestId) -> &mut LiveRequest {
        Arc::make_mut(self.by_id.get_mut(&request).expect("events are about live requests"))
    }

    fn insert(&mut self, mut live: LiveRequest, sink: Option<&mut RowSink>) {
        live.tally = tally(&live);
        if let Some(sink) = sink {
            archive_rows::write_created(&live, sink);
        }
        self.indexes.add_all(&live);
        let known = self.by_id.insert(live.id(), Arc::new(live));
        assert!(known.is_none(), "a request is created once");
    }

    /// Changes the fields of a request other than its jobs, checks the state transition, and updates the indexes.
    pub(super) fn change_request(&mut self, request: RequestId, change: impl FnOnce(&mut LiveRequest)) {
        let live = Arc::make_mut(self.by_id.get_mut(&request).expect("events are about live requests"));
        let before = live.clone();
        change(live);
        let from = before.state();
        let to = live.state();
        assert!(from == to || from.may_become(to), "request {request} went from {from:?} to {to:?}");
        self.indexes.remove_request(&before);
        self.indexes.add_request(live);
        self.indexes.reindex_jobs(&before, live);
    }

    /// Applies `change` to one job, and updates the counts, host row and indexes that depend on it. The closure also
    /// gets the job type.
    pub(super) fn change_job(
        &mut self,
        request: RequestId,
        place: JobPlace,
        change: impl FnOnce(&mut Job, &str),
    ) {
        let live = Arc::make_mut(self.by_id.get_mut(&request).expect("events are about live requests"));
        let spec = live.created.chain.job(place);
        let mut key = JobKey::new(live, place, spec);
        let bytes_before = live.grown_bytes();

        let job = live.jobs.get_mut(place.0 as usize).expect("a chain has a job at each of its places");
        let before = job.clone();
        change(job, &spec.job_type);

        live.tally.remove(&before, key.is_placed());
        live.tally.add(job, key.is_placed());
        let has_ended = before.phase.runs() && !job.phase.runs();
        if has_ended {
            sequence::note_end(&live.created.chain, &mut live.failing, place);
        }

        self.indexes.remove_job(&key, &before);
        let needs_host = job.phase.runs() || job.phase == JobPhase::Ready;
        if key.is_placed() && (has_ended || !needs_host) {
            live.hosts.remove(&HostOf::Job(place));
            key.runner = None;
        }
        self.indexes.add_job(&key, job);
        self.indexes.resize_family(live.root(), bytes_before, live.grown_bytes());
    }

    /// Moves a job to the phase that follows its ended try, and writes the rows of the try. A complete job passes its
    /// data on to its successors.
    fn end_try(&mut self, ended: &EndedTry, sink: Option<&mut RowSink>) {
        let EndedTry { request, job: place, try_no, report, then, .. } = ended;
        let output_bytes = report.stdout.stored_bytes() + report.stderr.stored_bytes();
        let live = self.get(request).expect("events are about live requests");
        // Read these first, because the change of the job clears them.
        let started_at = live.job_at(*place).phase.since();
        let runner = live.runs_on(*place);

        self.change_job(*request, *place, |job, kind| {
            let next = match then {
                AfterTry::Complete => JobPhase::Complete,
                AfterTry::Failed => JobPhase::Failed,
                AfterTry::Stopped => JobPhase::Stopped,
                AfterTry::RetryAt(until) => JobPhase::RetryWait { until: *until },
                AfterTry::RetryNow | AfterTry::Resumed | AfterTry::RunAgain => JobPhase::Ready,
            };
            job.enter(next, kind);
            job.try_no = *try_no;
            job.mark = match report.end {
                _ if *then != AfterTry::Complete => None,
                TryEnd::Complete => report.skipped.then_some(Mark::Skipped),
                TryEnd::Stopped | TryEnd::StoppedItself => Some(Mark::Stopped),
                TryEnd::Failed | TryEnd::Unknown | TryEnd::KilledStopping | TryEnd::CutOff => {
                    Some(Mark::Failed)
                }
            };
            let has_failed = matches!(then, AfterTry::Failed | AfterTry::RetryAt(_) | AfterTry::RetryNow);
            job.tries_failed += u32::from(has_failed);
            job.tries_lost += u32::from(*then == AfterTry::RunAgain);
            if *then == AfterTry::RunAgain && mutant!("retries-renewed-by-loss") {
                job.tries_failed = 0;
            }
            job.output_bytes += output_bytes as u64;
            if !report.job_data.is_empty() {
                job.data.merge(&Arc::new(report.job_data.clone()).into());
            }
        });

        let live = self.get(request).expect("events are about live requests");
        if let Some(sink) = sink {
            archive_rows::write_try(live, ended, sink);
            tries::write(live, ended, (started_at, runner), sink);
        }

        if matches!(then, AfterTry::Complete) {
            // Clone only the immutable part. While a clone of the request exists, each change below would copy jobs.
            let created = live.created.clone();
            let data = live.passed_on(*place);
            for successor in &created.chain.job(*place).successors {
                self.change_job(*request, *successor, |job, _| job.complete_parent(&data));
            }
            if let Some(parallel) = created.chain.parallels().ended_by(*place) {
                self.change_parallel(*request, parallel, |progress| progress.complete += 1);
            }
        }
    }

    /// Removes an ended request from the live requests and their indexes, and writes its archive rows.
    fn archive(
        &mut self,
        request: RequestId,
        state: RequestState,
        at: Timestamp,
        sink: Option<&mut RowSink>,
    ) {
        let live = self.by_id.remove(&request).expect("events are about live requests");
        let from = live.progress.state();
        assert!(
            state.is_end() && from.may_become(state),
            "request {request} ended from {from:?} as {state:?}"
        );
        assert_eq!(live.tally.active, 0, "request {request} ended with active jobs");
        self.indexes.remove_request(&live);
        if let Some(sink) = sink {
            archive_rows::write_finished(&live, state, at, sink);
        }
    }

    /// Builds the indexes again from the requests.
    pub(super) fn rebuild_indexes(&self) -> Indexes {
        let mut indexes = Indexes::default();
        for live in self.iter() {
            indexes.add_all(live);
        }
        indexes
    }
}

fn next_epoch(progress: &RequestProgress) -> Epoch {
    if mutant!("epoch-kept") && progress.started_at.is_some() {
        return progress.epoch;
    }
    Epoch(progress.epoch.0 + 1)
}

/// Counts the jobs of a request again.
pub(super) fn tally(live: &LiveRequest) -> super::request::PhaseCounts {
    let mut tally = super::request::PhaseCounts::default();
    for (place, job) in live.chain().places().zip(&live.jobs) {
        tally.add(job, live.is_placed(place));
    }
    tally
}
