//! A sequence is retried as a whole, as often as its retries allow, and only when none of its jobs runs. It
//! is never retried after an approval inside was rejected.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ids::RequestId,
    requests::{
        build::chain::{JobPlace, SequencePlace, ValidChain},
        event::{AfterTry, EndedTry, WorkflowEvent},
    },
};

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

/// A failure concerns the innermost sequence that has a retry left.
#[derive(Default)]
pub(crate) struct SequencesRetry {
    claims: Claims,
    requests: BTreeMap<RequestId, Progress>,
}

/// The progress of a request's sequences.
#[derive(Debug, Default)]
struct Progress {
    running: BTreeSet<JobPlace>,
    failing: BTreeSet<SequencePlace>,
    resets: BTreeMap<SequencePlace, u32>,
    /// The sequence that the next event must record as failed.
    due: Option<SequencePlace>,
    /// Sequences around a rejected approval.
    rejected: BTreeSet<SequencePlace>,
    /// Whether the next try to end is a rejected approval.
    is_rejection: bool,
    is_stopped: bool,
}

impl Invariant for SequencesRetry {
    fn name(&self) -> &'static str {
        "a sequence is retried as a whole, as often as its retries allow, once none of its jobs runs"
    }

    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut result = Ok(());
        for event in committed.workflow_events() {
            // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
            drop(self.claims.record(committed.index, event));
            let request = event.request();
            let chain = &self.claims.created(request).chain;
            let progress = self.requests.entry(request).or_default();
            let recorded = progress.record(chain, event);
            result = result.and(
                recorded.map_err(|violation| format!("index {}: {violation}: {event:?}", committed.index)),
            );
            if matches!(event, WorkflowEvent::RequestEnded { .. }) {
                self.requests.remove(&request);
            }
        }
        result
    }
}

impl Progress {
    /// Tracks the running jobs and failing sequences of a request. When a job has failed for good, `self.due` names the
    /// sequence to retry, and the very next event must be the `SequenceFailed` of that sequence.
    fn record(&mut self, chain: &ValidChain, event: &WorkflowEvent) -> Result<(), String> {
        let due = self.due.take();
        match event {
            WorkflowEvent::SequenceFailed { sequence, .. } => {
                self.failing.insert(*sequence);
                return if due == Some(*sequence) { Ok(()) } else { Err(format!("{due:?} has failed")) };
            }
            _ if due.is_some() => return Err(format!("{due:?} has failed and is not retried")),
            WorkflowEvent::TryStarted { job, .. } => {
                self.running.insert(*job);
                return self.check_may_start(chain, *job);
            }
            WorkflowEvent::TryEnded(ended) => return self.record_try_end(chain, ended),
            WorkflowEvent::SequenceReset { sequence, .. } => return self.reset(chain, *sequence),
            WorkflowEvent::ApprovalDecided { job, decision, .. } if !decision.approved => {
                self.rejected.extend(chain.enclosing(*job));
                self.is_rejection = true;
            }
            WorkflowEvent::RequestStopped { .. } | WorkflowEvent::RequestTimedOut { .. } => {
                self.is_stopped = true;
            }
            _ => {}
        }
        Ok(())
    }

    fn check_may_start(&self, chain: &ValidChain, job: JobPlace) -> Result<(), String> {
        if self.is_failing(chain, job) { Err("its sequence has yet to be reset".to_owned()) } else { Ok(()) }
    }

    fn is_failing(&self, chain: &ValidChain, job: JobPlace) -> bool {
        chain.enclosing(job).any(|sequence| self.failing.contains(&sequence))
    }

    /// Records the end of a try. If its job has failed for good, notes the sequence that must be retried.
    fn record_try_end(&mut self, chain: &ValidChain, ended: &EndedTry) -> Result<(), String> {
        let job = ended.job;
        let is_noop = &*chain.job(job).job_type == "noop";
        self.running.remove(&job);
        if is_noop {
            self.check_may_start(chain, job)?;
        }
        // A failed `noop` does not cause a retry of its sequence.
        let has_failed_for_good = ended.then == AfterTry::Failed && !is_noop;
        // The flag was set by the preceding event, if that rejected an approval. It applies only to this try.
        let is_rejection = std::mem::take(&mut self.is_rejection);
        if has_failed_for_good && !is_rejection && !self.is_stopped && !self.is_failing(chain, job) {
            let may_retry = |sequence: &SequencePlace| {
                self.resets_of(*sequence) < chain.sequence(*sequence).retry
                    && !self.rejected.contains(sequence)
            };
            self.due = chain.enclosing(job).find(may_retry);
        }
        Ok(())
    }

    /// Counts a reset of a sequence, and forgets the failures and resets inside it. Fails unless it is the outermost
    /// failed sequence, has a retry left and runs no job, and the request is not stopped.
    fn reset(&mut self, chain: &ValidChain, sequence: SequencePlace) -> Result<(), String> {
        let is_outermost =
            !self.failing.iter().any(|other| *other != sequence && chain.encloses(*other, sequence));
        let has_failed = self.failing.contains(&sequence);
        let running_job = chain.members(sequence).iter().find(|job| self.running.contains(job)).copied();
        let resets = self.resets_of(sequence) + 1;
        self.failing.retain(|inner| !chain.encloses(sequence, *inner));
        self.resets.retain(|inner, _| !chain.encloses(sequence, *inner));
        self.resets.insert(sequence, resets);
        let retry = chain.sequence(sequence).retry;
        judged();
        if !has_failed || !is_outermost || running_job.is_some() || self.is_stopped || resets > retry {
            return Err(format!(
                "reset {resets} of {retry}; failed: {has_failed}, outermost: {is_outermost}, runs: {running_job:?}, stopped: {}",
                self.is_stopped
            ));
        }
        Ok(())
    }

    fn resets_of(&self, sequence: SequencePlace) -> u32 {
        self.resets.get(&sequence).copied().unwrap_or(0)
    }
}
