//! Finds the step that made a request fail and the steps that ran twice, and names the keys that would help.
//!
//! The advice follows the table in `docs/guides/running-steps.md#lost-and-drained-nodes`.

use std::time::Duration;

use capstan_model::{
    ids::RequestId,
    requests::{
        build::chain::JobPlace,
        request::RequestState,
        steps::{Action, Frame, FrameShape, GUARDED, Step, Workspace},
    },
};

use super::history::{FailureCause, JobFailure, JobRef, Repeat, RequestHistory};
use crate::trial::{
    FaultKind,
    finding::{Advice, Finding, FindingKind},
    input::written_name,
    seed::RunOutcome,
};

/// The job of `finally` in a request that has it.
const FINALLY_JOB: JobPlace = JobPlace(2);
/// A step with this `grace` outlasts every fault of a trial that leaves its process alive.
const LONG_GRACE: Duration = Duration::from_secs(3 * 60);

const ADD_RETRY: Advice = Advice::key("retry", "add `retry`, such as `retry: 3`");
const RAISE_RETRY: Advice = Advice::key("retry", "raise its `retry`");
const RAISE_TIMEOUT: Advice =
    Advice::key("timeout", "raise the `timeout`, which keeps running during an outage");
const ALLOW_REPEAT: Advice = Advice::key(
    "idempotent",
    "make the step safe to repeat, and add `idempotent: true`; it then runs again without using a `retry`",
);
const OUTLAST_OUTAGE: Advice = Advice::key(
    "grace",
    "set a `grace` that is longer than the outage, such as `grace: 3m`; or make the step safe to repeat, and add \
     `idempotent: true`",
);
const RETRY_WORKSPACE: Advice = Advice::key(
    "retry",
    "a workspace is lost with its machine: move `workspace: true` to a group of its steps, and give that a `retry`",
);
const SKIP_DOWN: Advice = Advice::key(
    "skip_down",
    "add `skip_down: true` and a `retry`, if the step may leave out a machine that is down",
);
const DECLARE_IDEMPOTENT: Advice = Advice::key(
    "idempotent",
    "make the step safe to repeat, and say so with `idempotent: true`; or remove the `retry` that repeats it",
);
const RAISE_GRACE: Advice =
    Advice::key("grace", "set a `grace` that is longer than a machine may hang, such as `grace: 5m`");

/// Derives the outcome of a run from its history. `obstacle` is the reason why the request has not ended.
pub(super) fn outcome(
    history: &RequestHistory,
    root: RequestId,
    fault: Option<FaultKind>,
    obstacle: Option<String>,
) -> RunOutcome {
    let analysis = RequestAnalysis { history, root, fault };
    let is_complete = analysis.is_complete(root);
    let has_finally = analysis.frame(root).is_some_and(|frame| frame.shape == FrameShape::Guarded);
    let finally = if has_finally { history.children.get(&(root, FINALLY_JOB)).copied() } else { None };
    let is_finally_complete = finally.is_some_and(|finally| analysis.is_complete(finally));

    let mut findings = Vec::new();
    if let Some(obstacle) = &obstacle {
        findings.push(analysis.about_request(
            FindingKind::Stuck,
            "did not end",
            obstacle,
            Advice::READ_TIMELINE,
        ));
    } else if !is_complete {
        findings.push(analysis.explain_failure(root));
        // The request gives only its first error, which hides a later one of `finally`.
        if let Some(finally) = finally
            && !is_finally_complete
        {
            findings.push(analysis.explain_failure(finally));
        }
    }
    let repeats = history.repeats.iter().filter(|repeat| history.root(repeat.job.0) == root);
    findings.extend(repeats.map(|repeat| analysis.explain_repeat(repeat)));
    findings.extend(history.failures.iter().filter_map(|failure| analysis.explain_tolerated(failure)));

    let reached = history.reached.iter().map(|job| analysis.written_name(*job).to_owned());
    RunOutcome {
        reached_steps: reached.collect(),
        is_complete,
        is_finally_complete: has_finally.then_some(is_finally_complete),
        error: obstacle.or_else(|| analysis.first_error()),
        findings,
        ..RunOutcome::default()
    }
}

struct RequestAnalysis<'a> {
    history: &'a RequestHistory,
    root: RequestId,
    fault: Option<FaultKind>,
}

impl RequestAnalysis<'_> {
    /// Returns the error of the root request. If that has completed, returns the first failure that it has tolerated.
    fn first_error(&self) -> Option<String> {
        if !self.is_complete(self.root) {
            return Some(self.error_of(self.root));
        }
        let mut failures = self.history.failures.iter();
        let tolerated = failures.find(|failure| self.history.root(failure.job.0) == self.root)?;
        Some(format!("{}: {}", self.name(tolerated.job), tolerated.error))
    }

    /// Descends through groups, lists and `request` steps to the step that has failed first.
    fn explain_failure(&self, request: RequestId) -> Finding {
        let error = self.error_of(request);
        let Some(position) = self.history.reasons.get(&request) else {
            // The request blames none of its steps.
            if self.history.timed_out.contains(&request) {
                return self.explain_timeout(request, &error);
            }
            return self.about_request(FindingKind::RequestFailed, "failed", &error, Advice::READ_TIMELINE);
        };

        let failure = &self.history.failures[*position];
        match self.history.children.get(&failure.job) {
            Some(child) if !self.is_complete(*child) => self.explain_failure(*child),
            _ => self.explain_step(failure),
        }
    }

    fn explain_timeout(&self, request: RequestId, error: &str) -> Finding {
        // A child request is reported as the step that has started it, unless that is the implicit group of a file with
        // `finally`.
        let group = self.history.parent(request).filter(|job| self.name(*job) != GUARDED);
        match group {
            Some(job) => self.about_step(FindingKind::TimedOut, job, "timed out", error, RAISE_TIMEOUT),
            None => self.about_request(FindingKind::TimedOut, "timed out", error, RAISE_TIMEOUT),
        }
    }

    /// Builds the finding for a step whose failure has failed its request, with advice that fits the cause.
    fn explain_step(&self, failure: &JobFailure) -> Finding {
        let JobFailure { job, cause, error } = failure;
        let (request, place) = *job;
        let has_retry = self.history.claims.spec(request, place).retry > 0;
        let (kind, what_happened, advice) = match cause {
            FailureCause::Program if has_retry => {
                (FindingKind::StepFailed, "failed in all its tries", RAISE_RETRY)
            }
            FailureCause::Program => (FindingKind::StepFailed, "failed, and has no retry", ADD_RETRY),
            FailureCause::Timeout => (FindingKind::TimedOut, "timed out", RAISE_TIMEOUT),
            FailureCause::Rejection => (
                FindingKind::ApprovalRejected,
                "was rejected",
                Advice::note("the stand-in file asks for that"),
            ),
            FailureCause::NotStarted => (
                FindingKind::StepNotStarted,
                "could not start",
                self.advice_for_placement(*job).unwrap_or(Advice::READ_TIMELINE),
            ),
            FailureCause::Other => (
                FindingKind::StepInterrupted,
                "lost its machine, and was not retried",
                self.advice_for_placement(*job)
                    .unwrap_or_else(|| self.advice_for_interruption(*job, has_retry)),
            ),
        };
        let consequence =
            if self.is_in_finally(*job) { "`finally` did not complete" } else { "the request failed" };
        self.about_step(kind, *job, &format!("{what_happened}, so {consequence}"), error, advice)
    }

    /// Returns advice if a step is bound to one machine, so that its own retries do not help. That is the case if it
    /// has a workspace, or runs on every machine.
    fn advice_for_placement(&self, job: JobRef) -> Option<Advice> {
        let (request, _) = job;
        let workspace = self.frame(request).map(|frame| frame.workspace);
        if matches!(workspace, Some(Workspace::Own | Workspace::Of(_))) {
            return Some(RETRY_WORKSPACE);
        }
        let is_everywhere =
            |job| self.step(job).and_then(|step| step.each.as_ref()).is_some_and(|each| each.is_everywhere);
        let runs_everywhere = is_everywhere(job) || self.history.parent(request).is_some_and(is_everywhere);
        runs_everywhere.then_some(SKIP_DOWN)
    }

    /// Returns the advice for a job that has lost its machine.
    fn advice_for_interruption(&self, job: JobRef, has_retry: bool) -> Advice {
        let is_in_steps_format = self.step(job).is_some();
        let may_become_idempotent = is_in_steps_format && !self.is_idempotent(job);
        if may_become_idempotent && self.lacks_grace(job) {
            OUTLAST_OUTAGE
        } else if may_become_idempotent {
            ALLOW_REPEAT
        } else if has_retry {
            RAISE_RETRY
        } else {
            ADD_RETRY
        }
    }

    /// Whether a longer `grace` would have let the step outlast the fault.
    fn lacks_grace(&self, job: JobRef) -> bool {
        let Some(step) = self.step(job) else { return false };
        let runs_command = matches!(step.action, Action::Script(_) | Action::Program(_));
        let is_short = step.grace.as_ref().is_none_or(|grace| grace.duration() < LONG_GRACE);
        runs_command && is_short && self.fault.is_some_and(FaultKind::spares_processes)
    }

    /// Returns a finding if the failed job belongs to the request of the trial, and its step has `continue_on_error`.
    fn explain_tolerated(&self, failure: &JobFailure) -> Option<Finding> {
        let JobFailure { job, error, .. } = failure;
        let (request, _) = *job;
        let is_tolerated = self.history.root(request) == self.root && self.step(*job)?.continue_on_error;
        let advice = Advice::note("`continue_on_error` lets its request go on, and complete");
        is_tolerated.then(|| self.about_step(FindingKind::FailureTolerated, *job, "failed", error, advice))
    }

    /// Builds the finding for a step that started again although its earlier process had not failed, or still ran.
    fn explain_repeat(&self, repeat: &Repeat) -> Finding {
        let is_spin_cycle_job = self.step(repeat.job).is_none();
        let advice = if is_spin_cycle_job {
            Advice::note("in Spin Cycle's format every job must be safe to start twice")
        } else if self.is_idempotent(repeat.job) {
            Advice::note("the step is idempotent, which allows that")
        } else if repeat.overlaps {
            RAISE_GRACE
        } else {
            DECLARE_IDEMPOTENT
        };
        let (kind, what_happened) = match repeat.overlaps {
            true => (FindingKind::TriesOverlapped, "started beside its own earlier try, whose machine hung"),
            false => (FindingKind::RanTwice, "ran twice, although its program had not failed"),
        };
        self.about_step(kind, repeat.job, what_happened, "", advice)
    }

    /// Builds a finding with the message "step NAME WHAT_HAPPENED". It also names the request type, if that differs
    /// from the type of the root request.
    fn about_step(
        &self,
        kind: FindingKind,
        job: JobRef,
        what_happened: &str,
        detail: &str,
        advice: Advice,
    ) -> Finding {
        let subject = self.name(job).to_owned();
        let (request, _) = job;
        let request_type = self.request_type(request);
        let is_of_root = request_type == self.request_type(self.root);
        let type_suffix = if is_of_root { String::new() } else { format!(" of {request_type}") };
        let message = format!("step {subject}{type_suffix} {what_happened}");
        Finding { kind, subject, message, detail: detail.to_owned(), advice }
    }

    fn about_request(&self, kind: FindingKind, what_happened: &str, detail: &str, advice: Advice) -> Finding {
        let subject = self.request_type(self.root).to_owned();
        let message = format!("the request {what_happened}");
        Finding { kind, subject, message, detail: detail.to_owned(), advice }
    }

    fn is_in_finally(&self, job: JobRef) -> bool {
        let mut ancestors = std::iter::successors(Some(job), |(request, _)| self.history.parent(*request));
        ancestors
            .any(|(request, _)| self.frame(request).is_some_and(|frame| frame.shape == FrameShape::Finally))
    }

    fn is_complete(&self, request: RequestId) -> bool {
        matches!(self.history.ends.get(&request), Some((RequestState::Complete, _)))
    }

    fn error_of(&self, request: RequestId) -> String {
        match self.history.ends.get(&request) {
            Some((_, Some(error))) => error.to_string(),
            Some((state, None)) => format!("it ended as {}", state.name()),
            None => "it has not ended".to_owned(),
        }
    }

    fn is_idempotent(&self, (request, job): JobRef) -> bool {
        self.history.claims.spec(request, job).idempotent
    }

    fn name(&self, (request, job): JobRef) -> &str {
        &self.history.claims.spec(request, job).name
    }

    /// In Spin Cycle's format, a job has the name of its node.
    fn written_name(&self, job: JobRef) -> &str {
        self.step(job).map_or_else(|| self.name(job), |step| written_name(&step.name))
    }

    fn request_type(&self, request: RequestId) -> &str {
        &self.history.claims.created(request).request_type
    }

    /// `None` in Spin Cycle's format.
    fn step(&self, (request, job): JobRef) -> Option<&Step> {
        self.frame(request)?.step(job)
    }

    fn frame(&self, request: RequestId) -> Option<&Frame> {
        self.history.claims.policy(request).frame.as_deref()
    }
}
