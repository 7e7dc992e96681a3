//! The steps of `finally` run once after every end of a request that has started. Only a forced stop skips them.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::RequestId,
    machine::command::Command,
    requests::{build::chain::JobPlace, event::WorkflowEvent, request::RequestState, steps::FrameShape},
    sometimes,
};

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct FinallyRunsOnce {
    /// The roots that were stopped with force.
    forced: BTreeSet<RequestId>,
    /// The live requests that have `finally`, and those that run its steps.
    requests: BTreeMap<RequestId, Duty>,
}

#[derive(Debug)]
struct Duty {
    root: RequestId,
    /// Whether it runs the steps of `finally` itself.
    has_steps: bool,
    has_started: bool,
    /// The jobs that still have to run: that of `finally`, or its steps.
    jobs_left: BTreeSet<JobPlace>,
}

impl Invariant for FinallyRunsOnce {
    fn name(&self) -> &'static str {
        "all steps of finally run once, after every end"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        for (command, reply) in &committed.commands {
            if let (Command::StopRequest(stop), Ok(_)) = (command, reply)
                && stop.force
            {
                self.forced.insert(stop.request);
            }
        }
        let checked = committed.workflow_events().try_for_each(|event| self.check_event(event));
        checked.map_err(|found| format!("index {}: {found}", committed.index))
    }
}

impl FinallyRunsOnce {
    /// Tracks which jobs of `finally` each request still has to start. Fails if `finally` starts twice, or if a started
    /// request ends without them and without a forced stop.
    fn check_event(&mut self, event: &WorkflowEvent) -> Result<(), String> {
        let id = event.request();
        match (event, self.requests.get_mut(&id)) {
            (WorkflowEvent::RequestCreated { policy, .. }, _) => {
                let Some(frame) = &policy.frame else { return Ok(()) };
                let jobs_left = match frame.shape {
                    // The first job has all other steps, and the second one runs `finally`.
                    FrameShape::Guarded => [JobPlace(2)].into(),
                    FrameShape::Finally => (1..).map(JobPlace).take(frame.steps.len()).collect(),
                    _ => return Ok(()),
                };
                let root = policy.parent.map_or(id, |parent| parent.root);
                let has_steps = frame.shape == FrameShape::Finally;
                self.requests.insert(id, Duty { root, has_steps, has_started: has_steps, jobs_left });
                if has_steps && let Some(parent) = policy.parent {
                    let parent_duty = self.requests.get_mut(&parent.request);
                    let is_first_run = parent_duty.is_some_and(|duty| duty.jobs_left.remove(&parent.job));
                    if !is_first_run {
                        return Err(format!("request {} runs its finally again", parent.request));
                    }
                }
            }
            (WorkflowEvent::RequestOwned { .. }, Some(duty)) => duty.has_started = true,
            (WorkflowEvent::TryStarted { job, .. }, Some(duty)) if duty.has_steps => {
                duty.jobs_left.remove(job);
            }
            (WorkflowEvent::RequestEnded { state, .. }, Some(duty)) => {
                let is_due = duty.has_started && !self.forced.contains(&duty.root);
                judged();
                if is_due && !duty.jobs_left.is_empty() {
                    return Err(format!(
                        "request {id} has ended as {state:?} without a forced stop, and {} of its jobs for `finally` never started",
                        duty.jobs_left.len()
                    ));
                }
                sometimes!("finally runs after a stop", is_due && *state == RequestState::Stopped);
                self.requests.remove(&id);
            }
            _ => {}
        }
        Ok(())
    }
}
