//! Tries, approvals and requests fail at their timeouts: not earlier, and not much later.

use std::{collections::BTreeMap, time::Duration};

use capstan_model::{
    ids::RequestId,
    requests::{
        build::chain::JobPlace,
        command::TryEnd,
        event::{AfterTry, EndedTry, WorkflowEvent},
        placement::hosts::HostOf,
        spec::Wait,
    },
    time::Timestamp,
};

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

/// The log time for which one leader may commit other entries after a timeout has passed. It is long enough
/// for many of its checks.
const LATE_MAX: Duration = Duration::from_secs(10);
/// The same for a running try. Its leader may first have to wait for a report of the owner, or to declare the
/// owner lost.
const TRY_LATE_MAX: Duration = Duration::from_secs(60);
/// The most time between two entries that counts: a suspended leader cannot check.
const STEP_MAX: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct TimeoutsAreKept {
    claims: Claims,
    requests: BTreeMap<RequestId, Times>,
    late: OverdueTimer,
    late_tries: OverdueTimer,
}

#[derive(Debug, Default)]
struct Times {
    /// The time at which it got its first owner.
    started: Option<Timestamp>,
    unowned_since: Option<Timestamp>,
    /// The total time without an owner, between owners.
    unowned: Duration,
    is_stopped: bool,
    tries: BTreeMap<JobPlace, TimedTry>,
}

/// A try that has a timeout.
#[derive(Debug)]
struct TimedTry {
    due: Timestamp,
    /// Whether it is an approval, which runs nowhere.
    is_approval: bool,
    /// Whether its owner has to stop it.
    is_overdue: bool,
    /// Whether its host has yet to accept it. Until then it must not time out.
    is_offered: bool,
}

/// The time for which one leader has ignored the earliest passed timeout.
#[derive(Debug, Default)]
struct OverdueTimer {
    term: u64,
    due: Option<Timestamp>,
    counted: Duration,
    now: Timestamp,
}

impl Invariant for TimeoutsAreKept {
    fn name(&self) -> &'static str {
        "tries, approvals and requests fail at their timeouts"
    }

    /// Checks that nothing in the entry times out early, and that the leader has not ignored a passed timeout for too
    /// long. Running tries have a longer limit for that than requests and approvals.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let now = committed.after.log_time();
        for event in committed.workflow_events() {
            // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
            drop(self.claims.record(committed.index, event));
            let request = event.request();
            let times = self.requests.entry(request).or_default();
            let recorded = times.record(&self.claims, now, event);
            recorded.map_err(|violation| {
                format!("index {}, log time {now:?}: {violation}: {event:?}", committed.index)
            })?;
            if matches!(event, WorkflowEvent::RequestEnded { .. }) {
                self.requests.remove(&request);
            }
        }

        let requests = || self.requests.iter();
        let request_timeouts = requests().filter_map(|(request, times)| {
            times.due(self.claims.policy(*request).timeout.as_ref()).map(|due| (due, *request))
        });
        let try_timeouts = |is_approval| {
            requests().filter_map(move |(request, times)| Some((times.earliest(is_approval)?, *request)))
        };
        let approval_timeouts = try_timeouts(true);
        let earliest = request_timeouts.chain(approval_timeouts).min();
        let try_earliest = try_timeouts(false).min();
        self.late.record(committed, (now, earliest), LATE_MAX)?;
        self.late_tries.record(committed, (now, try_earliest), TRY_LATE_MAX)
    }
}

impl Times {
    /// Tracks the deadlines of a request and its tries. Fails if an event reports a timeout that is not due.
    fn record(&mut self, claims: &Claims, now: Timestamp, event: &WorkflowEvent) -> Result<(), String> {
        match event {
            WorkflowEvent::RequestOwned { .. } => {
                self.started.get_or_insert(now);
                if let Some(since) = self.unowned_since.take() {
                    self.unowned += now.since(since);
                }
            }
            WorkflowEvent::RequestSuspended { .. } => self.unowned_since = Some(now),
            WorkflowEvent::RequestStopped { .. } => self.is_stopped = true,
            WorkflowEvent::RequestTimedOut { request, .. } => {
                let due = self.due(claims.policy(*request).timeout.as_ref());
                self.is_stopped = true;
                return check_timed_out(due, now);
            }
            WorkflowEvent::TryStarted { request, job, .. } => {
                if let Some(timeout) = claims.policy(*request).try_timeout(*job) {
                    let due = now.after(timeout.duration());
                    let is_approval = &*claims.spec(*request, *job).job_type == "approval";
                    let is_offered = claims.host(*request, *job).is_some_and(|host| host.has_open_offer());
                    self.tries.insert(*job, TimedTry { due, is_approval, is_overdue: false, is_offered });
                }
            }
            WorkflowEvent::HostChanged { of: HostOf::Job(job), .. } => {
                self.tries.entry(*job).and_modify(|timed_try| timed_try.is_offered = false);
            }
            WorkflowEvent::TryOverdue { job, .. } => {
                let mut due = None;
                if let Some(timed_try) = self.tries.get_mut(job)
                    && !timed_try.is_overdue
                    && !timed_try.is_offered
                    && !self.is_stopped
                {
                    timed_try.is_overdue = true;
                    due = Some(timed_try.due);
                }
                return check_timed_out(due, now);
            }
            WorkflowEvent::TryEnded(ended) => {
                let is_approval = &*claims.spec(ended.request, ended.job).job_type == "approval";
                return self.record_try_end(is_approval, now, ended, claims.real_end(ended));
            }
            _ => {}
        }
        Ok(())
    }

    /// Forgets the deadline of a try. Fails if an overdue try escapes its failure, or if an undecided approval fails
    /// before its timeout. `then` is the try's real end.
    fn record_try_end(
        &mut self,
        is_approval: bool,
        now: Timestamp,
        ended: &EndedTry,
        then: AfterTry,
    ) -> Result<(), String> {
        let timed_try = self.tries.remove(&ended.job);
        let has_failed = matches!(then, AfterTry::Failed | AfterTry::RetryAt(_) | AfterTry::RetryNow);
        let is_overdue = timed_try.as_ref().is_some_and(|timed_try| timed_try.is_overdue);
        let is_not_counted_as_failure =
            matches!(then, AfterTry::Complete | AfterTry::Resumed | AfterTry::RunAgain);
        if is_overdue && is_not_counted_as_failure && !self.is_stopped {
            return Err("it was out of time".to_owned());
        }
        // A rejected approval has another error.
        let is_undecided = ended.report.end == TryEnd::Failed && !ended.report.error.starts_with("rejected");
        if is_approval && has_failed && is_undecided {
            return check_timed_out(timed_try.map(|timed_try| timed_try.due), now);
        }
        Ok(())
    }

    /// When the request times out. `None` if it has no timeout, is stopped, or has no owner.
    fn due(&self, timeout: Option<&Wait>) -> Option<Timestamp> {
        if self.is_stopped || self.unowned_since.is_some() {
            return None;
        }
        let started = self.started?;
        Some(started.after(timeout?.duration()).after(self.unowned))
    }

    /// Returns the earliest deadline among the approvals of this request if `is_approval`, and otherwise among its
    /// other tries. Tries that are already marked as overdue, or that their host has not accepted yet, do not count.
    fn earliest(&self, is_approval: bool) -> Option<Timestamp> {
        if self.is_stopped {
            return None;
        }
        let counts = |timed_try: &&TimedTry| {
            timed_try.is_approval == is_approval && !timed_try.is_overdue && !timed_try.is_offered
        };
        self.tries.values().filter(counts).map(|timed_try| timed_try.due).min()
    }
}

impl OverdueTimer {
    /// Adds up how long the `earliest` deadline has been overdue, and fails if that exceeds `late_max`. The count
    /// starts again with another deadline or another leader.
    fn record(
        &mut self,
        committed: &Committed,
        (now, earliest): (Timestamp, Option<(Timestamp, RequestId)>),
        late_max: Duration,
    ) -> Result<(), String> {
        let due = earliest.map(|(due, _)| due).filter(|due| *due <= now);
        let is_same_delay = due.is_some() && self.due == due && self.term == committed.term;
        // A long gap between entries counts only in part, because a suspended leader cannot check deadlines.
        let step = now.since(self.now).min(STEP_MAX);
        let counted = if is_same_delay { self.counted + step } else { Duration::ZERO };
        *self = Self { term: committed.term, due, counted, now };
        if counted <= late_max {
            return Ok(());
        }
        // Without this reset, every following entry would report the same delay.
        self.counted = Duration::ZERO;
        Err(format!(
            "index {}, log time {now:?}: out of time for {counted:?} under one leader: {earliest:?}",
            committed.index
        ))
    }
}

fn check_timed_out(due: Option<Timestamp>, now: Timestamp) -> Result<(), String> {
    judged();
    if due.is_some_and(|due| due <= now) { Ok(()) } else { Err(format!("its timeout is at {due:?}")) }
}
