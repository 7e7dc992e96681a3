//! Stops of requests. A stop reaches all children, and lets the steps of `finally` run.

use super::{
    draft::RequestDraft,
    handle::{self, RequestDecision},
};
use crate::{
    ids::RequestId,
    machine::{reply::CommandOutput, state::State},
    requests::{
        LiveRequests, build::chain::JobPlace, command::StopRequest, event::WorkflowEvent,
        request::LiveRequest, steps::FrameShape,
    },
    time::Timestamp,
};

/// The job with all steps of a request that has `finally`.
pub(crate) const GUARDED_JOB: JobPlace = JobPlace(1);

impl LiveRequest {
    /// Whether it has `finally`.
    pub(crate) fn has_finally(&self) -> bool {
        matches!(self.shape(), Some(FrameShape::Guarded))
    }

    /// Whether it is paused, and `finally` comes after this job.
    pub(super) fn holds_back_finally(&self, job: JobPlace) -> bool {
        self.has_finally() && job == GUARDED_JOB && self.control.paused.is_some()
    }

    /// Whether a stop has ended the steps of this job, while the request itself continues for `finally`.
    pub(super) fn is_stopped_before_finally(&self, job: JobPlace) -> bool {
        self.control.is_closing && job == GUARDED_JOB
    }
}

impl LiveRequests {
    /// The child with all steps of a request that has `finally`.
    pub(super) fn guarded_child(&self, request: RequestId) -> Option<&LiveRequest> {
        self.children(request)
            .find(|child| child.policy.parent.is_some_and(|parent| parent.job == GUARDED_JOB))
    }
}

/// Stops a request. Waiting jobs are withdrawn, and the owner stops the running ones. A repeat changes nothing.
pub(crate) fn stop_request(state: &State, at: Timestamp, stop: &StopRequest) -> RequestDecision {
    let is_repeat = handle::find(state, stop.request)?.progress.stopped_at.is_some();
    let mut draft = RequestDraft::new(state, at);
    draft.stop(stop.request, stop.force);
    let ended = draft.live.get(&stop.request).is_none();
    sometimes!("a request is stopped twice", is_repeat);
    sometimes!("a stop ends a request without running jobs", ended);
    sometimes!("a stop finds tries that run", !ended && !is_repeat);
    Ok((CommandOutput::RequestStopping { ended }, draft.into_events()))
}

impl RequestDraft<'_> {
    /// Stops a request and its descendants. With `force`, no steps of `finally` run.
    pub(crate) fn stop(&mut self, request: RequestId, force: bool) {
        let Some(live) = self.live.get(&request) else { return };
        // A request that never had an owner has run nothing, so it skips `finally`.
        let has_started = live.progress.started_at.is_some();
        let runs_finally = live.has_finally() && has_started && !force;
        if live.progress.stopped_at.is_some() {
            // A repeated stop matters only with `force`, which also ends the `finally` of descendants.
            if force {
                self.stop_children(request, force);
            }
        } else if runs_finally {
            self.stop_before_finally(request);
        } else {
            self.record(WorkflowEvent::RequestStopped { request, at: self.at });
            self.stop_remaining_work(request, force);
        }
    }

    /// Ends the waiting work of a request that is being stopped.
    pub(super) fn stop_remaining_work(&mut self, request: RequestId, force: bool) {
        self.withdraw_all(request);
        self.stop_children(request, force);
        self.advance_request(request);
    }

    fn stop_children(&mut self, request: RequestId, force: bool) {
        mutant!("stop-misses-child", return);
        for child in self.children(request) {
            self.stop(child, force);
        }
    }

    /// Stops the steps before `finally`, and lets `finally` run. It also resumes a paused request, or `finally` would
    /// never start.
    fn stop_before_finally(&mut self, request: RequestId) {
        if !self.request(request).control.is_closing {
            self.record(WorkflowEvent::RequestClosing { request });
        }
        let guarded_child = self.live.guarded_child(request).map(LiveRequest::id);
        if let Some(child) = guarded_child {
            let force = false;
            self.stop(child, force);
        }
        let no_caller = "".into();
        self.resume(request, &no_caller);
    }
}
