//! A job starts when all jobs it depends on are complete, and no more often than its retries allow.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ids::{RequestId, TryNo},
    requests::{
        build::chain::{JobPlace, SequencePlace},
        event::{AfterTry, WorkflowEvent},
    },
};

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

#[derive(Default)]
pub(crate) struct ParentsFirst {
    claims: Claims,
    complete: BTreeSet<(RequestId, JobPlace)>,
    jobs: BTreeMap<(RequestId, JobPlace), Tries>,
}

/// The tries of a job so far.
#[derive(Debug, Default)]
struct Tries {
    newest: u32,
    /// Tries that used a retry in the present try of their sequence.
    spent: u32,
}

impl Invariant for ParentsFirst {
    fn name(&self) -> &'static str {
        "a job starts after its parents, and no more often than its retries allow"
    }

    /// Tracks the complete jobs and the spent retries, and checks each try that starts. Returns the first violation.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut result = Ok(());
        for event in committed.workflow_events() {
            // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
            drop(self.claims.record(committed.index, event));
            match event {
                WorkflowEvent::RequestCreated { request, .. } => {
                    let kept = self.claims.kept(request.id).map(|job| (request.id, job));
                    self.complete.extend(kept);
                }
                WorkflowEvent::TryStarted { request, job, try_no, .. } => {
                    result = result.and(self.check_try_start(*request, *job, *try_no));
                }
                WorkflowEvent::TryEnded(ended) => {
                    let request = ended.request;
                    let job = ended.job;
                    // A noop ends without a `TryStarted` event, so its end counts as its start.
                    let is_noop = &*self.claims.spec(request, job).job_type == "noop";
                    if is_noop {
                        result = result.and(self.check_try_start(request, job, ended.try_no));
                    }
                    match ended.then {
                        AfterTry::Complete => {
                            self.complete.insert((request, job));
                        }
                        AfterTry::Failed | AfterTry::RetryAt(_) | AfterTry::RetryNow => {
                            self.jobs.entry((request, job)).or_default().spent += 1;
                        }
                        AfterTry::Stopped | AfterTry::Resumed | AfterTry::RunAgain => {}
                    }
                }
                WorkflowEvent::SequenceReset { request, sequence, .. } => {
                    self.reset(*request, *sequence);
                }
                _ => {}
            }
        }
        result
    }
}

impl ParentsFirst {
    /// Records a new try. Fails if a parent is not complete, a try number is skipped, or no retry is left.
    fn check_try_start(&mut self, request: RequestId, job: JobPlace, try_no: TryNo) -> Result<(), String> {
        let chain = &self.claims.created(request).chain;
        let spec = chain.job(job);
        let is_parent = |place: &JobPlace| chain.job(*place).successors.contains(&job);
        let incomplete_parent =
            chain.places().filter(is_parent).find(|place| !self.complete.contains(&(request, *place)));
        judged();
        if let Some(parent) = incomplete_parent {
            let parent = &chain.job(parent).name;
            return Err(format!("request {request} starts {} before {parent} is complete", spec.name));
        }
        let tries = self.jobs.entry((request, job)).or_default();
        let is_next = try_no.0 == tries.newest + 1;
        tries.newest = try_no.0;
        if is_next && tries.spent <= spec.retry {
            return Ok(());
        }
        let name = &spec.name;
        let retry = spec.retry;
        Err(format!("request {request} claims try {try_no:?} of {name} with {retry} retries after {tries:?}"))
    }

    /// Resets a sequence, with the sequences inside. The numbers of tries continue.
    fn reset(&mut self, request: RequestId, sequence: SequencePlace) {
        let chain = &self.claims.created(request).chain;
        let is_inside = |job: &JobPlace| chain.enclosing(*job).any(|place| place == sequence);
        for job in chain.places().filter(is_inside) {
            self.complete.remove(&(request, job));
            self.jobs.entry((request, job)).or_default().spent = 0;
        }
    }
}
