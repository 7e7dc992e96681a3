//! When a step runs again in a retry, its new child request keeps the complete jobs of the earlier one.

use std::collections::{BTreeMap, BTreeSet};

use super::{ArchivedRequest, RequestRetry};
use crate::requests::{
    build::{chain::JobPlace, graph::BuiltRequest},
    job::{JobState, Mark},
    policy::{JobData, RequestPolicy},
    request::RequestState,
    steps::{Frame, FrameShape},
};

impl ArchivedRequest {
    /// Returns the jobs of this finished child request that its successor keeps when the parent's step is retried.
    /// `None` if the successor must run from its beginning. `new_frame` is the successor's frame, or that of its spec.
    pub fn kept_jobs(&self, new_frame: Option<&Frame>) -> Option<BTreeSet<JobPlace>> {
        // No job can be kept without the job data.
        self.kept_data().ok()?;
        let frame = match (self.policy.frame.as_deref(), new_frame) {
            (Some(frame), Some(new_frame))
                if frame.has_steps_of(new_frame) && frame.item == new_frame.item =>
            {
                frame
            }
            (None, None) => return self.complete_jobs().ok(),
            _ => return None,
        };
        match frame.shape {
            _ if self.needs_its_workspace() => None,
            FrameShape::Finally => None,
            // With `continue_on_error`, its only step has failed and yet counts as complete.
            FrameShape::Single if self.detail.jobs.iter().any(|job| job.mark == Some(Mark::Failed)) => None,
            FrameShape::Each { .. } => self.complete_items(frame),
            FrameShape::Steps | FrameShape::Single | FrameShape::Guarded => self.complete_jobs().ok(),
        }
    }

    /// Plans the retry of this child as `built`, which its step has built again. `None` if it has to run from
    /// its beginning.
    pub(crate) fn retry_as(&self, built: &BuiltRequest) -> Option<RequestRetry> {
        let new_frame = built.policy.frame.as_deref();
        let kept = self.kept_jobs(new_frame)?;
        if self.detail.created.args != built.args {
            return None;
        }
        let Some((frame, new_frame)) = self.policy.frame.as_deref().zip(new_frame) else {
            return self.retry().ok();
        };

        let new_places: BTreeMap<_, _> = if frame.shape == new_frame.shape {
            kept.into_iter().map(|job| (job, job)).collect()
        } else {
            // The machines of `everywhere` have changed, so match jobs by their items. The first job has no item of its
            // own, and the reverse order lets it win over later jobs without one.
            let new_job_by_item: BTreeMap<_, _> =
                built.chain.places().rev().map(|job| (new_frame.item(job), job)).collect();
            kept.into_iter().filter_map(|job| Some((job, *new_job_by_item.get(&frame.item(job))?))).collect()
        };

        let retry_of = self.retry_of(&new_places);
        // Kept items must not count against the limit of parallel items, wherever they are in the list.
        let chain = built.chain.without_expansions(&retry_of.kept);
        let policy = RequestPolicy { retry_of: Some(retry_of), ..built.policy.clone() };
        policy.check(&chain).ok()?;
        let data = self
            .kept_data()
            .ok()?
            .iter()
            .filter_map(|(job, map)| Some((*new_places.get(&job)?, map.clone())));
        let BuiltRequest { request_type, args, .. } = built;
        Some(RequestRetry {
            request_type: request_type.clone(),
            args: args.clone(),
            chain,
            policy,
            data: JobData::new(data),
            specs: None,
        })
    }

    /// Returns the jobs that a retry of a list keeps: those of the complete items, and the first job, which precedes
    /// them. A failed item runs again, even if others ran after it. Returns `None` if the outputs of the items are
    /// lost.
    fn complete_items(&self, frame: &Frame) -> Option<BTreeSet<JobPlace>> {
        // Before version 5, a list with a failed item could end as complete, and a complete request keeps no job data.
        let has_outputs = frame.all_steps().any(|step| !step.outputs.is_empty());
        if self.detail.summary.state == RequestState::Complete && has_outputs {
            return None;
        }
        let jobs = self.detail.created.chain.places().zip(&self.detail.jobs);
        let complete = jobs.filter(|(_, job)| job.real_state() == JobState::Complete).map(|(job, _)| job);
        let is_item = |job: JobPlace| frame.step(job).is_some() && !frame.skips(job);
        Some(complete.filter(|job| *job == JobPlace(0) || is_item(*job)).collect())
    }
}
