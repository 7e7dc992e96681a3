//! No job of a paused request starts. The request does not end during the pause, and its remaining jobs start
//! afterwards. A step still ends with the last of its inner steps or items.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ids::RequestId,
    requests::{
        build::chain::{JobPlace, SequencePlace, ValidChain},
        event::{AfterTry, WorkflowEvent},
        policy::RequestPolicy,
    },
};

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

/// A job counts as started when it is claimed or queued.
#[derive(Default)]
pub(crate) struct PausedStartNothing {
    claims: Claims,
    requests: BTreeMap<RequestId, Jobs>,
}

/// The jobs of a request so far.
#[derive(Debug, Default)]
struct Jobs {
    /// The log index of its pause.
    paused: Option<u64>,
    complete: BTreeSet<JobPlace>,
    /// Jobs that have begun in the present try of their sequence.
    begun: BTreeSet<JobPlace>,
    /// Sequences that will be reset. None of their jobs starts before.
    failing: BTreeSet<SequencePlace>,
    is_stopped: bool,
}

impl Invariant for PausedStartNothing {
    fn name(&self) -> &'static str {
        "no job of a paused request starts, and the remaining jobs start after the pause"
    }

    /// Checks each event against the pause of its request, and then that each resumed request has started its jobs.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let index = committed.index;
        for event in committed.workflow_events() {
            // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
            drop(self.claims.record(index, event));
            let request = event.request();
            let jobs = self.requests.entry(request).or_default();
            if matches!(event, WorkflowEvent::RequestCreated { .. }) {
                jobs.complete.extend(self.claims.kept(request));
            }
            let chain = &self.claims.created(request).chain;
            jobs.record(index, chain, self.claims.policy(request), event)
                .map_err(|violation| format!("index {index}: {violation}: {event:?}"))?;
            if matches!(event, WorkflowEvent::RequestEnded { .. }) {
                self.requests.remove(&request);
            }
        }

        let mut resumed = committed.workflow_events().filter_map(|event| match event {
            WorkflowEvent::RequestResumed { request, .. } => Some(*request),
            _ => None,
        });
        resumed.try_for_each(|request| self.check_resumed(committed, request))
    }
}

impl PausedStartNothing {
    /// Checks the entry that resumes `request`. Fails if it leaves a job unstarted that is ready, although the request
    /// may start jobs and its owner is available.
    fn check_resumed(&self, committed: &Committed, request: RequestId) -> Result<(), String> {
        let Some(jobs) = self.requests.get(&request) else { return Ok(()) };
        let live = committed.after.requests.get(&request);
        let owner = live.and_then(|live| live.progress.owner);
        let has_owner = owner
            .and_then(|owner| committed.after.nodes.get(&owner.node))
            .is_some_and(|record| record.is_available() && Some(record.incarnation) == owner);
        let may_start_jobs = jobs.paused.is_none() && jobs.failing.is_empty() && !jobs.is_stopped;
        let chain = &self.claims.created(request).chain;
        if !may_start_jobs || !has_owner {
            return Ok(());
        }
        match jobs.startable_job(chain) {
            Some(job) => Err(format!(
                "index {}: request {request} is resumed, and job {} does not start",
                committed.index,
                chain.job(job).name
            )),
            None => Ok(()),
        }
    }
}

impl Jobs {
    /// Updates the request's pause and the progress of its jobs. Fails if a pause or a resume is repeated, a job starts
    /// during the pause, or the request ends during it although a job could still start.
    fn record(
        &mut self,
        index: u64,
        chain: &ValidChain,
        policy: &RequestPolicy,
        event: &WorkflowEvent,
    ) -> Result<(), String> {
        match event {
            WorkflowEvent::RequestPaused { .. } => {
                judged();
                if let Some(since) = self.paused.replace(index) {
                    return Err(format!("it has been paused since {since}"));
                }
            }
            WorkflowEvent::RequestResumed { .. } => {
                self.paused.take().ok_or("it is not paused")?;
            }
            WorkflowEvent::RequestStopped { .. } | WorkflowEvent::RequestTimedOut { .. } => {
                self.is_stopped = true;
            }
            WorkflowEvent::JobReady { job, .. } | WorkflowEvent::TryStarted { job, .. } => {
                self.begun.insert(*job);
                self.check_not_paused()?;
            }
            WorkflowEvent::TryEnded(ended) => {
                let is_noop = &*chain.job(ended.job).job_type == "noop";
                self.begun.insert(ended.job);
                if ended.then == AfterTry::Complete {
                    self.complete.insert(ended.job);
                }
                if is_noop && !policy.is_end_of_step(ended.job) {
                    self.check_not_paused()?;
                }
            }
            WorkflowEvent::SequenceFailed { sequence, .. } => {
                self.failing.insert(*sequence);
            }
            WorkflowEvent::SequenceReset { sequence, retry_at, .. } => {
                self.failing.retain(|inner| !chain.encloses(*sequence, *inner));
                for job in chain.members(*sequence) {
                    self.complete.remove(job);
                    self.begun.remove(job);
                }
                // A job that waits before a retry counts as begun.
                if retry_at.is_some() {
                    self.begun.insert(chain.sequence(*sequence).begin);
                }
            }
            WorkflowEvent::RequestEnded { .. } if self.paused.is_some() && !self.is_stopped => {
                if let Some(job) = self.startable_job(chain) {
                    return Err(format!("job {} has not run", chain.job(job).name));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_not_paused(&self) -> Result<(), String> {
        self.paused.map_or(Ok(()), |since| Err(format!("it has been paused since {since}")))
    }

    /// A job that could start. Expansions are left out, since their start depends on other expansions too.
    fn startable_job(&self, chain: &ValidChain) -> Option<JobPlace> {
        let are_parents_complete = |job: &JobPlace| {
            let mut parents = chain.places().filter(|place| chain.job(*place).successors.contains(job));
            parents.all(|place| self.complete.contains(&place))
        };
        let is_untouched = |job: &JobPlace| !self.complete.contains(job) && !self.begun.contains(job);
        let expansions = chain.parallel_specs().iter().flat_map(|parallel| &parallel.expansions);
        let expanded: BTreeSet<JobPlace> = expansions.map(|expansion| expansion.first).collect();
        chain.places().filter(is_untouched).filter(|job| !expanded.contains(job)).find(are_parents_complete)
    }
}
