//! The job type `approval`, which waits for a decision. Approvals run nowhere, take no slot, and survive
//! every change of owner.

use std::{ops::Bound, str::FromStr, sync::Arc};

use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::{
    draft::{EndOfTry, RequestDraft},
    handle::{self, RequestDecision},
    retry::Cause,
};
use crate::{
    ids::{JobId, RequestId, TryNo},
    machine::{
        rejection::{self, Rejection},
        reply::CommandOutput,
        rows::{RowSink, Table},
        state::State,
    },
    requests::{
        LiveRequests,
        archive_rows::try_key,
        build::chain::JobPlace,
        command::{DecideApproval, TryEnd, TryReport},
        event::{AfterTry, EndedTry, WorkflowEvent},
        job::JobPhase,
        output::Output,
        request::LiveRequest,
        view::AwaitingJob,
    },
    time::Timestamp,
};

/// The longest question of an approval, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1024;
/// The longest comment, in bytes.
pub const COMMENT_BYTES_MAX: usize = 4 * 1024;

/// The decision on one try of an approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRecord {
    /// Whether the jobs after it may run.
    pub approved: bool,
    /// The caller; empty without authentication.
    pub by: Arc<str>,
    /// The caller's words; may be empty.
    pub comment: Arc<str>,
    /// In log time.
    pub at: Timestamp,
}

impl ApprovalRecord {
    /// One readable line: `approved by ann: looks good`.
    pub fn text(&self) -> String {
        let verb = if self.approved { "approved" } else { "rejected" };
        let by = if self.by.is_empty() { String::new() } else { format!(" by {}", self.by) };
        let comment = if self.comment.is_empty() { String::new() } else { format!(": {}", self.comment) };
        format!("{verb}{by}{comment}")
    }
}

/// The place of a try among all approvals that wait for a decision: the oldest first, then by request and
/// job. It stays valid after the decision.
///
/// Clients see it as a cursor, `NANOS-REQUEST-JOB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{}-{}-{}", self.since.0, self.request, self.job)]
pub struct ApprovalPlace {
    /// When the try began to wait, in log time.
    pub(crate) since: Timestamp,
    pub(crate) request: RequestId,
    pub(crate) job: JobId,
}

impl FromStr for ApprovalPlace {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.splitn(3, '-');
        let mut part = || parts.next().ok_or(());
        let since = part()?;
        let request = part()?;
        let job = part()?;
        Ok(Self {
            since: since.parse().map(Timestamp).map_err(drop)?,
            request: request.parse().map_err(drop)?,
            job: job.parse().map_err(drop)?,
        })
    }
}

/// Ends an approval with a decision. A rejection is final: neither the job nor a sequence around it is
/// retried.
pub(crate) fn decide(state: &State, at: Timestamp, decide: &DecideApproval) -> RequestDecision {
    let DecideApproval { request, job, try_no, approved, by, comment } = decide;
    rejection::check_size("a comment", comment, COMMENT_BYTES_MAX)?;
    handle::check_caller(by)?;

    let live = handle::find(state, *request)?;
    let request = *request;
    let job = *job;
    let place = live.chain().place(job).ok_or(Rejection::NoSuchJob { request, job })?;
    let current = live.job_at(place);
    let JobPhase::Awaiting { since } = current.phase else {
        return Err(Rejection::NotAwaiting { request, job });
    };
    if current.try_no != *try_no {
        return Err(Rejection::StaleTry { job, current: current.try_no, named: *try_no });
    }

    let decision =
        Arc::new(ApprovalRecord { approved: *approved, by: by.clone(), comment: comment.clone(), at });
    let report = decided_report(&decision, since);
    let cause = if *approved { Cause::Reported } else { Cause::Rejected };

    let mut draft = RequestDraft::new(state, at);
    sometimes!("an approval is rejected", !approved);
    sometimes!("an approval is decided in a paused request", live.control.paused.is_some());
    draft.record(WorkflowEvent::ApprovalDecided { request, job: place, try_no: *try_no, decision });
    draft.end_try(request, place, *try_no, EndOfTry { report, cause });
    draft.advance_request(request);
    Ok((CommandOutput::Done, draft.into_events()))
}

impl RequestDraft<'_> {
    /// Ends the open approvals among some jobs, since they no longer need a decision.
    pub(super) fn end_approvals(&mut self, request: RequestId, among: &[JobPlace], why: &str) {
        for place in among {
            let (_, job) = self.job(request, *place);
            let JobPhase::Awaiting { since } = job.phase else { continue };
            let try_no = job.try_no;
            let report = TryReport::without_output(TryEnd::Stopped, why.into(), since, self.at);
            let ended =
                EndedTry { request, job: *place, try_no, report, then: AfterTry::Stopped, cause: None };
            self.record(WorkflowEvent::TryEnded(Box::new(ended)));
        }
    }

    /// Ends an approval at its timeout. It may be retried.
    pub(super) fn expire_approval(
        &mut self,
        request: RequestId,
        job: JobPlace,
        try_no: TryNo,
        since: Timestamp,
    ) {
        let report = TryReport::without_output(TryEnd::Failed, Arc::default(), since, self.at);
        self.end_try(request, job, try_no, EndOfTry { report, cause: Cause::Overdue });
        self.advance_request(request);
    }
}

impl LiveRequests {
    /// The approvals that wait for a decision, in all requests, from the first one after a place.
    pub fn awaiting_after(
        &self,
        after: Option<ApprovalPlace>,
    ) -> impl Iterator<Item = (ApprovalPlace, &LiveRequest, AwaitingJob<'_>)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.indexes.awaiting.range((from, Bound::Unbounded)).filter_map(|at| {
            let live = self.get(&at.request)?;
            let place = live.chain().place(at.job)?;
            let awaited = live.awaited(place, live.chain().job(place), live.job_at(place))?;
            Some((*at, live, awaited))
        })
    }

    /// Stores the decision on an approval in the archive, and records a rejection in the request.
    pub(crate) fn note_decision(
        &mut self,
        request: RequestId,
        job: JobPlace,
        try_no: TryNo,
        decision: &ApprovalRecord,
        sink: Option<&mut RowSink>,
    ) {
        if !decision.approved {
            self.change_request(request, |live| {
                live.control.rejected.insert(job);
            });
        }
        mutant!("decision-not-kept", return);
        if let Some(sink) = sink {
            let id = self.live_mut(request).chain().job(job).id;
            sink.archive(&try_key(Table::Decision, request, id, try_no), decision);
        }
    }
}

/// Builds the report of a decided approval. The decision is its stdout if approved, and its error if rejected.
fn decided_report(decision: &ApprovalRecord, since: Timestamp) -> TryReport {
    let text = decision.text();
    let end = if decision.approved { TryEnd::Complete } else { TryEnd::Failed };
    let report = TryReport::without_output(end, Arc::default(), since, decision.at);
    if decision.approved {
        // Not compressed: stored bytes must not depend on a compressor's version.
        TryReport { stdout: Output::Plain(text.into()), ..report }
    } else {
        TryReport { error: text.into(), ..report }
    }
}
