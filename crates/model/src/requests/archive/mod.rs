//! Reads finished requests and the logs of tries from their rows, lists live and finished requests, and
//! removes old ones.
//!
//! A view's State and its rows have the same index, so a request is in exactly one of them.
//!
//! `find` makes lists from index rows. `index_list` reads them, and `sorted` combines them for a [`Filter`].
//! `by_id` finds requests by their ids, and `family` their children, whose logs and tries count as their own. [`Archive`] is the part of the archive in State. `trim` removes
//! requests beyond the limits in the settings.

mod artifacts;
mod by_id;
mod extras;
mod family;
mod filter;
mod find;
mod index_list;
mod metered;
mod place;
mod range;
mod sorted;
mod superseded;
mod tries;
mod trim;

use std::sync::Arc;

use bytes::Bytes;
use capstan_types::spin_cycle::TryCause;
use serde::de::DeserializeOwned;

pub(crate) use self::trim::trim;
pub use self::{
    artifacts::{Artifact, artifacts},
    by_id::{is_retried, requests_by_id},
    extras::{Extras, extras, finished_for_retry, policy},
    family::{ChildRetryError, EarlierChildren, descendants, holder, retry_of_child},
    filter::Filter,
    find::{FIND_ROWS_MAX, FindResult, Page, find, requests},
    place::{ArchiveCursor, InvalidPlace},
    range::Archive,
    superseded::superseded_by,
    tries::{Try, has_tries, last_node_by_job, origin_of_try, tries},
    trim::{
        CompanionRows, TRIMMED_ROWS_MAX, TrimRequests, TrimmedLog, TrimmedLogs, TrimmedRequest,
        trim_requests, trim_requests_to,
    },
};
use crate::{
    ids::{JobId, RequestId, TryNo},
    machine::{
        rows::{self, KeyReader, LoadError, RowReader, Table},
        state::State,
    },
    requests::{
        CreatedHead, FinishedJob, FinishedRow, JobLogRow,
        command::CreateRequest,
        finished_key,
        job::JobState,
        output::Output,
        try_key,
        view::{RequestDetail, RequestSummary},
    },
    time::Timestamp,
};

/// Rows read at a time.
const PAGE_ROWS: usize = 256;

/// The log of one try.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobLog {
    pub request: RequestId,
    pub job: JobId,
    pub try_no: TryNo,
    pub name: Arc<str>,
    pub job_type: Arc<str>,
    /// The first job of its sequence.
    pub sequence: JobId,
    /// The try of that sequence in which the job ran.
    pub sequence_try: TryNo,
    pub state: JobState,
    pub exit: i64,
    /// Empty if there was none.
    pub error: Arc<str>,
    /// The end of its standard output.
    pub stdout: Output,
    /// The end of its standard error.
    pub stderr: Output,
    /// By its owner's wall clock.
    pub started_at: Timestamp,
    /// By its owner's wall clock.
    pub finished_at: Timestamp,
    pub cause: Option<TryCause>,
}

pub fn finished_request(rows: &dyn RowReader, id: RequestId) -> Result<Option<RequestDetail>, LoadError> {
    let Some(row) = finished_row(rows, id)? else { return Ok(None) };
    let created = created(rows, id)?;
    let jobs = finished_jobs(rows, id)?;
    Ok(Some(RequestDetail { summary: summary(id, row), created: Arc::new(created), jobs }))
}

/// A request, live or finished.
pub fn request(
    state: &State,
    rows: &dyn RowReader,
    id: RequestId,
) -> Result<Option<RequestDetail>, LoadError> {
    match state.requests.get(&id) {
        Some(live) => Ok(Some(live.detail())),
        None => finished_request(rows, id),
    }
}

/// The times at which a request, live or finished, was created and ended.
pub(crate) fn lifetime(
    state: &State,
    rows: &dyn RowReader,
    id: RequestId,
) -> Result<Option<(Timestamp, Option<Timestamp>)>, LoadError> {
    if let Some(live) = state.requests.get(&id) {
        return Ok(Some((live.progress.created_at, None)));
    }
    Ok(finished_row(rows, id)?.map(|row| (row.created_at, Some(row.finished_at))))
}

/// The logs of the tries of a request, live or finished, by job and then by try.
pub fn job_logs(rows: &dyn RowReader, request: RequestId) -> Result<Vec<JobLog>, LoadError> {
    let members = family::members(rows, request)?;
    let logs = members.into_iter().flat_map(|member| Scan::new(rows, Table::JobLog, member));
    logs.map(|(key, value)| job_log(request, &key, &value)).collect()
}

/// The log of one try; `None` if it has not ended.
pub fn log_of_try(
    rows: &dyn RowReader,
    request: RequestId,
    job: JobId,
    try_no: TryNo,
) -> Result<Option<JobLog>, LoadError> {
    let key = try_key(Table::JobLog, holder(rows, request, job)?, job, try_no);
    rows.get(&key).map(|value| job_log(request, &key, &value)).transpose()
}

/// The log of a job's newest try.
pub fn newest_job_log(
    rows: &dyn RowReader,
    request: RequestId,
    job: JobId,
) -> Result<Option<JobLog>, LoadError> {
    let prefix = finished_key(Table::JobLog, holder(rows, request, job)?).fixed(&job.0);
    let newest = rows.scan_back(&prefix, &prefix.clone().end(), 1);
    newest.first().map(|(key, value)| job_log(request, key, value)).transpose()
}

/// The main row of a finished request.
fn finished_row(rows: &dyn RowReader, id: RequestId) -> Result<Option<FinishedRow>, LoadError> {
    get(rows, Table::FinishedRequest, id)
}

/// The command that created a finished request.
fn created(rows: &dyn RowReader, id: RequestId) -> Result<CreateRequest, LoadError> {
    get(rows, Table::FinishedChain, id)?.ok_or_else(|| missing(id, "chain"))
}

/// As [`created`], without decoding the chain.
fn created_head(rows: &dyn RowReader, id: RequestId) -> Result<Option<CreatedHead>, LoadError> {
    let key = finished_key(Table::FinishedChain, id);
    rows.get(&key).map(|value| rows::decode_archive_head(&key, &value)).transpose()
}

/// The results of the jobs of a finished request.
fn finished_jobs(rows: &dyn RowReader, id: RequestId) -> Result<Vec<FinishedJob>, LoadError> {
    get(rows, Table::FinishedJobs, id)?.ok_or_else(|| missing(id, "jobs"))
}

fn missing(id: RequestId, what: &str) -> LoadError {
    LoadError::Contradiction { reason: format!("finished request {id} has no {what}") }
}

fn summary(id: RequestId, row: FinishedRow) -> RequestSummary {
    RequestSummary {
        id,
        request_type: row.request_type,
        title: row.title,
        user: row.user,
        state: row.state,
        created_at: row.created_at,
        started_at: row.started_at,
        finished_at: Some(row.finished_at),
        total_jobs: row.total_jobs,
        finished_jobs: row.finished_jobs,
        owner: None,
    }
}

/// Decodes the log of a try. It is attributed to `request`, even if a child request ran the job.
fn job_log(request: RequestId, key: &[u8], value: &[u8]) -> Result<JobLog, LoadError> {
    let (job, try_no) = try_of_key(key)?;
    let (_, row): (u64, JobLogRow) = rows::decode_archive(key, value)?;
    Ok(JobLog {
        request,
        job,
        try_no,
        name: row.name,
        job_type: row.job_type,
        sequence: row.sequence,
        sequence_try: row.sequence_try,
        state: row.state,
        exit: row.exit,
        error: row.error,
        cause: row.cause,
        stdout: row.stdout,
        stderr: row.stderr,
        started_at: row.started_at,
        finished_at: row.finished_at,
    })
}

fn get<V: DeserializeOwned>(
    rows: &dyn RowReader,
    table: Table,
    id: RequestId,
) -> Result<Option<V>, LoadError> {
    let key = finished_key(table, id);
    rows.get(&key).map(|value| rows::decode_archive(&key, &value).map(|(_, row)| row)).transpose()
}

/// The rows of a request in a table with one row for each try, by job and then by try.
fn rows_by_try<V: DeserializeOwned>(
    rows: &dyn RowReader,
    table: Table,
    id: RequestId,
) -> Result<Vec<(JobId, TryNo, V)>, LoadError> {
    let decode = |(key, value): (Bytes, Bytes)| {
        let (job, try_no) = try_of_key(&key)?;
        let (_, row) = rows::decode_archive(&key, &value)?;
        Ok((job, try_no, row))
    };
    Scan::new(rows, table, id).map(decode).collect()
}

/// The job and the try in a [`try_key`].
fn try_of_key(key: &[u8]) -> Result<(JobId, TryNo), LoadError> {
    let mut parts = KeyReader::new(key);
    let _request: [u8; 12] = parts.fixed()?;
    let job = JobId(parts.fixed()?);
    let try_no = TryNo(parts.u32()?);
    parts.end()?;
    Ok((job, try_no))
}

/// All rows of a request in one table, read a page at a time.
struct Scan<'a> {
    rows: &'a dyn RowReader,
    /// Where the next page starts; `None` after the last.
    from: Option<Vec<u8>>,
    to: Vec<u8>,
    page: std::vec::IntoIter<(Bytes, Bytes)>,
}

impl<'a> Scan<'a> {
    fn new(rows: &'a dyn RowReader, table: Table, id: RequestId) -> Self {
        let prefix = finished_key(table, id);
        Self { rows, from: Some(prefix.to_vec()), to: prefix.end().to_vec(), page: Vec::new().into_iter() }
    }
}

impl Iterator for Scan<'_> {
    type Item = (Bytes, Bytes);

    fn next(&mut self) -> Option<(Bytes, Bytes)> {
        if self.page.len() == 0 {
            let page = self.rows.scan(&self.from.take()?, &self.to, PAGE_ROWS);
            if page.len() == PAGE_ROWS {
                // The smallest key above the page's last.
                self.from = page.last().map(|(key, _)| [key, &[0][..]].concat());
            }
            self.page = page.into_iter();
        }
        self.page.next()
    }
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::ArchiveCursor as Place;
