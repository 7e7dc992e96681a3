//! Finds out whether a step has its workspace to itself. Only then may its container own the files (ADR 55).
//!
//! This follows from the spec and not from the steps that happen to run, so a step behaves the same each time.

use super::{Action, Frame, Shape, Step, Workspace};
use crate::{
    machine::state::State,
    requests::{build::chain::JobPlace, request::LiveRequest},
};

/// Whether no other step of its workspace can run at the same time as this job.
pub(super) fn runs_alone(state: &State, live: &LiveRequest, job: JobPlace) -> bool {
    let Some(frame) = live.terms.frame.as_ref().filter(|frame| frame.runs_alone(job)) else { return false };
    let around =
        live.terms.parent.and_then(|parent| Some((state.requests.get(&parent.request)?, parent.job)));
    frame.workspace == Workspace::Own || around.is_some_and(|(live, job)| runs_alone(state, live, job))
}

impl Frame {
    fn runs_alone(&self, job: JobPlace) -> bool {
        if let Shape::Each { items, parallel, .. } = &self.shape {
            return items.len() == 1 || *parallel == Some(1);
        }
        let own = job.0 as usize - 1;
        // Marks the steps that wait for it, and then those that it waits for.
        let mut is_ordered = vec![false; self.steps.len()];
        for (at, step) in self.steps.iter().enumerate().skip(own) {
            is_ordered[at] = at == own || step.needs.iter().any(|needed| is_ordered[*needed as usize]);
        }
        for (at, step) in self.steps.iter().enumerate().take(own + 1).rev() {
            if is_ordered[at] {
                step.needs.iter().for_each(|needed| is_ordered[*needed as usize] = true);
            }
        }
        self.steps.iter().zip(is_ordered).all(|(step, is_ordered)| is_ordered || !step.touches_workspace())
    }
}

impl Step {
    fn touches_workspace(&self) -> bool {
        match &self.action {
            Action::Group { steps, has_workspace } => {
                !has_workspace && steps.iter().any(Self::touches_workspace)
            }
            action => action.has_process(),
        }
    }
}
