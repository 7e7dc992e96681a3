//! Decides whether a job is complete, retried or failed when a try of it ends.

use std::{sync::Arc, time::Duration};

use capstan_types::spin_cycle::TryCause;

use crate::{
    machine::state::State,
    requests::{
        build::chain::{JobPlace, JobSpec},
        command::{TryEnd, TryReport},
        event::AfterTry,
        job::{JOB_DATA_BYTES_MAX, Job, JobPhase, is_child, is_noop},
        json::{self, JsonMap},
        request::LiveRequest,
        spec::{Backoff, Wait},
    },
    time::Timestamp,
};

/// After a lost node, a job may run again this many times without using a retry.
const RUNS_AGAIN_MAX: u32 = 3;

/// The cause of the end of a try.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// It ended by itself, or because its request was stopped.
    Reported,
    /// It ended while its node was being drained, probably because of that; or its offer was withdrawn.
    Drained,
    Lost,
    /// It timed out.
    Overdue,
    /// It was an approval, and was rejected.
    Rejected,
    /// Its child request ended.
    Child {
        /// Whether an approval of the child was rejected, which rules out a retry.
        is_rejected: bool,
        /// Whether the child failed with the error of one of its steps.
        repeats_error: bool,
    },
}

impl Cause {
    /// The cause in the log of the try.
    pub(super) fn to_try_cause(self, report: &TryReport) -> Option<TryCause> {
        match self {
            // `NodeLost` warns readers that output may be missing. A host that has lost its lease, but still reports
            // the try, ends it as `CutOff` and sends the output, so that try gets no such warning.
            Self::Lost if report.end == TryEnd::Failed => Some(TryCause::NodeLost),
            Self::Child { repeats_error: true, .. } => Some(TryCause::InnerStep),
            _ => None,
        }
    }

    pub(super) fn is_rejection(self) -> bool {
        matches!(self, Self::Rejected | Self::Child { is_rejected: true, .. })
    }
}

/// Decides what follows an ended try: the job is complete, failed or stopped, or runs again. Rewrites the end and the
/// error in `report` if a stop, a drain or a timeout caused them.
pub(super) fn after_try(
    live: &LiveRequest,
    job: JobPlace,
    report: &mut TryReport,
    mut cause: Cause,
    at: Timestamp,
) -> AfterTry {
    mutant!("rejected-is-asked-again", cause = if cause.is_rejection() { Cause::Reported } else { cause });
    let is_request_stopped = live.progress.stopped_at.is_some();
    // A stop does not hide the failure of a child.
    let has_child_failed = matches!(cause, Cause::Child { .. }) && report.end == TryEnd::Failed;
    if cause.is_rejection() || (is_request_stopped && has_child_failed) {
        return AfterTry::Failed;
    }

    if cause == Cause::Overdue {
        fail_overdue(live, job, report);
    }
    let is_drained = cause == Cause::Drained && !is_request_stopped;
    let counts_as_stopped = match report.end {
        // A job that has to be killed for a user's stop has failed. For a drain it has not.
        TryEnd::KilledStopping => is_drained,
        TryEnd::Failed | TryEnd::Unknown | TryEnd::CutOff => is_drained || is_request_stopped,
        _ => false,
    };
    if counts_as_stopped {
        report.end = TryEnd::Stopped;
    }
    let stop_reason = live.stop_reason();
    if report.end == TryEnd::Stopped && !stop_reason.is_empty() {
        report.error = stop_reason;
    }
    report.end = match report.end {
        TryEnd::CutOff => TryEnd::Failed,
        TryEnd::StoppedItself => TryEnd::Stopped,
        end => end,
    };

    let spec = live.chain().job(job);
    let current = live.job_at(job);
    let runs_again = cause == Cause::Lost && runs_again(spec, current);
    let could_not_start = report.started_at == Timestamp::ZERO;
    match report.end {
        TryEnd::Complete => AfterTry::Complete,
        // No job starts in a sequence that will be reset, so the job waits for the reset.
        TryEnd::Failed | TryEnd::Unknown | TryEnd::KilledStopping | TryEnd::CutOff
            if live.is_failing(job) =>
        {
            AfterTry::Failed
        }
        TryEnd::Stopped | TryEnd::StoppedItself if live.is_failing(job) => AfterTry::Stopped,
        TryEnd::Stopped if is_drained => AfterTry::Resumed,
        TryEnd::Stopped | TryEnd::StoppedItself => AfterTry::Stopped,
        TryEnd::KilledStopping => AfterTry::Failed,
        TryEnd::Failed | TryEnd::Unknown | TryEnd::CutOff if runs_again => AfterTry::RunAgain,
        // A job that could not be started will not start the next time either.
        TryEnd::Failed | TryEnd::Unknown | TryEnd::CutOff if could_not_start => AfterTry::Failed,
        TryEnd::Failed | TryEnd::Unknown | TryEnd::CutOff => {
            after_failure(spec, current, live.policy.job_backoff(job), at)
        }
    }
}

/// Whether a job whose node was lost runs again without using a retry.
fn runs_again(spec: &JobSpec, current: &Job) -> bool {
    let has_budget = current.tries_lost < RUNS_AGAIN_MAX;
    mutant!("lost-try-run-again", return has_budget);
    // A job that starts a child request can only be lost before the child begins, so it has run nothing. It always
    // runs again, so that such a loss cannot fail `finally`.
    let has_run_nothing = is_child(&spec.job_type);
    has_run_nothing || (has_budget && spec.idempotent)
}

/// Corrects the report of a try that timed out. The try counts as failed, even if it reports success. Only while the
/// request is being stopped does an end other than success stay as reported.
fn fail_overdue(live: &LiveRequest, job: JobPlace, report: &mut TryReport) {
    let could_not_start = report.started_at == Timestamp::ZERO && report.end == TryEnd::Failed;
    if live.progress.stopped_at.is_none() || report.end == TryEnd::Complete {
        report.end = TryEnd::Failed;
    }
    // A try that could not start keeps its own error, which is more useful than the timeout.
    if !could_not_start {
        report.error = timeout_error(live, job);
    }
}

/// The error in the log of a try that timed out.
fn timeout_error(live: &LiveRequest, job: JobPlace) -> Arc<str> {
    let after = live.policy.try_timeout(job).map_or("", |timeout| &**timeout.text());
    let undecided = matches!(live.job_at(job).phase, JobPhase::Awaiting { .. });
    let why = if undecided { ": nobody decided" } else { "" };
    format!("timed out after {after}{why}").into()
}

impl LiveRequest {
    /// The error in the log of a try that was stopped with its request; empty if a user stopped it.
    pub(super) fn stop_reason(&self) -> Arc<str> {
        match (&self.policy.timeout, self.control.timed_out_at) {
            (Some(timeout), Some(_)) => format!("the request timed out after {timeout}").into(),
            _ => Arc::default(),
        }
    }
}

/// Decides whether a failed job is retried, and when. A `noop` is never retried.
fn after_failure(spec: &JobSpec, current: &Job, backoff: Option<&Backoff>, at: Timestamp) -> AfterTry {
    let mut retries = spec.retry;
    let mut earlier_waits = current.tries_failed;
    mutant!("retry-off-by-one", retries += 1);
    mutant!("wait-does-not-grow", earlier_waits = 0);
    let mut wait = wait_after(spec.retry_wait.as_ref(), backoff, earlier_waits);
    mutant!("retry-wait-zero", wait = Duration::ZERO);
    if current.tries_failed >= retries || is_noop(&spec.job_type) {
        AfterTry::Failed
    } else if wait.is_zero() {
        AfterTry::RetryNow
    } else {
        AfterTry::RetryAt(at.after(wait))
    }
}

/// The wait before the next try, after `waits` others.
pub(super) fn wait_after(wait: Option<&Wait>, backoff: Option<&Backoff>, waits: u32) -> Duration {
    let wait = wait.map_or(Duration::ZERO, Wait::duration);
    backoff.map_or(wait, |backoff| backoff.wait_after(wait, waits))
}

/// Fails a try whose job data would exceed the state budget, or would give its job or a successor more than
/// [`JOB_DATA_BYTES_MAX`]. In the first two cases, it also drops the data from the report.
pub(super) fn enforce_data_limits(state: &State, live: &LiveRequest, job: JobPlace, report: &mut TryReport) {
    let stored = &*live.job_at(job).data;
    if stored.is_empty() && report.job_data.is_empty() {
        return;
    }

    let merged: JsonMap =
        stored.iter().chain(&report.job_data).map(|(name, value)| (name.clone(), value.clone())).collect();
    let merged_bytes = json::size(&merged);
    let passes_on = report.end == TryEnd::Complete && !live.policy.data_stays;
    let successors = if passes_on { &live.chain().job(job).successors[..] } else { &[] };

    // Each successor gets a copy of the merged data.
    let added_bytes = json::size(&report.job_data) + merged_bytes * successors.len();

    if let Err(budget) = state.admit_job_data(live.root(), added_bytes as u64) {
        report.job_data.clear();
        fail(
            report,
            &format!(
                "its outputs or job data would take too much of the state budget; pass less, or give {} more memory",
                state.name(budget.node)
            ),
        );
    } else if merged_bytes > JOB_DATA_BYTES_MAX {
        report.job_data.clear();
        fail(report, &format!("the job would have more than {JOB_DATA_BYTES_MAX} bytes of job data"));
    } else {
        let would_overflow =
            |next: &&JobPlace| merged_bytes + size_of_kept_data(live, **next, &merged) > JOB_DATA_BYTES_MAX;
        if let Some(overflowing_job) = successors.iter().find(would_overflow) {
            let name = &live.chain().job(*overflowing_job).name;
            fail(report, &format!("job {name} would get more than {JOB_DATA_BYTES_MAX} bytes of job data"));
        }
    }
}

/// Returns the size of the data of `job` that remains when a parent passes on `merged`. Entries with a name in
/// `merged` are overwritten, so they do not count.
fn size_of_kept_data(live: &LiveRequest, job: JobPlace, merged: &JsonMap) -> usize {
    let data = &live.job_at(job).data;
    let kept = data.iter().filter(|(name, _)| !merged.contains_key(*name));
    kept.map(|(name, value)| name.len() + value.as_str().len()).sum()
}

fn fail(report: &mut TryReport, error: &str) {
    if report.end == TryEnd::Complete {
        report.end = TryEnd::Failed;
    }
    report.error = error.into();
}
