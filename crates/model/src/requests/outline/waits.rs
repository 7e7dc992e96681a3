//! The reason why a step does not run yet.

use std::sync::Arc;

use super::{Outline, Step};
use crate::{
    requests::{build::chain::JobPlace, job::JobPhase, placement::parts::HostNeeds, request::LiveRequest},
    time::Timestamp,
};

/// The reason why a step does not run yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Waits {
    /// Steps before it are not complete: the first three of them, by position.
    Steps(Vec<usize>),
    /// The owner, or the host of its part, runs as many jobs as it may.
    Slot,
    /// Its host lacks a slot, or this many MiB of free memory.
    Memory(u32),
    /// No machine with these needs has taken it yet. It also waits for the lock with this name.
    Host(Arc<HostNeeds>, Option<Arc<str>>),
    /// As many elements of its list run as may run at a time, or one has failed.
    Parallel,
    /// It is tried again later.
    Retry {
        /// In log time. `None` while other jobs of its failed sequence still run.
        until: Option<Timestamp>,
    },
    Approval,
    /// No node runs the request now.
    Owner,
    Pause,
    /// The lock with this name has no room.
    Lock(Arc<str>),
    /// The limit of the request with this name has no room.
    Limit(Arc<str>),
    /// The request starts at this log time.
    Start(Timestamp),
}

/// The most steps that are named as a reason.
const STEPS_MAX: usize = 3;

impl Outline {
    /// Why each step does not run yet, by position. `None` for a step that runs or has ended, and for all in
    /// a request that is being stopped.
    pub fn waits(&self, live: &LiveRequest) -> Vec<Option<Waits>> {
        let mut waits: Vec<Option<Waits>> = Vec::with_capacity(self.steps.len());
        for step in &self.steps {
            let reason = if live.progress.stopped_at.is_some() {
                None
            } else if is_blocked(live, step.first) {
                // A step without others before it waits for the same reason as its group.
                self.steps_before(step, live).or_else(|| match step.group {
                    Some(group) => waits[group].clone(),
                    None => why_job_waits(live, live.chain().source()),
                })
            } else {
                why_job_waits(live, step.first)
            };
            waits.push(reason);
        }
        waits
    }

    /// Names the incomplete steps that come directly before this one; `None` if all are complete.
    fn steps_before(&self, step: &Step, live: &LiveRequest) -> Option<Waits> {
        let is_incomplete =
            |before: &usize| live.job_at(self.steps[*before].last).phase != JobPhase::Complete;
        let incomplete: Vec<usize> =
            step.after.iter().copied().filter(is_incomplete).take(STEPS_MAX).collect();
        if incomplete.is_empty() { None } else { Some(Waits::Steps(incomplete)) }
    }
}

/// Whether a job on which this one depends is not complete.
fn is_blocked(live: &LiveRequest, job: JobPlace) -> bool {
    let job = live.job_at(job);
    job.phase == JobPhase::Pending && !job.is_reached()
}

/// Returns why a job whose dependencies are complete does not run. `None` if it runs or has ended.
fn why_job_waits(live: &LiveRequest, place: JobPlace) -> Option<Waits> {
    let phase = live.job_at(place).phase;
    match phase {
        JobPhase::Running { .. }
        | JobPhase::Overdue { .. }
        | JobPhase::Delegated { .. }
        | JobPhase::Complete
        | JobPhase::Failed
        | JobPhase::Stopped => None,
        JobPhase::Awaiting { .. } => Some(Waits::Approval),
        _ if live.control.paused.is_some() => Some(Waits::Pause),
        _ if live.progress.owner.is_none() => {
            let limit = live.awaited_limit().map(|limit| Waits::Limit(limit.name.clone()));
            live.starts_at().map(Waits::Start).or(limit).or(Some(Waits::Owner))
        }
        JobPhase::RetryWait { until } => Some(Waits::Retry { until: Some(until) }),
        JobPhase::Ready => {
            let lock = live.policy.lock(place).map(|lock| lock.name.clone());
            Some(match live.awaited_host(place) {
                Some(needs) => Waits::Host(needs.clone(), lock),
                None if lock.is_none() && live.memory_mb(place) > 0 => Waits::Memory(live.memory_mb(place)),
                None => lock.map_or(Waits::Slot, Waits::Lock),
            })
        }
        JobPhase::Pending if live.is_failing(place) => Some(Waits::Retry { until: None }),
        JobPhase::Pending if !live.is_admitted(place) => Some(Waits::Parallel),
        // Its node is being drained, and starts nothing more.
        JobPhase::Pending => Some(Waits::Owner),
    }
}
