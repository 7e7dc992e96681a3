//! The state in which a request ends follows from its jobs. A request that timed out has failed.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ids::RequestId,
    machine::versions,
    requests::{
        build::chain::JobPlace,
        command::TryEnd,
        event::{AfterTry, WorkflowEvent},
        request::RequestState,
        steps::FrameShape,
    },
};

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

/// Complete if every job is; stopped if a user stopped it and no job failed; otherwise failed. Steps
/// before `finally` and in it let later ones run, but their ends still count. Since version 5, so do those of items.
#[derive(Default)]
pub(crate) struct EndsFollowJobs {
    claims: Claims,
    requests: BTreeMap<RequestId, Jobs>,
}

#[derive(Debug, Default)]
struct Jobs {
    complete: BTreeSet<JobPlace>,
    failed: BTreeSet<JobPlace>,
    /// The real ends of the steps and items that failed or were stopped, but let later ones run.
    passed_over: Vec<AfterTry>,
    is_stopped: bool,
    is_out_of_time: bool,
}

impl Invariant for EndsFollowJobs {
    fn name(&self) -> &'static str {
        "the state in which a request ends follows from its jobs"
    }

    /// Tracks the complete and failed jobs of each request. When a request ends, derives its final state from them, and
    /// fails if the log has another.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        for event in committed.workflow_events() {
            // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
            drop(self.claims.record(committed.index, event));
            let request = event.request();
            let jobs = self.requests.entry(request).or_default();
            match event {
                WorkflowEvent::RequestCreated { .. } => jobs.complete.extend(self.claims.kept(request)),
                WorkflowEvent::TryEnded(ended) => {
                    let real_end = self.claims.real_end(ended);
                    if real_end == AfterTry::Complete && ended.report.end != TryEnd::Complete {
                        return Err(format!("index {}: a job is complete by {ended:?}", committed.index));
                    }
                    let decides_request_state =
                        self.claims.policy(request).frame.as_ref().is_some_and(|frame| {
                            let is_guarded = matches!(frame.shape, FrameShape::Guarded | FrameShape::Finally);
                            let must_succeed =
                                || frame.step(ended.job).is_some_and(|step| !step.continue_on_error);
                            runs_items(&frame.shape) || (is_guarded && must_succeed())
                        });
                    if decides_request_state && real_end != ended.then {
                        jobs.passed_over.push(real_end);
                    }
                    match ended.then {
                        AfterTry::Complete => jobs.complete.insert(ended.job),
                        AfterTry::Failed => jobs.failed.insert(ended.job),
                        _ => false,
                    };
                }
                WorkflowEvent::SequenceReset { sequence, .. } => {
                    for job in self.claims.created(request).chain.members(*sequence) {
                        jobs.complete.remove(job);
                        jobs.failed.remove(job);
                    }
                }
                WorkflowEvent::JobWithdrawn { job, .. } => {
                    jobs.failed.remove(job);
                }
                WorkflowEvent::RequestStopped { .. } => jobs.is_stopped = true,
                WorkflowEvent::RequestTimedOut { .. } => jobs.is_out_of_time = true,
                WorkflowEvent::RequestEnded { state, .. } => {
                    let Jobs { complete, failed, passed_over, is_stopped, is_out_of_time } = &*jobs;
                    let frame = self.claims.policy(request).frame.as_ref();
                    let has_items = frame.is_some_and(|frame| runs_items(&frame.shape));
                    let are_all_complete = complete.len() == self.claims.created(request).chain.len();
                    let expected = if are_all_complete {
                        match &passed_over[..] {
                            [] => RequestState::Complete,
                            // Before version 5, a list is complete although items have failed.
                            _ if has_items && !committed.after.allows(versions::V5) => RequestState::Complete,
                            ends if ends.contains(&AfterTry::Failed) => RequestState::Failed,
                            _ => RequestState::Stopped,
                        }
                    } else if *is_stopped && !is_out_of_time && failed.is_empty() {
                        RequestState::Stopped
                    } else {
                        RequestState::Failed
                    };
                    judged();
                    if *state != expected {
                        return Err(format!(
                            "index {}: {event:?}, and not {expected:?}: {jobs:?}",
                            committed.index
                        ));
                    }
                    self.requests.remove(&request);
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn runs_items(shape: &FrameShape) -> bool {
    matches!(shape, FrameShape::Each { .. } | FrameShape::Single)
}
