//! Finds out whether containers have a workspace to themselves. Only then may they own its files (ADR 55).
//!
//! This follows from the spec and not from the steps that happen to run, so a step behaves the same each time.

use super::{Action, Frame, FrameShape, Step, Workspace};
use crate::{
    machine::state::State,
    requests::{build::chain::JobPlace, job::CONTAINER_JOB, request::LiveRequest},
};

/// Whether the container of a job may own the files of its workspace. It may not if a step that runs as the work user
/// can overlap this job, or overlap a container that can overlap it and so keep owning the files. On an old host, the
/// work user also needs the files to deliver inputs and caches.
pub(super) fn may_own(state: &State, live: &LiveRequest, job: JobPlace, is_old_host: bool) -> bool {
    let Some(frame) = live.policy.frame.as_ref().filter(|frame| frame.may_own(job, is_old_host)) else {
        return false;
    };
    let parent_job =
        live.policy.parent.and_then(|parent| Some((state.requests.get(&parent.request)?, parent.job)));
    frame.workspace == Workspace::Own
        || parent_job.is_some_and(|(parent, job)| may_own(state, parent, job, is_old_host))
}

/// Who uses the workspace during a step.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WorkspaceUser {
    Container,
    WorkUser,
}

impl Frame {
    /// Whether no step of this frame that runs as the work user can overlap a job, directly or through a chain of
    /// overlapping containers.
    fn may_own(&self, job: JobPlace, is_old_host: bool) -> bool {
        let users = Vec::from_iter(
            self.steps.iter().map(|step| step.workspace_user(self.environment.image.is_some(), is_old_host)),
        );
        if let FrameShape::Each { items, parallel, .. } = &self.shape {
            return items.len() == 1 || *parallel == Some(1) || users == [Some(WorkspaceUser::Container)];
        }

        // Search all steps that may overlap the job, directly or through others. The search reaches the step of the job
        // itself as soon as any other step overlaps it.
        let mut unseen = Vec::from_iter((0..users.len()).filter(|position| users[*position].is_some()));

        // Job 0 is the `noop` before the steps.
        let mut pending = vec![job.0 as usize - 1];
        while let Some(next) = pending.pop() {
            let is_ordered = self.ordered_with(next);
            for position in unseen.extract_if(.., |position| !is_ordered[*position]) {
                if users[position] == Some(WorkspaceUser::WorkUser) {
                    return false;
                }
                pending.push(position);
            }
        }
        true
    }

    /// Returns a flag for each step: whether it is the step at position `own`, waits for it, or is awaited by it.
    fn ordered_with(&self, own: usize) -> Vec<bool> {
        let mut is_ordered = vec![false; self.steps.len()];

        // Steps need only earlier ones, so one pass forward finds all that wait for `own`.
        for (at, step) in self.steps.iter().enumerate().skip(own) {
            is_ordered[at] = at == own || step.needs.iter().any(|needed| is_ordered[*needed as usize]);
        }

        // One pass backward finds all that it waits for.
        for (at, step) in self.steps.iter().enumerate().take(own + 1).rev() {
            if is_ordered[at] {
                for needed in &step.needs {
                    is_ordered[*needed as usize] = true;
                }
            }
        }
        is_ordered
    }
}

impl Step {
    /// Returns whether a container or the host's work user accesses the workspace during this step, or `None` if
    /// neither does. A group counts as the work user if any of its steps does.
    fn workspace_user(&self, inherits_image: bool, is_old_host: bool) -> Option<WorkspaceUser> {
        let has_image = inherits_image || self.environment.image.is_some();
        let is_container = match &self.action {
            Action::Group { steps, has_workspace: false } => {
                return steps.iter().filter_map(|step| step.workspace_user(has_image, is_old_host)).max();
            }
            Action::Script(_) | Action::Program(_) => has_image,
            action if action.has_process() => self.called() == CONTAINER_JOB || action.is_build(),
            _ => return None,
        };
        // On an old host, the work user delivers inputs and caches to the workspace, even for a container.
        let gets_files = !self.inputs().is_empty() || self.caches.values().any(|path| !path.starts_with('/'));
        let needs_work_user = !is_container || (gets_files && is_old_host);
        Some(if needs_work_user { WorkspaceUser::WorkUser } else { WorkspaceUser::Container })
    }
}
