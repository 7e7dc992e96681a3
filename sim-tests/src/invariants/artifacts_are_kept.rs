//! An artifact stays while its request or a retry of that is live, and for `artifact_days` after the last of them.
//! This finds its users in the reports of tries and in the retries, and not in the record of its blob.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    blobs::{BlobEvent, BlobId},
    ids::RequestId,
    machine::event::Event,
    requests::event::WorkflowEvent,
    time::Timestamp,
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

#[derive(Default)]
pub(crate) struct ArtifactsAreKept {
    /// The root requests that use each artifact.
    users: BTreeMap<BlobId, BTreeSet<RequestId>>,
    ended: BTreeMap<RequestId, Timestamp>,
}

impl Invariant for ArtifactsAreKept {
    fn name(&self) -> &'static str {
        "an artifact outlasts its request and the retries of that"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        for event in &committed.events {
            match event {
                Event::Workflow(event) => self.record(committed, event),
                Event::Blob(BlobEvent::Blob { id, new_value: None }) => self.check_removal(committed, *id)?,
                _ => {}
            }
        }
        Ok(())
    }
}

impl ArtifactsAreKept {
    /// Notes which root requests use each artifact, and when requests end. A retry uses all artifacts of its original.
    fn record(&mut self, committed: &Committed, event: &WorkflowEvent) {
        match event {
            WorkflowEvent::TryEnded(ended) => {
                if let Some(blob) = ended.report.artifact.as_deref()
                    && let Some(live) = committed.before.requests.get(&ended.request)
                {
                    self.users.entry(*blob).or_default().insert(live.root());
                }
            }
            WorkflowEvent::RequestCreated { request, policy, .. } => {
                let Some(retry_of) = &policy.retry_of else { return };
                for users in self.users.values_mut().filter(|users| users.contains(&retry_of.request)) {
                    users.insert(request.id);
                }
            }
            WorkflowEvent::RequestEnded { request, at, .. } => _ = self.ended.insert(*request, *at),
            _ => {}
        }
    }

    /// Forgets the users of a removed blob. Fails if one of them is live, or has ended within the retention period.
    fn check_removal(&mut self, committed: &Committed, blob: BlobId) -> Result<(), String> {
        let Committed { before, after, index, .. } = committed;
        let retention = before.settings.artifact_age_max().min(after.settings.artifact_age_max());
        for user in self.users.remove(&blob).unwrap_or_default() {
            judged();
            let ended = self.ended.get(&user);
            let is_still_needed = ended.is_none_or(|at| at.after(retention) > after.log_time());
            if is_still_needed {
                return Err(format!(
                    "index {index} removes {blob} of request {user}, whose end is {ended:?}"
                ));
            }
        }
        Ok(())
    }
}
