//! A retry of a finished request keeps the jobs that were complete, and runs the rest. With other args, each
//! approval needs a new decision. The steps of an unfinished workspace and of `finally` always run again, and so do failed items.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ids::RequestId,
    requests::{
        build::chain::{JobPlace, ValidChain},
        event::{AfterTry, WorkflowEvent},
        policy::{RequestPolicy, RetryOf},
        request::RequestState,
        steps::{FrameShape, Workspace},
    },
};

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

#[derive(Default)]
pub(crate) struct CompleteIsKept {
    claims: Claims,
    /// Without the steps that always run again.
    complete: BTreeMap<RequestId, BTreeSet<JobPlace>>,
    /// Kept jobs that were not reset since.
    kept: BTreeMap<RequestId, BTreeSet<JobPlace>>,
    ended: BTreeMap<RequestId, RequestState>,
}

impl Invariant for CompleteIsKept {
    fn name(&self) -> &'static str {
        "a retry of a request keeps the jobs that were complete, and runs the rest"
    }

    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        for event in committed.workflow_events() {
            // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
            drop(self.claims.record(committed.index, event));
            self.record(event)
                .map_err(|violation| format!("index {}: {violation}: {event:?}", committed.index))?;
        }
        Ok(())
    }
}

impl CompleteIsKept {
    /// Tracks the jobs of each request that a retry would keep. Fails if a new retry keeps other jobs than those, or if
    /// a kept job starts.
    fn record(&mut self, event: &WorkflowEvent) -> Result<(), String> {
        let request = event.request();
        let complete = self.complete.entry(request).or_default();
        let kept = self.kept.entry(request).or_default();
        match event {
            WorkflowEvent::RequestCreated { request: created, policy, .. } => {
                complete.extend(self.claims.kept(request));
                kept.extend(self.claims.kept(request));
                return self.check_kept_jobs(&created.chain, policy);
            }
            WorkflowEvent::TryStarted { job, .. } if kept.contains(job) => {
                return Err("it was complete from the start".to_owned());
            }
            WorkflowEvent::TryEnded(ended) if ended.then == AfterTry::Complete => {
                let frame = self.claims.policy(request).frame.as_ref();
                let is_opening_noop = ended.job.0 == 0;
                let runs_again = frame.is_some_and(|frame| match frame.shape {
                    FrameShape::Guarded => {
                        let follows_main_group = ended.job.0 > 1;
                        follows_main_group || self.claims.real_end(ended) != AfterTry::Complete
                    }
                    _ if frame.workspace != Workspace::None => !is_opening_noop,
                    FrameShape::Each { .. } if !is_opening_noop => {
                        frame.item(ended.job).is_none()
                            || frame.skips(ended.job)
                            || self.claims.real_end(ended) != AfterTry::Complete
                    }
                    _ => false,
                });
                if !runs_again {
                    complete.insert(ended.job);
                }
            }
            WorkflowEvent::SequenceReset { sequence, .. } => {
                for job in self.claims.created(request).chain.members(*sequence) {
                    complete.remove(job);
                    kept.remove(job);
                }
            }
            WorkflowEvent::RequestEnded { state, .. } => {
                self.kept.remove(&request);
                self.ended.insert(request, *state);
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that a new retry keeps exactly the jobs that the original request has completed.
    fn check_kept_jobs(&self, chain: &ValidChain, policy: &RequestPolicy) -> Result<(), String> {
        let Some(RetryOf { request: original, kept, .. }) = &policy.retry_of else { return Ok(()) };
        judged();
        let ended = self.ended.get(original);
        let complete = &self.complete[original];
        let frames = self.claims.policy(*original).frame.as_ref().zip(policy.frame.as_ref());
        let list_frames = frames.filter(|(old, _)| matches!(old.shape, FrameShape::Each { .. }));
        // Before version 5, a list was complete although items had failed.
        let may_be_retried =
            ended.is_some_and(|state| *state != RequestState::Complete || list_frames.is_some());
        if !may_be_retried {
            return Err(format!("request {original} has ended as {ended:?}"));
        }

        let old_chain = &self.claims.created(*original).chain;
        let changed_list = list_frames.filter(|(old, new)| old.shape != new.shape);
        let keeps_right_jobs = if let Some((old, new)) = changed_list {
            // The list has changed, so jobs are compared by their items. The first job is the opening noop.
            let complete_items: BTreeSet<_> = complete.iter().filter_map(|job| old.item(*job)).collect();
            let mut items = chain.places().skip(1).filter_map(|job| Some((job, new.item(job)?)));
            items.all(|(job, item)| kept.contains(&job) == complete_items.contains(item))
        } else if chain == old_chain || policy.parent.is_some() {
            // A child request gets new job ids each time, so its chains differ. The positions of its jobs stay.
            kept == complete
        } else {
            keeps_same_names(chain, kept, old_chain, complete)
        };
        if keeps_right_jobs { Ok(()) } else { Err(format!("request {original} has completed {complete:?}")) }
    }
}

/// Whether the jobs that a retry has `kept` in its new `chain` are those that were `complete` in the `old` one.
/// Positions differ between the chains, so this compares names. Approvals must not be kept, and `noop` jobs are
/// ignored.
fn keeps_same_names(
    chain: &ValidChain,
    kept: &BTreeSet<JobPlace>,
    old: &ValidChain,
    complete: &BTreeSet<JobPlace>,
) -> bool {
    let names = |chain: &ValidChain, jobs: &BTreeSet<JobPlace>, left_out: &[&str]| {
        let jobs = jobs.iter().map(|job| chain.job(*job)).filter(|job| !left_out.contains(&&*job.job_type));
        let mut names: Vec<_> = jobs.map(|job| job.name.clone()).collect();
        names.sort_unstable();
        names
    };
    let keeps_no_approval = kept.iter().all(|job| &*chain.job(*job).job_type != "approval");
    keeps_no_approval && names(chain, kept, &["noop"]) == names(old, complete, &["noop", "approval"])
}
