//! The rows of a finished request and its tries, and their keys. [`crate::requests::archive`] reads them.

use std::sync::Arc;

use capstan_types::spin_cycle::TryCause;
use serde::{Deserialize, Serialize};

use super::{
    archive_indexes::{ArgTerm, IndexValues},
    command::{RequestArg, TryEnd},
    event::EndedTry,
    job::{Job, JobState, Mark},
    output::Output,
    policy::{JobData, RequestPolicy},
    request::{LiveRequest, RequestState},
    run::control::Control,
};
use crate::{
    ids::{JobId, RequestId, TryNo},
    machine::{
        encoding::added,
        rows::{Key, RowSink, Table},
    },
    time::Timestamp,
};

/// A finished request, without its args and chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FinishedRow {
    pub(crate) request_type: Arc<str>,
    pub(crate) user: Arc<str>,
    pub(crate) state: RequestState,
    pub(crate) created_at: Timestamp,
    pub(crate) started_at: Option<Timestamp>,
    pub(crate) finished_at: Timestamp,
    pub(crate) total_jobs: u32,
    pub(crate) finished_jobs: u32,
    /// Only of a child request, which lists leave out.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub(crate) root: Option<RequestId>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub(crate) title: Option<Arc<str>>,
}

impl FinishedRow {
    /// The values under which the indexes list its request.
    pub(crate) fn into_index_values(self, id: RequestId, args: &[RequestArg]) -> IndexValues {
        let Self { request_type, user, state, created_at, finished_at, .. } = self;
        IndexValues { id, request_type, user, state, created_at, finished_at, args: ArgTerm::all_of(args) }
    }
}

/// The first fields of a [`super::command::CreateRequest`], for readers that need no job graph.
#[derive(Debug, Deserialize)]
pub(crate) struct CreatedHead {
    #[serde(rename = "id")]
    _id: RequestId,
    #[serde(rename = "request_type")]
    _request_type: Arc<str>,
    #[serde(rename = "user")]
    _user: Arc<str>,
    pub(crate) args: Vec<RequestArg>,
}

/// The result of one job of a finished request. Its place in the row is its place in the chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedJob {
    pub state: JobState,
    /// Its last try; zero if it never ran.
    pub try_no: TryNo,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub mark: Option<Mark>,
}

impl FinishedJob {
    pub(super) fn of(job: &Job) -> Self {
        Self { state: job.state(), try_no: job.try_no, mark: job.mark }
    }

    /// Returns the state in which the job really ended. A failed or stopped job may be stored as complete with a
    /// mark, so that later steps run.
    pub fn real_state(&self) -> JobState {
        match self.mark {
            Some(Mark::Failed) => JobState::Failed,
            Some(Mark::Stopped) => JobState::Stopped,
            Some(Mark::Skipped) | None => self.state,
        }
    }
}

/// The archive row that lists a child request under its root request. Its key has the root and the id of its first job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildRow {
    pub id: RequestId,
    /// The job that it runs for. Ids are unique in a family.
    pub job: JobId,
    pub try_no: TryNo,
}

/// The archive row with the result and the output of one try of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobLogRow {
    pub(crate) name: Arc<str>,
    pub(crate) job_type: Arc<str>,
    /// The first job of its sequence.
    pub(crate) sequence: JobId,
    /// The try of that sequence; one, unless the sequence was reset.
    pub(crate) sequence_try: TryNo,
    pub(crate) state: JobState,
    pub(crate) exit: i64,
    pub(crate) error: Arc<str>,
    pub(crate) stdout: Output,
    pub(crate) stderr: Output,
    pub(crate) started_at: Timestamp,
    pub(crate) finished_at: Timestamp,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub(crate) cause: Option<TryCause>,
}

/// Writes the log of a try that ended.
pub(super) fn write_try(live: &LiveRequest, ended: &EndedTry, sink: &mut RowSink) {
    let &EndedTry { job, try_no, ref report, cause, .. } = ended;
    if report.end == TryEnd::Stopped && mutant!("stopped-try-not-logged") {
        return;
    }
    let chain = live.chain();
    let spec = chain.job(job);
    // The first job of a sequence runs once in each try of the sequence, so its try number counts those tries.
    // If a retry has kept that job, it ran in the original request, which adds one.
    let begin = chain.sequence(spec.sequence).begin;
    let sequence_try = live.job_at(begin).try_no.0 + u32::from(live.policy.keeps(begin));
    let row = JobLogRow {
        name: spec.name.clone(),
        job_type: spec.job_type.clone(),
        sequence: chain.job(begin).id,
        sequence_try: TryNo(sequence_try),
        state: report.end.state(),
        exit: report.exit,
        error: report.error.clone(),
        stdout: report.stdout.clone(),
        stderr: report.stderr.clone(),
        started_at: report.started_at,
        finished_at: report.finished_at,
        cause,
    };
    sink.archive(&try_key(Table::JobLog, live.id(), spec.id, try_no), &row);
}

/// The most job data that is kept of a finished request, so that a retry with it fits into a command.
const DATA_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The archive row with the policy and the pause state of a finished request; absent if there were none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FinishedTermsRow {
    #[serde(rename = "terms")]
    pub(crate) policy: Arc<RequestPolicy>,
    pub(crate) control: Control,
}

/// The job data of a finished request that is not complete; absent if there was none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FinishedDataRow {
    Kept(JobData),
    /// It exceeded the bound.
    TooLarge {
        /// Counts names and values up to the job that exceeded the bound.
        bytes: u64,
    },
}

/// Adds a new request to the descendants of its root, or to the retries of its original.
pub(super) fn write_created(live: &LiveRequest, sink: &mut RowSink) {
    if let Some(parent) = live.policy.parent {
        let key = finished_key(Table::Child, parent.root).fixed(&live.chain().jobs()[0].id.0);
        return sink.archive(&key, &ChildRow { id: live.id(), job: parent.job_id, try_no: parent.try_no });
    }
    mutant!("retried-by-missed", return);
    if let Some(retry_of) = &live.policy.retry_of {
        sink.archive(&retries_key(retry_of.request).fixed(&live.id().0), &());
    }
}

/// Archives the policy and the control state of a request, which Spin Cycle does not have. Unless the request is
/// complete, also archives its job data, which a retry needs.
fn write_policy_and_job_data(live: &LiveRequest, state: RequestState, sink: &mut RowSink) {
    if live.policy.row().is_some() || live.control.row().is_some() {
        let row = FinishedTermsRow { policy: live.policy.clone(), control: live.control.clone() };
        sink.archive(&finished_key(Table::FinishedTerms, live.id()), &row);
    }
    if state == RequestState::Complete {
        return;
    }
    let jobs = live.chain().places().zip(live.jobs()).map(|(place, (_, job))| (place, job.data.to_arc()));
    let row = match JobData::within(DATA_BYTES_MAX, jobs) {
        Ok(data) if data == JobData::default() => return,
        Ok(data) => FinishedDataRow::Kept(data),
        Err(bytes) => FinishedDataRow::TooLarge { bytes: bytes as u64 },
    };
    sink.archive(&finished_key(Table::FinishedData, live.id()), &row);
}

/// Writes the main rows of a request that ended, and its index rows.
pub(super) fn write_finished(live: &LiveRequest, state: RequestState, at: Timestamp, sink: &mut RowSink) {
    let created = &live.created;
    let progress = &live.progress;
    let row = FinishedRow {
        request_type: created.request_type.clone(),
        user: created.user.clone(),
        state,
        created_at: progress.created_at,
        started_at: progress.started_at,
        finished_at: at,
        total_jobs: live.total_jobs(),
        finished_jobs: live.tally().complete,
        root: live.policy.parent.map(|parent| parent.root),
        title: live.policy.title.clone(),
    };
    let jobs: Vec<FinishedJob> = live.jobs().map(|(_, job)| FinishedJob::of(job)).collect();
    sink.archive(&finished_key(Table::FinishedRequest, created.id), &row);
    sink.archive(&finished_key(Table::FinishedChain, created.id), &**created);
    sink.archive(&finished_key(Table::FinishedJobs, created.id), &jobs);
    write_policy_and_job_data(live, state, sink);
    if row.root.is_none() {
        row.into_index_values(created.id, &created.args).write(sink);
    }
}

/// The key of a finished request in one of its tables.
pub(crate) fn finished_key(table: Table, request: RequestId) -> Key {
    Key::new(table).fixed(&request.0)
}

/// The start of the keys of a finished request's retries; the retry follows.
pub(crate) fn retries_key(request: RequestId) -> Key {
    Key::new(Table::ByRetryOf).fixed(&request.0)
}

/// The key of the log, the result or the decision of a try.
pub(crate) fn try_key(table: Table, request: RequestId, job: JobId, try_no: TryNo) -> Key {
    finished_key(table, request).fixed(&job.0).u32(try_no.0)
}
