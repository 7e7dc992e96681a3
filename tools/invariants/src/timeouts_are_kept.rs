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
    late: Late,
    late_tries: Late,
}

#[derive(Debug, Default)]
struct Times {
    /// The time at which it got its first owner.
    started: Option<Timestamp>,
    unowned_since: Option<Timestamp>,
    /// The total time without an owner, between owners.
    unowned: Duration,
    is_stopped: bool,
    tries: BTreeMap<JobPlace, Trying>,
}

/// A try that has a timeout.
#[derive(Debug)]
struct Trying {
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
struct Late {
    term: u64,
    due: Option<Timestamp>,
    counted: Duration,
    now: Timestamp,
}

impl Invariant for TimeoutsAreKept {
    fn name(&self) -> &'static str {
        "tries, approvals and requests fail at their timeouts"
    }

    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let now = committed.after.log_time();
        for event in committed.workflow() {
            // Other invariants judge the claims themselves.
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
                    self.tries.insert(*job, Trying { due, is_approval, is_overdue: false, is_offered });
                }
            }
            WorkflowEvent::HostChanged { of: HostOf::Job(job), .. } => {
                self.tries.entry(*job).and_modify(|trying| trying.is_offered = false);
            }
            WorkflowEvent::TryOverdue { job, .. } => {
                let mut due = None;
                if let Some(trying) = self.tries.get_mut(job)
                    && !trying.is_overdue
                    && !trying.is_offered
                    && !self.is_stopped
                {
                    trying.is_overdue = true;
                    due = Some(trying.due);
                }
                return check_timed_out(due, now);
            }
            WorkflowEvent::TryEnded(ended) => {
                let is_approval = &*claims.spec(ended.request, ended.job).job_type == "approval";
                return self.ended(is_approval, now, ended, claims.real_end(ended));
            }
            _ => {}
        }
        Ok(())
    }

    fn ended(
        &mut self,
        is_approval: bool,
        now: Timestamp,
        ended: &EndedTry,
        then: AfterTry,
    ) -> Result<(), String> {
        let trying = self.tries.remove(&ended.job);
        let has_failed = matches!(then, AfterTry::Failed | AfterTry::RetryAt(_) | AfterTry::RetryNow);
        let is_overdue = trying.as_ref().is_some_and(|trying| trying.is_overdue);
        let is_passed_over = matches!(then, AfterTry::Complete | AfterTry::Resumed | AfterTry::RunAgain);
        if is_overdue && is_passed_over && !self.is_stopped {
            return Err("it was out of time".to_owned());
        }
        // A rejected approval has another error.
        let is_undecided = ended.report.end == TryEnd::Failed && !ended.report.error.starts_with("rejected");
        if is_approval && has_failed && is_undecided {
            return check_timed_out(trying.map(|trying| trying.due), now);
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

    /// The earliest timeout of its tries, or of its approvals, that has not been recorded as passed.
    fn earliest(&self, is_approval: bool) -> Option<Timestamp> {
        if self.is_stopped {
            return None;
        }
        let counts =
            |trying: &&Trying| trying.is_approval == is_approval && !trying.is_overdue && !trying.is_offered;
        self.tries.values().filter(counts).map(|trying| trying.due).min()
    }
}

impl Late {
    /// Fails if one leader has ignored the same passed timeout for longer than `late_max`.
    fn record(
        &mut self,
        committed: &Committed,
        (now, earliest): (Timestamp, Option<(Timestamp, RequestId)>),
        late_max: Duration,
    ) -> Result<(), String> {
        let due = earliest.map(|(due, _)| due).filter(|due| *due <= now);
        let continues = due.is_some() && self.due == due && self.term == committed.term;
        let step = now.since(self.now).min(STEP_MAX);
        let counted = if continues { self.counted + step } else { Duration::ZERO };
        *self = Self { term: committed.term, due, counted, now };
        if counted <= late_max {
            return Ok(());
        }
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
