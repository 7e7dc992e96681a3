//! `supersede` in a `limit`: a newer request stops the older ones with the same limit.
//!
//! A child has the age of its root, and a retry that of its original. So a slow or repeated run of an old commit never
//! stops that of a new one.

use serde::{Deserialize, Serialize};

use crate::{
    ids::RequestId,
    requests::{
        LiveRequests,
        event::WorkflowEvent,
        job::JobPhase,
        request::LiveRequest,
        run::{draft::RequestDraft, stop::GUARDED_JOB},
    },
};

/// The older requests that a new one stops. Stored: new variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Supersede {
    /// Those that wait for the limit, or for nothing but an approval.
    Waiting,
    /// Those that run too.
    Running,
}

impl RequestDraft<'_> {
    /// Stops the superseded requests. Runs after each command, because an older request may reach its approval at
    /// any time.
    pub(super) fn supersede(&mut self) {
        mutant!("supersede-ignored", return);
        let contested = self.live.indexes.limits.contested();
        let superseded = Vec::from_iter(contested.flat_map(|rivals| self.live.superseded(rivals)));
        for (request, by) in superseded {
            // The stop of its parent may have ended it.
            if self.live.get(&request).is_some() {
                sometimes!("a newer request supersedes an older one");
                self.record(WorkflowEvent::RequestSuperseded { request, by });
                let force = false;
                self.stop(request, force);
            }
        }
    }
}

impl LiveRequests {
    /// Returns the superseded ones among requests with the same limit, each with the root of the request that
    /// supersedes it.
    fn superseded(&self, rivals: impl Iterator<Item = RequestId>) -> Vec<(RequestId, RequestId)> {
        let recency = |live: &LiveRequest| {
            let root = self.get(&live.root()).unwrap_or(live);
            (root.policy.scheduled_at(root.progress.created_at), root.progress.created_at, root.id())
        };
        let is_stopped = |live: &LiveRequest| live.progress.stopped_at.is_some() || live.control.is_closing;
        let rivals = Vec::from_iter(rivals.filter_map(|id| self.get(&id)).filter(|live| !is_stopped(live)));

        let superseding = rivals.iter().filter_map(|live| {
            let mode = live.policy.limit.as_ref()?.supersede?;
            Some((recency(live), mode))
        });
        let Some((newest, mode)) = superseding.max_by_key(|(recency, _)| *recency) else { return Vec::new() };
        let (_, _, newest_root) = newest;

        let is_in_finally =
            |live: &LiveRequest| live.has_finally() && live.job_at(GUARDED_JOB).phase == JobPhase::Complete;
        let older = rivals.into_iter().filter(|live| recency(live) < newest && !is_in_finally(live));
        older
            .filter(|live| mode == Supersede::Running || self.only_waits(live))
            .map(|live| (live.id(), newest_root))
            .collect()
    }

    /// Whether a request has not started, or runs no job and waits for an approval.
    fn only_waits(&self, live: &LiveRequest) -> bool {
        let family = || self.family(live.id());
        if live.progress.started_at.is_none() {
            return true;
        }
        let awaits_approval = family().any(|member| member.awaiting().next().is_some());
        awaits_approval && family().all(|member| member.tally().running == 0)
    }
}
