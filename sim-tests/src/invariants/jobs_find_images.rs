//! A job with an image or services starts only on a machine that runs images. A build completes only after the
//! servers have stored its image.

use std::collections::BTreeSet;

use capstan_invariants::{claims::Claims, verdicts::judged};
use capstan_model::{
    blobs::ImageId,
    requests::{
        command::TryEnd,
        event::WorkflowEvent,
        job::takes_slot,
        steps::{BUILD, CONTAINER},
    },
    sometimes,
};

use super::Invariant;
use crate::oracle::Observation;

/// With all images that were ever stored.
#[derive(Default)]
pub(crate) struct JobsFindImages(Claims, BTreeSet<ImageId>);

impl Invariant for JobsFindImages {
    fn name(&self) -> &'static str {
        "the machine of a job with an image runs images"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let (Self(claims, stored), Observation::Committed(committed)) = (self, observation) else {
            return Ok(());
        };
        let blobs = &committed.after.blobs;
        let whole_images = blobs.images().map(|(id, _)| id).filter(|id| blobs.whole_image(id).is_ok());
        stored.extend(whole_images.cloned());
        for event in committed.workflow_events() {
            // Another invariant judges the claims.
            drop(claims.record(committed.index, event));

            // A build completes only after its image is stored.
            if let WorkflowEvent::TryEnded(ended) = event
                && ended.report.end == TryEnd::Complete
                && let Some(image) = ended.report.job_data.get("i.image")
            {
                sometimes!("a build step completes");
                if !image.to_plain().parse::<ImageId>().is_ok_and(|id| stored.contains(&id)) {
                    return Err(format!(
                        "at {} a build completes without its image {image}",
                        committed.index
                    ));
                }
            }

            // A job with an image or services starts only on a machine that runs images.
            let WorkflowEvent::TryStarted { request, job, try_no, .. } = *event else { continue };
            let Some(claim) = claims.of(&claims.name(request, job, try_no)) else { continue };
            let spec = claims.spec(request, job);
            let frame = committed.after.requests.get(&request).and_then(|live| live.policy.frame.as_ref());
            let mut steps = frame.into_iter().flat_map(|frame| &frame.steps);
            let has_services = takes_slot(&spec.job_type)
                && steps.any(|step| step.name == spec.name && !step.services.is_empty());
            if has_services || [CONTAINER, BUILD].contains(&&*spec.job_type) {
                sometimes!("a step with services gets a machine", has_services);
                sometimes!("a job with an image gets a machine");
                judged();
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
