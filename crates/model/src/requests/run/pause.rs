//! Pausing: none of the jobs of a paused request starts, and no wait between tries ends. Running jobs
//! continue to their end.

use std::sync::Arc;

use super::{
    draft::RequestDraft,
    handle::{self, RequestDecision},
};
use crate::{
    ids::RequestId,
    machine::{rejection::Rejection, reply::CommandOutput, state::State, versions},
    requests::{
        build::chain::JobPlace,
        command::{PauseRequest, ResumeRequest},
        event::WorkflowEvent,
        request::LiveRequest,
    },
    time::Timestamp,
};

/// Pauses a request. A repeat changes nothing.
pub(crate) fn pause(state: &State, at: Timestamp, pause: &PauseRequest) -> RequestDecision {
    handle::check_caller(&pause.by)?;
    let live = find(state, pause.request)?;
    if live.control.is_closing && state.allows(versions::V5) {
        return Err(Rejection::Stopping { request: pause.request });
    }
    sometimes!(
        "a request is paused while its jobs run",
        live.control.paused.is_none() && live.tally().running > 0
    );
    let mut draft = RequestDraft::new(state, at);
    draft.pause(pause.request, &pause.by);
    Ok((CommandOutput::Done, draft.into_events()))
}

/// Resumes a request. One that is not paused stays as it is.
pub(crate) fn resume(state: &State, at: Timestamp, resume: &ResumeRequest) -> RequestDecision {
    handle::check_caller(&resume.by)?;
    find(state, resume.request)?;
    let mut draft = RequestDraft::new(state, at);
    draft.resume(resume.request, &resume.by);
    Ok((CommandOutput::Done, draft.into_events()))
}

impl RequestDraft<'_> {
    /// Pauses a request and its descendants. Those that are being stopped continue to their end.
    pub(crate) fn pause(&mut self, request: RequestId, by: &Arc<str>) {
        let live = self.request(request);
        if live.control.paused.is_none() && live.progress.stopped_at.is_none() {
            self.record(WorkflowEvent::RequestPaused { request, by: by.clone(), at: self.at });
            for child in self.children(request) {
                self.pause(child, by);
            }
        }
    }

    /// Resumes a request and its descendants.
    pub(super) fn resume(&mut self, request: RequestId, by: &Arc<str>) {
        if self.live.get(&request).is_none_or(|live| live.control.paused.is_none()) {
            return;
        }
        self.record(WorkflowEvent::RequestResumed { request, by: by.clone() });
        let mut frontier: Vec<JobPlace> = self.request(request).frontier().collect();
        mutant!("resume-starts-nothing", frontier.clear());
        sometimes!("a request that is resumed has something to start", !frontier.is_empty());
        for job in frontier {
            self.make_runnable(request, job);
        }
        self.advance_request(request);
        for child in self.children(request) {
            self.resume(child, by);
        }
    }
}

/// Finds a request that can be paused. Refuses one that is being stopped, which starts no jobs anyway.
fn find(state: &State, request: RequestId) -> Result<&LiveRequest, Rejection> {
    let live = handle::find(state, request)?;
    if live.progress.stopped_at.is_some() {
        return Err(Rejection::Stopping { request });
    }
    Ok(live)
}
