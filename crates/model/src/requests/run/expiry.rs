//! Timeouts of tries, approvals and whole requests. Deadlines are data, in log time. The leader proposes
//! those that have passed, and this module checks them.

use super::{
    draft::RequestDraft,
    handle::{self, RequestDecision},
};
use crate::{
    ids::{RequestId, TryNo},
    machine::{rejection::Rejection, reply::CommandOutput, state::State},
    requests::{
        LiveRequests, build::chain::JobPlace, command::Expire, event::WorkflowEvent, job::JobPhase,
        request::LiveRequest,
    },
    time::Timestamp,
};

/// Stops a try or a request whose timeout has passed, or starts a request whose time has come. The timeout also ends a
/// pause that holds back `finally`.
pub(crate) fn expire(state: &State, at: Timestamp, expire: &Expire) -> RequestDecision {
    let request = expire.request;
    let live = handle::find(state, request)?;
    let mut draft = RequestDraft::new(state, at);
    // Without `try_of`, the deadline is one of the request itself.
    match expire.try_of {
        None if has_passed(live.starts_at(), at) => {
            draft.record(WorkflowEvent::RequestDue { request });
            draft.begin(request);
        }
        None if has_passed(live.control.pause_ends_at, at) => {
            let no_caller = "".into();
            draft.resume(request, &no_caller);
        }
        None => {
            if !has_passed(live.deadline(), at) {
                return Err(Rejection::NotOverdue { request });
            }
            sometimes!("a request times out");
            draft.expire_request(request);
        }
        Some((job, try_no)) => {
            let place = live.chain().place(job).ok_or(Rejection::NoSuchJob { request, job })?;
            let current = live.job_at(place);
            if current.try_no != try_no {
                return Err(Rejection::StaleTry { job, current: current.try_no, named: try_no });
            }
            if !has_passed(live.try_deadline(place), at) {
                return Err(Rejection::NotOverdue { request });
            }
            draft.expire_try(request, place, try_no);
        }
    }
    Ok((CommandOutput::Done, draft.into_events()))
}

fn has_passed(deadline: Option<Timestamp>, at: Timestamp) -> bool {
    deadline.is_some_and(|deadline| deadline <= at)
}

impl RequestDraft<'_> {
    /// Stops a request like a user's stop, except that it ends as failed.
    fn expire_request(&mut self, request: RequestId) {
        self.record(WorkflowEvent::RequestTimedOut { request, at: self.at });
        let force = false;
        self.stop_remaining_work(request, force);
    }

    /// Handles the timeout of a try. An approval ends at once. Any other try is only marked as overdue, so that its
    /// owner stops it and reports the end.
    fn expire_try(&mut self, request: RequestId, job: JobPlace, try_no: TryNo) {
        match self.request(request).job_at(job).phase {
            JobPhase::Awaiting { since } => {
                sometimes!("an approval times out");
                self.expire_approval(request, job, try_no, since);
            }
            _ => {
                sometimes!("a try times out");
                self.record(WorkflowEvent::TryOverdue { request, job });
            }
        }
    }
}

impl LiveRequests {
    /// When a request times out, as its users see it.
    pub fn deadline_of(&self, live: &LiveRequest) -> Option<Timestamp> {
        if live.has_finally() { self.guarded_child(live.id())?.deadline() } else { live.deadline() }
    }

    /// The earliest timeout, or start of a request that waits for its time.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.indexes.deadlines.get_min().map(|(deadline, ..)| *deadline)
    }

    /// The timeouts that have passed at this log time, the earliest first.
    pub fn expired(&self, now: Timestamp) -> impl Iterator<Item = Expire> {
        let due = self.indexes.deadlines.iter().take_while(move |(deadline, ..)| *deadline <= now);
        due.filter_map(|(_, request, job)| {
            if mutant!("request-timeouts-not-noticed") && job.is_none() {
                return None;
            }
            let live = self.get(request)?;
            let try_of = match job {
                None => None,
                Some(job) => {
                    let (_, current) = live.job(*job)?;
                    Some((*job, current.try_no))
                }
            };
            Some(Expire { request: *request, try_of })
        })
    }
}
