//! Pausing: none of the jobs of a paused request starts, and no wait between tries ends. Running jobs
//! continue to their end.

use super::{
    chain::JobPlace,
    command::{PauseRequest, ResumeRequest},
    draft::Draft,
    event::WorkflowEvent,
    handle::{self, Decision},
    request::LiveRequest,
};
use crate::{ids::RequestId, rejection::Rejection, reply::CommandOutput, state::State, time::Timestamp};

/// A repeat changes nothing.
pub(crate) fn pause(state: &State, at: Timestamp, pause: &PauseRequest) -> Decision {
    handle::check_caller(&pause.by)?;
    let (request, by) = (pause.request, pause.by.clone());
    let live = find(state, request)?;
    if live.control.paused.is_some() {
        return Ok((CommandOutput::Done, vec![]));
    }
    sometimes!("a request is paused while its jobs run", live.tally().running > 0);
    let mut draft = Draft::new(state, at);
    draft.record(WorkflowEvent::RequestPaused { request, by, at });
    Ok((CommandOutput::Done, draft.into_events()))
}

/// A request that is not paused stays as it is.
pub(crate) fn resume(state: &State, at: Timestamp, resume: &ResumeRequest) -> Decision {
    handle::check_caller(&resume.by)?;
    let (request, by) = (resume.request, resume.by.clone());
    let live = find(state, request)?;
    if live.control.paused.is_none() {
        return Ok((CommandOutput::Done, vec![]));
    }
    let mut draft = Draft::new(state, at);
    draft.record(WorkflowEvent::RequestResumed { request, by });
    let mut frontier: Vec<JobPlace> = draft.request(request).frontier().collect();
    if mutant!("resume-starts-nothing") {
        frontier.clear();
    }
    sometimes!("a request that is resumed has something to start", !frontier.is_empty());
    frontier.into_iter().for_each(|job| draft.make_runnable(request, job));
    draft.settle(request);
    Ok((CommandOutput::Done, draft.into_events()))
}

/// A request that can be paused. One that is being stopped starts no jobs anyway.
fn find(state: &State, request: RequestId) -> Result<&LiveRequest, Rejection> {
    let live = handle::find(state, request)?;
    if live.progress.stopped_at.is_some() {
        return Err(Rejection::Stopping { request });
    }
    Ok(live)
}
