//! A job with an image or services starts only on a machine that runs images.

use capstan_invariants::claims::Claims;
use capstan_model::{
    requests::{event::WorkflowEvent, job::takes_slot, steps::CONTAINER},
    sometimes,
};

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct JobsFindImages(Claims);

impl Invariant for JobsFindImages {
    fn name(&self) -> &'static str {
        "the machine of a job with an image runs images"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let (Self(claims), Observation::Committed(committed)) = (self, observation) else { return Ok(()) };
        for event in committed.workflow() {
            // Another invariant judges the claims.
            drop(claims.record(committed.index, event));
            let WorkflowEvent::TryStarted { request, job, try_no, .. } = *event else { continue };
            let Some(claim) = claims.of(&claims.name(request, job, try_no)) else { continue };
            let spec = claims.spec(request, job);
            let frame = committed.after.requests.get(&request).and_then(|live| live.terms.frame.as_ref());
            let mut steps = frame.into_iter().flat_map(|frame| &frame.steps);
            let has_services = takes_slot(&spec.job_type)
                && steps.any(|step| step.name == spec.name && !step.services.is_empty());
            if has_services || *spec.job_type == *CONTAINER {
                sometimes!("a step with services gets a machine", has_services);
                sometimes!("a job with an image gets a machine");
                if committed.after.record(claim.owner.node).is_some_and(|record| !record.offers(CONTAINER)) {
                    return Err(format!(
                        "at {} a job of request {request} goes to {}",
                        committed.index, claim.owner
                    ));
                }
            }
        }
        Ok(())
    }
}
