//! Retries of sequences. After a failure none of the sequence's jobs starts. Once none of them runs, the
//! sequence is reset as a whole, with all it encloses, and retried after its wait.
//!
//! The innermost sequence around the failed job that has a retry left is retried. A reset restores the
//! retries of the sequences inside. Job data is kept, as in Spin Cycle, and so are the numbers of tries,
//! which never repeat.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{draft::RequestDraft, parallel::ParallelPlace, retry};
use crate::{
    ids::RequestId,
    requests::{
        LiveRequests,
        build::chain::{JobPlace, SequencePlace, ValidChain},
        event::WorkflowEvent,
        job::{JobPhase, is_noop},
        request::LiveRequest,
    },
    time::Timestamp,
};

/// The retry state of a sequence (jobs that are retried together): one row, absent before its first failure.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SequenceProgress {
    /// Counts its resets, to compare with its retries.
    pub tries_failed: u32,
    /// Whether it will be reset as soon as none of its jobs runs.
    pub failing: bool,
}

impl LiveRequest {
    pub(super) fn sequence_progress(&self, sequence: SequencePlace) -> SequenceProgress {
        self.sequences.get(&sequence).copied().unwrap_or_default()
    }

    /// The retries that a job and each sequence around it have used. Two tries have the same counts only if the
    /// second continues the first, after the loss or the drain of a node.
    pub fn retries_used(&self, job: JobPlace) -> impl Iterator<Item = u32> {
        let of_sequences =
            self.chain().enclosing(job).map(|sequence| self.sequence_progress(sequence).tries_failed);
        of_sequences.chain([self.job_at(job).tries_failed])
    }

    /// Whether a sequence around a job will be reset.
    pub(crate) fn is_failing(&self, job: JobPlace) -> bool {
        self.outermost_failing(job).is_some()
    }

    /// The largest sequence around a job that will be reset, and the number of its jobs that still run.
    fn outermost_failing(&self, job: JobPlace) -> Option<(SequencePlace, u32)> {
        if self.failing.is_empty() {
            return None;
        }
        let failing = |sequence| self.failing.get(&sequence).map(|running| (sequence, *running));
        self.chain().enclosing(job).filter_map(failing).last()
    }

    /// The number of jobs that run in the largest failing sequence around a job; zero if none is failing.
    pub(crate) fn running_in_failing_sequence(&self, job: JobPlace) -> u32 {
        self.outermost_failing(job).map_or(0, |(_, running)| running)
    }

    /// The innermost sequence around a job that may be retried.
    fn sequence_to_retry(&self, job: JobPlace) -> Option<SequencePlace> {
        let may_retry = |sequence: &SequencePlace| !self.has_rejected(*sequence) && self.has_retry(*sequence);
        self.chain().enclosing(job).find(may_retry)
    }

    /// Whether an approval inside a sequence was rejected.
    fn has_rejected(&self, sequence: SequencePlace) -> bool {
        mutant!("sequence-of-rejected-tried-again", return false);
        let chain = self.chain();
        self.control.rejected.iter().any(|rejected| chain.encloses(sequence, chain.job(*rejected).sequence))
    }

    fn has_retry(&self, sequence: SequencePlace) -> bool {
        let mut retries = self.chain().sequence(sequence).retry;
        mutant!("sequence-retry-off-by-one", retries += 1);
        self.sequence_progress(sequence).tries_failed < retries
    }
}

impl RequestDraft<'_> {
    /// After the failure of a job with no try left, fails the innermost sequence around it that may be
    /// retried.
    pub(crate) fn fail_sequence(&mut self, request: RequestId, job: JobPlace) {
        let live = self.request(request);
        if live.progress.stopped_at.is_some() || live.is_failing(job) {
            return; // A stopped request retries nothing, and a failing sequence is reset anyway.
        }
        // A `noop` fails only because of its data, which a reset keeps: it would fail again in the same
        // entry.
        let is_noop = is_noop(&live.chain().job(job).job_type);
        match live.sequence_to_retry(job) {
            Some(sequence) if !is_noop => {
                let members = live.chain().members(sequence).to_vec();
                self.record(WorkflowEvent::SequenceFailed { request, sequence });
                self.end_approvals(request, &members, "its sequence is tried again");
            }
            _ => self.close_parallels(request, job),
        }
    }

    /// Resets the failed sequence around a job, if none of its jobs runs.
    pub(super) fn reset_failed_sequence(&mut self, request: RequestId, job: JobPlace) {
        let live = self.request(request);
        let Some((sequence, running_jobs)) = live.outermost_failing(job) else { return };
        if running_jobs > 0 || live.progress.stopped_at.is_some() {
            return;
        }
        let spec = live.chain().sequence(sequence);
        let begin = spec.begin;
        let backoff = live.policy.sequences.get(&sequence);
        let waits = live.sequence_progress(sequence).tries_failed;
        let wait = retry::wait_after(spec.retry_wait.as_ref(), backoff, waits);
        let retry_at = if wait.is_zero() { None } else { Some(self.at.after(wait)) };
        self.record(WorkflowEvent::SequenceReset { request, sequence, retry_at });
        if retry_at.is_none() {
            self.make_runnable(request, begin);
        }
    }
}

impl LiveRequests {
    /// Withdraws the waiting jobs of a sequence. None of its jobs starts until it is reset.
    pub(crate) fn fail_sequence(&mut self, request: RequestId, sequence: SequencePlace) {
        let members = self.live_mut(request).chain().members(sequence).to_vec();
        for place in members {
            let phase = self.live_mut(request).job_at(place).phase;
            if matches!(phase, JobPhase::Ready | JobPhase::RetryWait { .. }) {
                self.change_job(request, place, |job, kind| job.enter(JobPhase::Pending, kind));
            }
        }
        let progress = self.live_mut(request).sequence_progress(sequence);
        self.set_sequence(request, sequence, Some(SequenceProgress { failing: true, ..progress }));
    }

    /// Resets the jobs, loops and inner sequences of a sequence, and counts one failed try. With `retry_at`, its
    /// first job waits until then.
    pub(crate) fn reset_sequence(
        &mut self,
        request: RequestId,
        sequence: SequencePlace,
        retry_at: Option<Timestamp>,
    ) {
        let live = self.live_mut(request);
        let created = live.created.clone();
        let chain = &created.chain;
        let begin = chain.sequence(sequence).begin;
        let tries_failed = live.sequence_progress(sequence).tries_failed + 1;

        let is_inner = |inner: &SequencePlace| *inner != sequence && chain.encloses(sequence, *inner);
        let mut inner_sequences: Vec<SequencePlace> =
            live.sequences.keys().copied().filter(is_inner).collect();
        mutant!("inner-sequence-not-reset", inner_sequences.clear());
        let is_inside = |parallel: &ParallelPlace| {
            chain.encloses(sequence, chain.job(chain.parallel(*parallel).begin).sequence)
        };
        let inner_loops: Vec<ParallelPlace> = live.parallels.keys().copied().filter(is_inside).collect();

        for place in chain.members(sequence) {
            self.change_job(request, *place, |job, _| {
                let is_first = *place == begin;
                // The jobs before its first one are outside, and complete.
                let parents_left = if is_first { 0 } else { chain.parents(*place) };
                job.reset(parents_left);
                if is_first && let Some(until) = retry_at {
                    job.phase = JobPhase::RetryWait { until };
                }
            });
        }

        for parallel in inner_loops {
            self.live_mut(request).parallels.remove(&parallel);
        }
        for inner in inner_sequences {
            self.set_sequence(request, inner, None);
        }
        self.set_sequence(request, sequence, Some(SequenceProgress { tries_failed, failing: false }));
    }

    /// Sets the progress of a sequence, and updates the list of failing sequences.
    fn set_sequence(
        &mut self,
        request: RequestId,
        sequence: SequencePlace,
        progress: Option<SequenceProgress>,
    ) {
        let live = self.live_mut(request);
        match progress {
            Some(progress) => live.sequences.insert(sequence, progress),
            None => live.sequences.remove(&sequence),
        };
        if progress.is_some_and(|progress| progress.failing) {
            let running = running_in(live, sequence);
            live.failing.insert(sequence, running);
        } else {
            live.failing.remove(&sequence);
        }
    }
}

/// Decrements the number of running jobs in each failing sequence around `job`, whose try has ended.
pub(crate) fn note_end(chain: &ValidChain, failing: &mut OrdMap<SequencePlace, u32>, job: JobPlace) {
    if failing.is_empty() {
        return;
    }
    for sequence in chain.enclosing(job) {
        if let Some(running) = failing.get_mut(&sequence) {
            *running -= 1;
        }
    }
}

/// Recomputes the failing sequences of a request, each with the number of its jobs that still run.
pub(crate) fn failing(live: &LiveRequest) -> OrdMap<SequencePlace, u32> {
    let failing = live.sequences.iter().filter(|(_, progress)| progress.failing);
    failing.map(|(sequence, _)| (*sequence, running_in(live, *sequence))).collect()
}

fn running_in(live: &LiveRequest, sequence: SequencePlace) -> u32 {
    let runs = |place: &&JobPlace| live.job_at(**place).phase.runs();
    let running = live.chain().members(sequence).iter().filter(runs).count();
    u32::try_from(running).expect("a chain is bounded")
}
