//! A job uses all its retries, each after the wait in its spec. Only idempotent jobs run again without using
//! one.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_model::{
    ids::RequestId,
    requests::{
        build::chain::{JobPlace, JobSpec, SequencePlace, ValidChain},
        command::TryEnd,
        event::{AfterTry, EndedTry, WorkflowEvent},
        policy::RequestPolicy,
        spec::{Backoff, Wait},
    },
    time::Timestamp,
};

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

#[derive(Default)]
pub(crate) struct RetriesAreUsed {
    claims: Claims,
    requests: BTreeMap<RequestId, Progress>,
}

/// The progress of a request's jobs.
#[derive(Debug, Default)]
struct Progress {
    /// Tries that used a retry in the present try of their sequence.
    spent: BTreeMap<JobPlace, u32>,
    /// The earliest time for a job's next try.
    waits: BTreeMap<JobPlace, Timestamp>,
    failing: BTreeSet<SequencePlace>,
    /// Resets of each sequence in the present try of the sequence around it.
    resets: BTreeMap<SequencePlace, u32>,
    rejected: BTreeSet<JobPlace>,
    is_stopped: bool,
}

/// The chain and the policy with which a request was created.
struct RequestDefinition<'a> {
    chain: &'a ValidChain,
    policy: &'a RequestPolicy,
}

impl Invariant for RetriesAreUsed {
    fn name(&self) -> &'static str {
        "a failed job is retried as often as its spec allows, each time after the wait"
    }

    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut result = Ok(());
        let now = committed.after.log_time();
        for event in committed.workflow_events() {
            // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
            drop(self.claims.record(committed.index, event));
            let request = event.request();
            let chain = &self.claims.created(request).chain;
            let created = RequestDefinition { chain, policy: self.claims.policy(request) };
            let recorded = self.requests.entry(request).or_default().record(&created, now, event);
            result = result.and(recorded.map_err(|violation| {
                format!("index {}, log time {now:?}: {violation}: {event:?}", committed.index)
            }));
            if matches!(event, WorkflowEvent::RequestEnded { .. }) {
                self.requests.remove(&request);
            }
        }
        result
    }
}

impl Progress {
    /// Tracks the retries and waits of a request. Fails if a try starts before its wait is over, if a retry of a job or
    /// sequence has the wrong wait, or if the end of a try breaks the rules of retries.
    fn record(
        &mut self,
        created: &RequestDefinition<'_>,
        now: Timestamp,
        event: &WorkflowEvent,
    ) -> Result<(), String> {
        let RequestDefinition { chain, policy } = created;
        match event {
            WorkflowEvent::TryStarted { job, .. } => match self.waits.remove(job) {
                Some(until) if now < until => return Err(format!("it had to wait until {until:?}")),
                _ => {}
            },
            WorkflowEvent::TryEnded(ended) => return self.record_try_end(created, now, ended),
            WorkflowEvent::SequenceFailed { sequence, .. } => {
                self.failing.insert(*sequence);
            }
            WorkflowEvent::SequenceReset { sequence, retry_at, .. } => {
                let spec = chain.sequence(*sequence);
                self.failing.retain(|inner| !chain.encloses(*sequence, *inner));
                for job in chain.members(*sequence) {
                    self.spent.remove(job);
                    self.waits.remove(job);
                }
                let earlier_resets = self.resets.get(sequence).copied().unwrap_or(0);
                self.resets.retain(|inner, _| !chain.encloses(*sequence, *inner));
                self.resets.insert(*sequence, earlier_resets + 1);
                if let Some(until) = retry_at {
                    self.waits.insert(spec.begin, *until);
                }
                let wait =
                    wait_after(earlier_resets, spec.retry_wait.as_ref(), policy.sequences.get(sequence));
                return check_due(*retry_at, now, wait);
            }
            WorkflowEvent::ApprovalDecided { job, decision, .. } if !decision.approved => {
                self.rejected.insert(*job);
            }
            WorkflowEvent::ChildRejected { job, .. } => {
                self.rejected.insert(*job);
            }
            WorkflowEvent::RequestStopped { .. } | WorkflowEvent::RequestTimedOut { .. } => {
                self.is_stopped = true;
            }
            _ => {}
        }
        Ok(())
    }

    /// Counts the retry that a try spends, and notes its wait. Fails if that wait is wrong, if the job gives up with
    /// retries left, or if it runs again for free without being idempotent.
    fn record_try_end(
        &mut self,
        created: &RequestDefinition<'_>,
        now: Timestamp,
        ended: &EndedTry,
    ) -> Result<(), String> {
        let RequestDefinition { chain, policy } = created;
        let job = ended.job;
        let spec = chain.job(ended.job);
        let spent = self.spent.get(&job).copied().unwrap_or(0);
        let backoff = policy.jobs.get(&job).and_then(|policy| policy.backoff.as_ref());
        let wait = wait_after(spent, spec.retry_wait.as_ref(), backoff);
        let result = match ended.then {
            AfterTry::RetryAt(until) => check_due(Some(until), now, wait),
            AfterTry::RetryNow => check_due(None, now, wait),
            // A step may count as complete after its last failure.
            AfterTry::Failed | AfterTry::Complete if self.may_retry(chain, ended) && spent < spec.retry => {
                Err(format!("it has failed for good after {spent} of {} retries", spec.retry))
            }
            AfterTry::RunAgain if !spec.idempotent => Err("it is not idempotent".to_owned()),
            _ => Ok(()),
        };

        match ended.then {
            AfterTry::RetryAt(until) => {
                self.waits.insert(job, until);
                self.spent.insert(job, spent + 1);
            }
            AfterTry::Failed | AfterTry::RetryNow => {
                self.spent.insert(job, spent + 1);
            }
            AfterTry::Complete | AfterTry::Stopped | AfterTry::Resumed | AfterTry::RunAgain => {}
        }
        result
    }

    /// Whether another try may follow a failed one: not for a `noop`, not if the job could not start or was
    /// rejected, and not if it was stopped or its sequence will be reset.
    fn may_retry(&self, chain: &ValidChain, ended: &EndedTry) -> bool {
        let JobSpec { job_type, .. } = chain.job(ended.job);
        let has_failed = matches!(ended.report.end, TryEnd::Failed | TryEnd::Unknown);
        let is_failing = chain.enclosing(ended.job).any(|sequence| self.failing.contains(&sequence));
        let has_started = ended.report.started_at != Timestamp::ZERO;
        let is_rejected = self.rejected.contains(&ended.job);
        has_failed && has_started && &**job_type != "noop" && !is_rejected && !self.is_stopped && !is_failing
    }
}

/// Fails unless `retry_at` is `wait` after `now`. If `wait` is zero, it must be `None`.
fn check_due(retry_at: Option<Timestamp>, now: Timestamp, wait: Duration) -> Result<(), String> {
    let due = (!wait.is_zero()).then(|| now.after(wait));
    judged();
    if retry_at == due { Ok(()) } else { Err(format!("the next try is due at {due:?}")) }
}

/// Returns the wait before a retry when `waits` earlier waits have passed. Each of those multiplies it by the backoff
/// factor, rounded down to whole nanoseconds.
fn wait_after(waits: u32, wait: Option<&Wait>, backoff: Option<&Backoff>) -> Duration {
    let first = wait.map_or(Duration::ZERO, Wait::duration);
    let Some(Backoff { factor, wait_max }) = backoff else { return first };
    let grown = (0..waits).fold(first, |wait, _| {
        let nanos = wait.as_nanos() * u128::from(factor.thousandths()) / 1_000;
        Duration::from_nanos(u64::try_from(nanos).expect("the simulation's waits are short"))
    });
    wait_max.as_ref().map_or(grown, |max| grown.min(max.duration()))
}
