//! If a try does not count, its node stopped it because of a drain or a shutdown, or has never accepted it.
//! A try that only starts a child request is accepted when that exists.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ids::NodeId,
    machine::event::Event,
    requests::{
        event::{AfterTry, WorkflowEvent},
        job::is_child,
    },
};

use crate::{
    Committed, Invariant,
    claims::{Claims, Try},
    verdicts::judged,
};

#[derive(Default)]
pub(crate) struct ResumedAfterDrain {
    claims: Claims,
    delegated: BTreeSet<Try>,
    /// The log index up to which a node was last unavailable; `u64::MAX` while it is.
    unavailable_until: BTreeMap<NodeId, u64>,
}

impl Invariant for ResumedAfterDrain {
    fn name(&self) -> &'static str {
        "a try that does not count was not accepted, or stopped by a drain or a shutdown"
    }

    /// Tracks until when each node was drained or shutting down, and checks the events of requests against that.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        for event in &committed.events {
            match event {
                Event::NodeDrained { node, draining: true } => {
                    self.unavailable_until.insert(*node, u64::MAX);
                }
                Event::NodeLeaving { incarnation } => {
                    self.unavailable_until.insert(incarnation.node, u64::MAX);
                }
                Event::NodeDrained { node, draining: false } => {
                    self.unavailable_until.insert(*node, committed.index);
                }
                Event::NodeJoined(joined) => {
                    let node = joined.incarnation.node;
                    let is_drained = committed.after.record(node).is_some_and(|record| record.draining);
                    if !is_drained && let Some(unavailable_until) = self.unavailable_until.get_mut(&node) {
                        *unavailable_until = committed.index.min(*unavailable_until);
                    }
                }
                Event::Workflow(event) => self.record(committed.index, event)?,
                _ => {}
            }
        }
        Ok(())
    }
}

impl ResumedAfterDrain {
    /// Tracks the tries and their child requests. Fails if a try ends as `Resumed`, which does not count, although it
    /// was accepted and its node has been available ever since the claim.
    fn record(&mut self, index: u64, event: &WorkflowEvent) -> Result<(), String> {
        // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
        drop(self.claims.record(index, event));
        if let WorkflowEvent::TryDelegated { request, job, .. } = event
            && let Some((job_id, try_no)) = self.claims.newest_try(*request, *job)
        {
            self.delegated.insert((*request, job_id, try_no));
        }

        let WorkflowEvent::TryEnded(ended) = event else { return Ok(()) };
        if ended.then != AfterTry::Resumed {
            return Ok(());
        }
        let spec = self.claims.spec(ended.request, ended.job);
        let name = (ended.request, spec.id, ended.try_no);
        let lacks_its_child = is_child(&spec.job_type) && !self.delegated.contains(&name);
        let Some(claim) = self.claims.of(&name) else { return Ok(()) };
        let unavailable_until = self.unavailable_until.get(&claim.owner.node).copied().unwrap_or(0);
        judged();
        let was_unavailable_since_claim = unavailable_until >= claim.index;
        if claim.is_offered || lacks_its_child || was_unavailable_since_claim {
            return Ok(());
        }
        Err(format!("index {index} ends {name:?}, claimed as {claim:?}, without a drain: {:?}", ended.report))
    }
}
