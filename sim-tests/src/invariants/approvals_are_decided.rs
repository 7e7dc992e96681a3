//! An approval ends by a decision, by its timeout, or because the cluster stops it. A rejection is final. No
//! process runs for an approval.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::{claims::Claims, verdicts::judged};
use capstan_model::{
    ids::{JobId, RequestId, TryNo},
    requests::{
        build::chain::JobPlace,
        event::{AfterTry, EndedTry, WorkflowEvent},
    },
};

use super::Invariant;
use crate::oracle::Observation;

/// Each try of an approval has at most one decision, and ends as decided.
#[derive(Default)]
pub(crate) struct ApprovalsAreDecided {
    claims: Claims,
    approvals: BTreeSet<(RequestId, JobId)>,
    /// The waiting approvals, each with its try.
    waiting: BTreeMap<(RequestId, JobPlace), TryNo>,
    rejected: BTreeSet<(RequestId, JobPlace)>,
    /// The decision about the approval that ends next.
    decided: Option<bool>,
}

impl Invariant for ApprovalsAreDecided {
    fn name(&self) -> &'static str {
        "an approval ends as somebody decided, and nothing runs for it"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                for event in committed.workflow_events() {
                    // Another invariant judges the claims.
                    drop(self.claims.record(committed.index, event));
                    let checked = self.check_event(event);
                    checked.map_err(|found| format!("index {}: {found}: {event:?}", committed.index))?;
                }
                Ok(())
            }
            Observation::ProcessStarted { process } => {
                let key = process.key;
                let is_approval = self.approvals.contains(&(key.request, key.job));
                if is_approval { Err(format!("{process} runs for an approval")) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }
}

impl ApprovalsAreDecided {
    /// Tracks the approvals, their waiting tries and their decisions. Fails if a rejected approval becomes ready or
    /// starts again, or if a decision or an end does not fit the waiting try.
    fn check_event(&mut self, event: &WorkflowEvent) -> Result<(), String> {
        match event {
            WorkflowEvent::RequestCreated { request, .. } => {
                let approvals = request.chain.jobs().iter().filter(|job| &*job.job_type == "approval");
                self.approvals.extend(approvals.map(|job| (request.id, job.id)));
            }
            WorkflowEvent::TryStarted { request, job, try_no, .. } if self.is_approval(*request, *job) => {
                self.waiting.insert((*request, *job), *try_no);
                return self.check_not_rejected(*request, *job);
            }
            WorkflowEvent::JobReady { request, job } => return self.check_not_rejected(*request, *job),
            WorkflowEvent::ApprovalDecided { request, job, try_no, decision } => {
                let waiting = self.waiting.get(&(*request, *job));
                if waiting != Some(try_no) {
                    return Err(format!("{waiting:?} waits"));
                }
                if !decision.approved {
                    self.rejected.insert((*request, *job));
                }
                self.decided = Some(decision.approved);
            }
            WorkflowEvent::TryEnded(ended) if self.is_approval(ended.request, ended.job) => {
                return self.check_end(ended);
            }
            _ => {}
        }
        Ok(())
    }

    fn is_approval(&self, request: RequestId, job: JobPlace) -> bool {
        self.approvals.contains(&(request, self.claims.spec(request, job).id))
    }

    /// Fails if this approval was rejected before.
    fn check_not_rejected(&self, request: RequestId, job: JobPlace) -> Result<(), String> {
        if self.rejected.contains(&(request, job)) { Err("it was rejected".to_owned()) } else { Ok(()) }
    }

    /// Consumes the pending decision. Fails if the try that ends is not the waiting one, or if its outcome contradicts
    /// that decision.
    fn check_end(&mut self, ended: &EndedTry) -> Result<(), String> {
        let waited = self.waiting.remove(&(ended.request, ended.job));
        if waited != Some(ended.try_no) {
            return Err(format!("{waited:?} waits"));
        }
        let decided = self.decided.take();
        let matches_decision = match self.claims.real_end(ended) {
            AfterTry::Complete => decided == Some(true),
            AfterTry::Failed => decided != Some(true),
            AfterTry::Stopped | AfterTry::RetryAt(_) | AfterTry::RetryNow => decided.is_none(),
            AfterTry::Resumed | AfterTry::RunAgain => false,
        };
        judged();
        if matches_decision { Ok(()) } else { Err(format!("decided: {decided:?}")) }
    }
}
