//! No more expansions run at a time than the spec allows, and none begins after one has failed for good. No
//! request ends while an expansion could begin.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ids::RequestId,
    machine::command::Command,
    requests::{
        build::chain::{JobPlace, SequencePlace},
        event::{AfterTry, WorkflowEvent},
        run::parallel::ParallelSpec,
    },
};

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

/// Counts the expansions that have begun and are not complete.
#[derive(Default)]
pub(crate) struct ExpansionsAreBounded {
    claims: Claims,
    requests: BTreeMap<RequestId, Vec<Expansions>>,
    stopped: BTreeSet<RequestId>,
}

/// Expansions of one list.
struct Expansions {
    spec: ParallelSpec,
    /// Whether the job before them is complete.
    is_reached: bool,
    begun: BTreeSet<usize>,
    complete: BTreeSet<usize>,
    /// The total that may begin after one has failed for good. Those admitted before may still start, for
    /// instance after a pause.
    begun_max: Option<usize>,
}

impl Invariant for ExpansionsAreBounded {
    fn name(&self) -> &'static str {
        "no more expansions run at a time than the spec allows"
    }

    /// Tracks the expansions of each request. Fails if one begins beyond the limits, or if a request that was neither
    /// stopped nor given up ends while one could still begin.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut result = Ok(());
        for event in committed.workflow_events() {
            // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
            drop(self.claims.record(committed.index, event));
            let request = event.request();
            match event {
                WorkflowEvent::RequestCreated { request: created, .. } => {
                    let parallels = created.chain.parallel_specs().iter().cloned();
                    self.requests.insert(request, parallels.map(Expansions::new).collect());
                    let kept: Vec<JobPlace> = self.claims.kept(request).collect();
                    for job in kept {
                        for expansions in self.expansions_of(request) {
                            expansions.record_kept(job);
                        }
                    }
                }
                WorkflowEvent::TryStarted { job, .. } => {
                    result = result.and(self.check_job_start(request, *job));
                }
                WorkflowEvent::TryEnded(ended) => {
                    // A noop ends without a `TryStarted` event, so its end counts as its start.
                    if &*self.claims.spec(request, ended.job).job_type == "noop" {
                        result = result.and(self.check_job_start(request, ended.job));
                    }
                    if ended.then == AfterTry::Complete {
                        for expansions in self.expansions_of(request) {
                            expansions.record_complete(ended.job);
                        }
                    }
                }
                WorkflowEvent::ParallelClosed { parallel, .. } => {
                    if let Some(expansions) = self.expansions_of(request).nth(parallel.0 as usize) {
                        expansions.close();
                    }
                }
                WorkflowEvent::SequenceReset { sequence, .. } => self.reset(request, *sequence),
                WorkflowEvent::RequestStopped { .. } | WorkflowEvent::RequestTimedOut { .. } => {
                    self.stopped.insert(request);
                }
                WorkflowEvent::RequestEnded { .. } => {
                    let is_given_up = |(command, _): &(Command, _)| match command {
                        Command::EndSuspended { request: suspended } => *suspended == request,
                        _ => false,
                    };
                    let may_end_early =
                        self.stopped.contains(&request) || committed.commands.iter().any(is_given_up);
                    let unfinished = self.expansions_of(request).find(|expansions| expansions.could_begin());
                    if !may_end_early && let Some(unfinished) = unfinished {
                        let begun = unfinished.begun.len();
                        result = result.and(Err(format!("request {request} has ended, {begun} have begun")));
                    }
                    self.requests.remove(&request);
                }
                _ => {}
            }
        }
        result.map_err(|violation| format!("index {}: {violation}", committed.index))
    }
}

impl ExpansionsAreBounded {
    fn expansions_of(&mut self, request: RequestId) -> impl Iterator<Item = &mut Expansions> {
        self.requests.get_mut(&request).into_iter().flatten()
    }

    fn check_job_start(&mut self, request: RequestId, job: JobPlace) -> Result<(), String> {
        let checked = self.expansions_of(request).try_for_each(|expansions| expansions.record_start(job));
        checked.map_err(|violation| format!("request {request}: {violation}"))
    }

    /// Handles the retry of `sequence`: forgets the progress of each list of expansions that begins inside that
    /// sequence.
    fn reset(&mut self, request: RequestId, sequence: SequencePlace) {
        let chain = &self.claims.created(request).chain;
        for expansions in self.requests.get_mut(&request).into_iter().flatten() {
            if chain.encloses(sequence, chain.job(expansions.spec.begin).sequence) {
                *expansions = Expansions::new(expansions.spec.clone());
            }
        }
    }
}

impl Expansions {
    fn new(spec: ParallelSpec) -> Self {
        Self { spec, is_reached: false, begun: BTreeSet::new(), complete: BTreeSet::new(), begun_max: None }
    }

    /// Records that a job starts. Fails if it begins an expansion beyond the limits.
    fn record_start(&mut self, job: JobPlace) -> Result<(), String> {
        let Some(number) = self.spec.expansions.iter().position(|one| one.first == job) else {
            return Ok(());
        };
        self.begun.insert(number);
        let unfinished = self.begun.difference(&self.complete).count();
        let running_max = self.spec.running_max as usize;
        judged();
        if unfinished > running_max {
            return Err(format!("{unfinished} expansions of at most {running_max} run"));
        }
        match self.begun_max {
            Some(begun_max) if self.begun.len() > begun_max => {
                Err(format!("{} expansions have begun, {begun_max} when one had failed", self.begun.len()))
            }
            _ => Ok(()),
        }
    }

    /// Records that an expansion has failed for good. Only those that were admitted before may still begin.
    fn close(&mut self) {
        self.begun_max.get_or_insert(self.complete.len() + self.spec.running_max as usize);
    }

    /// Whether one more expansion may begin: the job before the list is complete, an expansion is left, none has failed
    /// for good, and fewer than `running_max` run.
    fn could_begin(&self) -> bool {
        let unfinished = self.begun.difference(&self.complete).count();
        let has_unstarted = self.begun.len() < self.spec.expansions.len();
        self.is_reached
            && has_unstarted
            && self.begun_max.is_none()
            && unfinished < self.spec.running_max as usize
    }

    /// Records a job that a retry keeps from another request.
    fn record_kept(&mut self, job: JobPlace) {
        self.begun.extend(self.spec.expansions.iter().position(|one| one.first == job));
        self.record_complete(job);
    }

    /// Records that a job is complete. It may be the job before the expansions, or the last job of one of them.
    fn record_complete(&mut self, job: JobPlace) {
        self.is_reached |= self.spec.begin == job;
        if let Some(number) = self.spec.expansions.iter().position(|expansion| expansion.last == job) {
            self.complete.insert(number);
        }
    }
}
