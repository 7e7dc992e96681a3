//! Live requests as actors and the API read them.

use std::sync::Arc;

use super::{
    LiveRequests,
    archive_rows::FinishedJob,
    build::chain::{JobPlace, JobSpec},
    command::{CreateRequest, TryId},
    indexes::{FIRST_JOB, FIRST_REQUEST, OwnedJob},
    job::{Job, JobPhase},
    json::JsonText,
    output,
    placement::ownership,
    request::{LiveRequest, RequestState},
    trace::TraceParent,
};
use crate::{
    ids::{Epoch, Incarnation, JobId, RequestId, TryNo},
    machine::state::State,
    requests::archive::ArchiveCursor,
    time::Timestamp,
};

/// A request as lists show it, live or finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestSummary {
    pub id: RequestId,
    /// The name of its spec.
    pub request_type: Arc<str>,
    pub title: Option<Arc<str>>,
    /// The caller that created it; empty without authentication.
    pub user: Arc<str>,
    pub state: RequestState,
    /// In log time.
    pub created_at: Timestamp,
    /// When it got its first owner, in log time.
    pub started_at: Option<Timestamp>,
    /// In log time.
    pub finished_at: Option<Timestamp>,
    pub total_jobs: u32,
    /// Only complete jobs.
    pub finished_jobs: u32,
    pub owner: Option<Incarnation>,
}

/// A request with its args and jobs, live or finished.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestDetail {
    pub summary: RequestSummary,
    /// Type, user, args and chain, as created.
    pub created: Arc<CreateRequest>,
    /// The result of each job, in the order of the chain.
    pub jobs: Vec<FinishedJob>,
}

/// A try that an incarnation has to run, according to State.
#[derive(Debug, Clone, Copy)]
pub struct RunningTry<'a> {
    /// A report repeats it.
    pub id: TryId,
    pub live: &'a LiveRequest,
    pub place: JobPlace,
    pub spec: &'a JobSpec,
    /// The job's row, with its data and the start of the try.
    pub job: &'a Job,
    /// Whether it runs on a host, and not on the owner as such. Then `id` names the host and its epoch.
    pub is_placed: bool,
    /// Whether its node has to stop it: with its request, because the node hands over its work, or at its
    /// timeout.
    pub stop_requested: bool,
    /// The bytes of each of its streams that may be kept.
    pub stream_bytes_max: usize,
    /// That of its request.
    pub trace_parent: Option<TraceParent>,
}

/// A job between two tries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryWait {
    /// When the next try may start, in log time.
    pub until: Timestamp,
    /// The try that failed. The command that starts the next one names it.
    pub id: TryId,
}

impl RequestSummary {
    /// Its place in the order of lists: the next page begins after it.
    pub fn place(&self) -> ArchiveCursor {
        ArchiveCursor::of(self.created_at, self.id)
    }
}

impl LiveRequest {
    pub fn summary(&self) -> RequestSummary {
        RequestSummary {
            id: self.id(),
            request_type: self.created.request_type.clone(),
            title: self.policy.title.clone(),
            user: self.created.user.clone(),
            state: self.state(),
            created_at: self.progress.created_at,
            started_at: self.progress.started_at,
            finished_at: None,
            total_jobs: self.total_jobs(),
            finished_jobs: self.tally().complete,
            owner: self.progress.owner,
        }
    }

    pub fn detail(&self) -> RequestDetail {
        RequestDetail {
            summary: self.summary(),
            created: self.created.clone(),
            jobs: self.jobs().map(|(_, job)| FinishedJob::of(job)).collect(),
        }
    }

    /// Identifies a job's newest try under the current owner.
    fn try_id(&self, owner: Incarnation, job: JobId, try_no: TryNo) -> TryId {
        TryId { request: self.id(), job, try_no, epoch: self.progress.epoch, incarnation: owner }
    }

    /// The incarnation and the epoch that the report of a running job has to name.
    pub(super) fn runner(&self, job: JobPlace) -> (Option<Incarnation>, Epoch) {
        let Some(mut host) = self.host(job) else { return (self.progress.owner, self.progress.epoch) };
        mutant!("placed-try-takes-owner-epoch", host.epoch = self.progress.epoch);
        (Some(host.incarnation), host.epoch)
    }
}

/// The work of a request's owner: tries that are not placed, and all retries that wait.
impl LiveRequest {
    /// Whether `owner` owns this request, and has a job of it to run or to retry.
    pub fn has_work_for(&self, owner: Incarnation) -> bool {
        let tally = self.tally();
        let is_paused = self.control.paused.is_some();
        let will_retry = tally.retrying > 0 && !is_paused;
        self.progress.owner == Some(owner) && (tally.running_on_owner() > 0 || will_retry)
    }

    /// Returns the jobs that the owner has to act on, in the order of the chain: those between two tries, and those
    /// that run on the owner itself.
    pub fn work(&self) -> Vec<JobPlace> {
        self.chain()
            .places()
            .zip(&self.jobs)
            .filter(|(at, job)| job.phase.is_between_tries() || (job.phase.runs() && !self.is_placed(*at)))
            .map(|(at, _)| at)
            .collect()
    }

    /// The jobs whose work differs from that in an earlier version of this request, in the order of the
    /// chain. `None` if something has changed that concerns all jobs.
    pub fn work_changed_since(&self, before: &Self) -> Option<Vec<JobPlace>> {
        let is_request_unchanged =
            self.progress == before.progress && self.control.paused == before.control.paused;
        let differs = |old: &Job, new: &Job| {
            (is_work(old.phase) || is_work(new.phase)) && (old.phase, old.try_no) != (new.phase, new.try_no)
        };
        let is_owners_work = |job: &JobPlace| {
            !self.is_placed(*job)
                || [before, self].iter().any(|live| live.job_at(*job).phase.is_between_tries())
        };
        if !is_request_unchanged {
            return None;
        }
        Some(self.changed_jobs(before, differs).into_iter().filter(is_owners_work).collect())
    }
}

fn is_work(phase: JobPhase) -> bool {
    phase.runs() || phase.is_between_tries()
}

/// A job that waits for a decision.
#[derive(Debug, Clone, Copy)]
pub struct AwaitingJob<'a> {
    pub spec: &'a JobSpec,
    pub try_no: TryNo,
    /// In log time.
    pub since: Timestamp,
    /// When it fails without a decision; `None` is never.
    pub deadline: Option<Timestamp>,
}

impl AwaitingJob<'_> {
    /// The question from the spec; empty if it has none.
    pub fn message(&self) -> String {
        self.spec.args.get("message").and_then(JsonText::to_text).unwrap_or_default()
    }
}

impl LiveRequest {
    /// The jobs that wait for a decision, in the order of their ids.
    pub fn awaiting(&self) -> impl Iterator<Item = AwaitingJob<'_>> {
        let jobs = self.chain().places().zip(self.jobs());
        jobs.filter_map(|(place, (spec, job))| self.awaited(place, spec, job))
    }

    /// Describes the approval that a job waits for, or returns `None` if it does not wait for one.
    pub(super) fn awaited<'a>(
        &self,
        place: JobPlace,
        spec: &'a JobSpec,
        job: &Job,
    ) -> Option<AwaitingJob<'a>> {
        let JobPhase::Awaiting { since } = job.phase else { return None };
        Some(AwaitingJob { spec, try_no: job.try_no, since, deadline: self.try_deadline(place) })
    }
}

impl LiveRequest {
    /// Whether a job has ended and no other try of it follows. A later failure may still reset its sequence.
    pub fn has_ended(&self, job: JobPlace) -> bool {
        let ended =
            matches!(self.job_at(job).phase, JobPhase::Complete | JobPhase::Failed | JobPhase::Stopped);
        ended && !self.is_failing(job)
    }

    /// Whether a running try has to stop whichever node owns the request: the request was stopped, or the try is
    /// overdue.
    fn has_to_stop(&self, job: &Job) -> bool {
        let is_stopped = self.progress.stopped_at.is_some();
        mutant!("overdue-not-passed-on", return is_stopped);
        is_stopped || matches!(job.phase, JobPhase::Overdue { .. })
    }
}

impl State {
    /// Returns those tries of [`Self::running_under`] that `host` runs because they were placed on it.
    pub fn placed_under(&self, host: Incarnation) -> impl Iterator<Item = RunningTry<'_>> {
        let hands_over = self.hands_over(host);
        let placed = self.requests.placed_on(host.node).filter(move |(runner, ..)| *runner == host);
        placed.map(move |job| self.view_of_running_job(job, hands_over))
    }

    /// The tries that an incarnation has to run as an owner or a host, in the order of request and job.
    pub fn running_under(&self, owner: Incarnation) -> impl Iterator<Item = RunningTry<'_>> {
        self.running_from(owner, FIRST_REQUEST)
    }

    /// The tries of one request that an incarnation has to run, in the order of their jobs.
    pub fn running_of(&self, owner: Incarnation, request: RequestId) -> impl Iterator<Item = RunningTry<'_>> {
        self.running_from(owner, request).take_while(move |running| running.id.request == request)
    }

    /// The try of one job that an incarnation has to run.
    pub fn running_try(&self, owner: Incarnation, request: RequestId, job: JobId) -> Option<RunningTry<'_>> {
        let runs = self.requests.indexes.running.contains(&(owner, request, job));
        runs.then(|| self.view_of_running_job((owner, request, job), self.hands_over(owner)))
    }

    /// Returns the tries that `owner` has to run, from the request `first` on.
    fn running_from(&self, owner: Incarnation, first: RequestId) -> impl Iterator<Item = RunningTry<'_>> {
        let hands_over = self.hands_over(owner);
        let running = self.requests.indexes.running.range((owner, first, FIRST_JOB)..);
        running
            .take_while(move |(runner, ..)| *runner == owner)
            .map(move |job| self.view_of_running_job(*job, hands_over))
    }

    /// Builds the view of a job from the index of running jobs. `hands_over` says whether the requests of `owner` go to
    /// other nodes.
    fn view_of_running_job(&self, (owner, request, job_id): OwnedJob, hands_over: bool) -> RunningTry<'_> {
        let live = self.requests.indexed(&request);
        let place = live.chain().place(job_id).expect("indexes name jobs of their request's chain");
        let spec = live.chain().job(place);
        let row = live.job_at(place);

        // A drain waits for steps that are not idempotent, and for requests whose workspace is on its node.
        let drain_waits_for_try = || live.is_unrepeatable(place) || ownership::may_run(self, live, owner);
        let may_finish_during_drain = || ownership::is_draining_but_up(self, owner) && drain_waits_for_try();
        let survives_restart = || {
            mutant!("restart-stops-steps", return false);
            self.awaits_successor(owner) && !live.grace(place).is_zero()
        };
        let (_, epoch) = live.runner(place);
        let stops_for_handover = hands_over && !may_finish_during_drain() && !survives_restart();
        RunningTry {
            live,
            place,
            id: TryId { epoch, ..live.try_id(owner, job_id, row.try_no) },
            is_placed: live.is_placed(place),
            spec,
            job: row,
            stop_requested: stops_for_handover || live.has_to_stop(row),
            stream_bytes_max: output::stream_bytes_max(live.tally().output_bytes),
            trace_parent: live.created.trace_parent,
        }
    }

    /// Whether an owner has to stop its tries, because its requests go to other nodes.
    fn hands_over(&self, owner: Incarnation) -> bool {
        !ownership::may_start(self, owner)
    }
}

impl LiveRequests {
    /// The jobs of an incarnation's requests that wait between two tries, the earliest first.
    pub fn retries_under(&self, owner: Incarnation) -> impl Iterator<Item = RetryWait> {
        let retries = self.indexes.retries.range((owner, Timestamp::ZERO, FIRST_REQUEST, FIRST_JOB)..);
        retries.take_while(move |(runner, ..)| *runner == owner).map(move |(_, _, request, job)| {
            self.retry_wait(owner, *request, *job).expect("the index names jobs that wait for a retry")
        })
    }

    /// Returns until when a job waits for its next try. Returns `None` if it does not wait, or if the wait is not
    /// indexed under `owner`.
    pub fn retry_wait(&self, owner: Incarnation, request: RequestId, job: JobId) -> Option<RetryWait> {
        let live = self.get(&request)?;
        let (_, row) = live.job(job)?;
        let JobPhase::RetryWait { until } = row.phase else { return None };
        let waits = self.indexes.retries.contains(&(owner, until, request, job));
        waits.then(|| RetryWait { until, id: live.try_id(owner, job, row.try_no) })
    }

    fn indexed(&self, request: &RequestId) -> &LiveRequest {
        self.get(request).expect("indexes name live requests")
    }
}

impl Job {
    /// The try shown to callers: between two tries, the next one's number.
    pub fn shown_try(&self) -> u32 {
        let next = matches!(self.phase, JobPhase::RetryWait { .. } | JobPhase::Ready);
        self.try_no.0 + u32::from(next)
    }
}
