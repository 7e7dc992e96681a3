//! The rules that only steps have at the end of a try: outputs, `continue_on_error` and `finally`.

use std::sync::Arc;

use super::{draft::RequestDraft, stop::GUARDED_JOB};
use crate::{
    ids::{RequestId, TryNo},
    machine::versions,
    requests::{
        build::chain::JobPlace,
        command::{TryEnd, TryReport},
        event::{AfterTry, WorkflowEvent},
        job::{JobPhase, Mark, is_child},
        json::JsonText,
        request::{LiveRequest, RequestState},
        steps::{FrameShape, STATE, Step},
        tries::shortened,
    },
};

impl LiveRequest {
    /// The step that a job runs.
    pub fn step(&self, job: JobPlace) -> Option<&Step> {
        self.policy.frame.as_ref()?.step(job)
    }

    pub(crate) fn shape(&self) -> Option<&FrameShape> {
        self.policy.frame.as_ref().map(|frame| &frame.shape)
    }

    /// Whether a try must not be repeated without using a retry. A drain waits for it.
    pub(crate) fn is_unrepeatable(&self, job: JobPlace) -> bool {
        self.policy.frame.is_some() && !self.chain().job(job).idempotent
    }

    /// Applies the rules of steps to an ended try, and returns the corrected `then`. Puts the outputs, artifact and
    /// state that later steps may read into `report`. A failed step counts as complete if `continue_on_error` or
    /// `finally` needs the request to continue.
    pub(super) fn apply_step_rules(&self, job: JobPlace, report: &mut TryReport, then: AfterTry) -> AfterTry {
        let Some(step) = self.step(job) else { return then };

        let is_final = matches!(then, AfterTry::Complete | AfterTry::Failed | AfterTry::Stopped);
        // The outputs of a group are those of its complete steps, however it has ended.
        let has_outputs =
            is_final && (report.end == TryEnd::Complete || is_child(&self.chain().job(job).job_type));
        let mut keeps_outputs = has_outputs;
        let mut passes_artifact = is_final;
        mutant!("output-of-failed-try", keeps_outputs = true);
        mutant!("artifact-of-failed-step-lost", passes_artifact = has_outputs);
        if !keeps_outputs {
            report.job_data.clear();
        }
        if passes_artifact {
            step.pass_on_artifact(report);
        }

        // The steps inside a skipped group count as skipped too.
        if report.skipped {
            for inner in step.with_inner().skip(1).filter(|inner| inner.outputs.contains(STATE)) {
                report.job_data.insert(inner.output_key(STATE), JsonText::string("SKIPPED"));
            }
        }

        let mut precedes_finally = self.has_finally() && job == GUARDED_JOB;
        if is_final && step.outputs.contains(STATE) {
            let state = match then {
                AfterTry::Complete if report.skipped => "SKIPPED",
                AfterTry::Complete => "COMPLETE",
                AfterTry::Stopped => "STOPPED",
                _ => "FAIL",
            };
            report.job_data.insert(step.output_key(STATE), JsonText::string(state));
            if precedes_finally {
                report.job_data.insert(step.output_key("error"), JsonText::string(&report.error));
            }
        }

        mutant!("finally-lost-at-takeover", precedes_finally &= self.progress.epoch.0 <= 1);
        match then {
            AfterTry::Failed | AfterTry::Stopped if precedes_finally => AfterTry::Complete,
            AfterTry::Failed if step.continue_on_error || self.shape() == Some(&FrameShape::Finally) => {
                AfterTry::Complete
            }
            then => then,
        }
    }

    /// The state of a request whose jobs are all complete. Some of them may have failed before `finally`, or
    /// in it.
    pub(crate) fn end_state_if_all_complete(&self) -> RequestState {
        if !matches!(self.shape(), Some(FrameShape::Guarded | FrameShape::Finally)) {
            return RequestState::Complete;
        }
        let affects_outcome = |job: &JobPlace| self.step(*job).is_some_and(|step| !step.continue_on_error);
        let worst_mark =
            self.chain().places().filter(affects_outcome).filter_map(|job| self.job_at(job).mark).max();
        match worst_mark {
            Some(Mark::Failed) => RequestState::Failed,
            Some(Mark::Stopped) => RequestState::Stopped,
            Some(Mark::Skipped) | None => RequestState::Complete,
        }
    }

    /// Whether a job is an item that never starts, because another one has failed.
    pub(super) fn is_abandoned(&self, job: JobPlace) -> bool {
        let is_item = matches!(self.shape(), Some(FrameShape::Each { .. }));
        let has_never_started = || self.job_at(job).try_no == TryNo(0);
        self.tally.failed > 0 && is_item && has_never_started()
    }

    /// Whether it can complete although this job fails. The failure of an item always fails its step.
    pub(super) fn tolerates_failure(&self, job: JobPlace) -> bool {
        let is_item = matches!(self.shape(), Some(FrameShape::Each { .. } | FrameShape::Single));
        !is_item && self.step(job).is_some_and(|step| step.continue_on_error)
    }

    /// Turns the error of a job into the error of its request, by prefixing the name of the job or item where that
    /// helps. `None` if the job does not make the request fail.
    pub(crate) fn failure(&self, job: JobPlace, error: &str) -> Option<Arc<str>> {
        let has_failed =
            self.job_at(job).phase == JobPhase::Failed || self.job_at(job).mark == Some(Mark::Failed);
        if !has_failed || self.tolerates_failure(job) {
            return None;
        }
        let name = &self.chain().job(job).name;
        let item = self.policy.frame.as_ref().and_then(|frame| frame.item(job));
        let text = match (self.shape(), item) {
            (Some(FrameShape::Single), _) => error.to_string(),
            (Some(FrameShape::Guarded), _) if job == GUARDED_JOB => error.to_string(),
            (Some(FrameShape::Each { .. }), Some(item)) => {
                format!("item {item:.60}: {error}", item = item.as_str())
            }
            _ => format!("{name}: {error}"),
        };
        Some(shortened(&text.into()))
    }
}

impl RequestDraft<'_> {
    /// Whether a job is the `noop` behind the inner steps or the items of a step. A pause or a stop must not hold it
    /// back: the step would time out or count as stopped, although all its work is done.
    pub(super) fn is_final_noop_of_step(&self, live: &LiveRequest, job: JobPlace) -> bool {
        self.machines.allows(versions::V5)
            && live.policy.is_end_of_step(job)
            && live.control.timed_out_at.is_none()
            && live.policy.parent.is_some_and(|parent| !self.request(parent.request).has_finally())
    }

    /// Records why a request fails. A request with steps keeps its first failure. A request in Spin Cycle's format
    /// keeps the last one, because the retry of a sequence undoes earlier failures. Before cluster version 5, only
    /// child requests record a failure, and always the first.
    pub(super) fn note_failure(&mut self, request: RequestId, job: JobPlace, error: &str) {
        let live = self.request(request);
        let is_first_failure = live.control.error.is_none();
        let is_spin_cycle_format = live.policy.frame.is_none();
        let is_child_request = live.policy.parent.is_some();
        let may_record = if self.machines.allows(versions::V5) {
            is_first_failure || is_spin_cycle_format
        } else {
            is_first_failure && is_child_request
        };
        if may_record && let Some(error) = live.failure(job, error) {
            self.record(WorkflowEvent::FailureNoted { request, error });
        }
    }

    /// Withdraws the items that wait for a slot or a lock, after the first one has failed.
    pub(super) fn abandon_items(&mut self, request: RequestId) {
        let live = self.request(request);
        if live.tally.failed != 1 || live.policy.frame.is_none() {
            return;
        }
        let waits = |job: &JobPlace| live.job_at(*job).phase == JobPhase::Ready && live.is_abandoned(*job);
        let waiting: Vec<JobPlace> = live.chain().places().filter(waits).collect();
        for job in waiting {
            self.record(WorkflowEvent::JobWithdrawn { request, job });
        }
    }
}
