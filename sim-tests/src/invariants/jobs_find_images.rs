//! A request with a job in an image gets only owners that run images.

use capstan_model::{sometimes, steps::CONTAINER, workflow::event::WorkflowEvent};

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct JobsFindImages;

impl Invariant for JobsFindImages {
    fn name(&self) -> &'static str {
        "the owner of a job with an image runs images"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        for event in committed.workflow() {
            let WorkflowEvent::RequestOwned { request, owner, .. } = event else { continue };
            let Some(live) = committed.after.requests.get(request) else { continue };
            if live.chain().jobs().iter().any(|job| *job.job_type == *CONTAINER) {
                sometimes!("a job with an image gets an owner");
                if !committed.after.nodes[&owner.node].offers(CONTAINER) {
                    return Err(format!("at {} request {request} goes to {owner}", committed.index));
                }
            }
        }
        Ok(())
    }
}
