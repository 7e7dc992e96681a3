//! Keeps the [`LastRun`] of each trigger. A schedule that must not overlap waits for that request. So since version 5
//! it is one that still runs, if any does: a scheduled one, one of `trigger run`, or a retry.

use std::sync::Arc;

use super::{LastRun, Overlap, Trigger, TriggerSource, handle::changed};
use crate::{
    ids::RequestId,
    machine::{event::Event, state::State, versions},
    requests::{event::WorkflowEvent, policy::RequestPolicy},
};

/// Updates the last run of a trigger when one of its requests is retried or ends. If the trigger must not overlap and
/// another of its requests still runs, that one becomes the last run. `state` does not include the event yet.
pub(super) fn follow(state: &State, event: &Event) -> Option<Event> {
    let (name, last) = match event {
        Event::Workflow(WorkflowEvent::RequestCreated { request, policy, at, .. }) => {
            (schedule_of_retry(state, policy)?, LastRun { request: request.id, at: *at, ended: None })
        }
        Event::Workflow(WorkflowEvent::RequestEnded { request, state: ended, at, .. }) => {
            let name = state.requests.get(request)?.trigger()?;
            let last = state.triggers.get(name)?.last.filter(|last| last.request == *request)?;
            let still_running = if is_exclusive(state, name) {
                state.requests.of_trigger(name).find(|other| other.id() != *request)
            } else {
                None
            };
            let last = match still_running {
                Some(other) => LastRun { request: other.id(), at: other.progress.created_at, ended: None },
                None => LastRun { ended: Some((*ended, *at)), ..last },
            };
            (name, last)
        }
        _ => return None,
    };
    Some(changed(name, Trigger { last: Some(last), ..(**state.triggers.get(name)?).clone() }))
}

/// The request of a schedule beside which a retry with this policy must not start.
pub(crate) fn overlapped_by_retry(state: &State, policy: &RequestPolicy) -> Option<RequestId> {
    state.triggers.get(schedule_of_retry(state, policy)?)?.running()
}

/// If `policy` belongs to the retry of a request that a schedule started, and that schedule forbids overlapping
/// requests, returns the name of the schedule.
fn schedule_of_retry<'a>(state: &State, policy: &'a RequestPolicy) -> Option<&'a Arc<str>> {
    let is_retried_root = policy.retry_of.is_some() && policy.parent.is_none();
    if !is_retried_root {
        return None;
    }
    let origin = policy.origin.as_ref()?;
    origin.triggers.last().filter(|name| is_exclusive(state, name))
}

/// Whether a trigger is a schedule whose requests must not overlap. Always false before version 5.
fn is_exclusive(state: &State, name: &str) -> bool {
    let when = state.triggers.get(name).map(|trigger| &trigger.when);
    state.allows(versions::V5)
        && matches!(when, Some(TriggerSource::Cron { overlap: Overlap::Skip | Overlap::Wait, .. }))
}
