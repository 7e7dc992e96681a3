//! A try has one child request at most. It ends with that child, and a stop or a pause reaches the child in its entry.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::{RequestId, TryNo},
    requests::{build::chain::JobPlace, command::TryEnd, event::WorkflowEvent, request::RequestState},
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

type ParentTry = (RequestId, JobPlace, TryNo);

#[derive(Default)]
pub(crate) struct ChildrenFollowParents {
    /// The tries that have had a child.
    served: BTreeSet<ParentTry>,
    live: BTreeMap<RequestId, ParentTry>,
    /// The children that have ended before their tries. Empty between entries.
    ended: BTreeMap<ParentTry, RequestState>,
}

impl Invariant for ChildrenFollowParents {
    fn name(&self) -> &'static str {
        "a child starts once, is stopped with its parent, and does not outlive it"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let index = committed.index;
        for event in committed.workflow_events() {
            self.check_event(event).map_err(|found| format!("index {index}: {found}: {event:?}"))?;
        }
        self.check(committed).map_err(|found| format!("index {index}: {found}"))
    }
}

impl ChildrenFollowParents {
    /// Tracks the child request of each try. Fails if a try gets a second child, ends before its child, or completes
    /// although its child has not.
    fn check_event(&mut self, event: &WorkflowEvent) -> Result<(), String> {
        match event {
            WorkflowEvent::RequestCreated { request, policy, .. } => {
                let Some(parent) = policy.parent else { return Ok(()) };
                let parent_try = (parent.request, parent.job, parent.try_no);
                self.live.insert(request.id, parent_try);
                judged();
                let is_first_child = self.served.insert(parent_try);
                if !is_first_child {
                    return Err("the try has had a child".to_owned());
                }
            }
            WorkflowEvent::RequestEnded { request, state, .. } => {
                if let Some(parent_try) = self.live.remove(request) {
                    self.ended.insert(parent_try, *state);
                }
            }
            WorkflowEvent::TryEnded(ended) => {
                let parent_try = (ended.request, ended.job, ended.try_no);
                match self.ended.remove(&parent_try) {
                    None if self.served.contains(&parent_try) => return Err("its child is live".to_owned()),
                    Some(state)
                        if state != RequestState::Complete && ended.report.end == TryEnd::Complete =>
                    {
                        return Err(format!("its child has ended as {state:?}"));
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the state after an entry: no try outlives its child, no child outlives its parent, a stop has reached
    /// each child, and a pause has reached each new child.
    fn check(&mut self, committed: &Committed) -> Result<(), String> {
        if let Some((parent_try, _)) = self.ended.pop_first() {
            return Err(format!("{parent_try:?} continues after the end of its child"));
        }
        let requests = &committed.after.requests;
        for (id, (parent_id, job, _)) in &self.live {
            let Some((child, parent)) = requests.get(id).zip(requests.get(parent_id)) else {
                return Err(format!("request {id} has outlived its parent {parent_id}"));
            };
            // The first job of a request with `finally` has all other steps.
            let is_first_job = job.0 == 1;
            let is_closed_by_parent = parent.control.is_closing && is_first_job;
            let must_stop = parent.progress.stopped_at.is_some() || is_closed_by_parent;
            let is_stopping = child.progress.stopped_at.is_some() || child.control.is_closing;
            if must_stop && !is_stopping {
                return Err(format!("request {parent_id} is stopped, and its child {id} is not"));
            }
            let is_new = committed.before.requests.get(id).is_none();
            let misses_pause = parent.control.paused.is_some() && child.control.paused.is_none();
            if is_new && !is_stopping && misses_pause {
                return Err(format!("request {parent_id} is paused, and its new child {id} is not"));
            }
        }
        Ok(())
    }
}
