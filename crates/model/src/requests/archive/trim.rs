//! Removes old finished requests. The leader finds those that are too old or too many, and its command names
//! every row to remove, since apply reads no rows.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{created, extras::decisions, family, finished_jobs, finished_row, get, range::end_key, tries};
use crate::{
    ids::{JobId, RequestId, TryNo},
    machine::{
        encoding::added,
        event::Event,
        rejection::Rejection,
        rows::{self, LoadError, RowReader, RowSink, Table},
        state::State,
    },
    requests::{FinishedTermsRow, IndexValues, finished_key, request::RequestState, retries_key, try_key},
    time::Timestamp,
};

/// The limit of rows that one command removes. A log and the rows beside it count as one. A request with more
/// logs is removed in several steps, its last logs together with its other rows.
pub const TRIMMED_ROWS_MAX: usize = 4_096;

/// The most rows that a finished request has beside those of its tries and of [`IndexValues`].
const ROWS_OF_ITS_OWN: usize = 7;

/// Removes the oldest finished requests. Its natural key is the range that was removed before it: a repeat
/// changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimRequests {
    /// The number of the oldest request that is kept.
    pub first: u64,
    /// Its logs that were removed already.
    pub logs_removed: u64,
    /// The oldest requests, in the order of their numbers. All their rows are removed.
    pub whole: Vec<TrimmedRequest>,
    /// Logs of the next request, if it has too many to be removed at once.
    pub part: Option<TrimmedLogs>,
    /// The keys of rows of children. Children are removed before their root.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub children: Vec<Bytes>,
}

/// The rows of a request to remove.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimmedRequest {
    pub indexed: IndexValues,
    /// Its remaining logs, by job and then by try.
    pub logs: Vec<TrimmedLog>,
    /// Whether it has a row of parts that Spin Cycle does not have.
    #[serde(rename = "has_terms")]
    pub has_policy: bool,
    /// Whether it has a row of job data, or of its size.
    pub has_data: bool,
    /// The request that it retries, if any. The row that lists it as a retry there is removed too.
    pub retry_of: Option<RequestId>,
}

/// The log of one try that is to be removed from the archive of finished requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimmedLog {
    pub job: JobId,
    pub try_no: TryNo,
    pub beside: CompanionRows,
}

/// The other archive rows of a job's try, which are removed with its log.
///
/// The first release stored a flag here: whether there is a decision. The first two variants have the bytes
/// of that flag. Only clusters from [`crate::machine::versions::MEMBERS`] on have rows for the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompanionRows {
    Nothing,
    /// The decision on an approval.
    Decision,
    /// The result and the times, without the output.
    Result,
    Both,
}

impl CompanionRows {
    fn new(has_decision: bool, has_result: bool) -> Self {
        match (has_decision, has_result) {
            (false, false) => Self::Nothing,
            (true, false) => Self::Decision,
            (false, true) => Self::Result,
            (true, true) => Self::Both,
        }
    }

    fn tables(self) -> &'static [Table] {
        match self {
            Self::Nothing => &[],
            Self::Decision => &[Table::Decision],
            Self::Result => &[Table::Try],
            Self::Both => &[Table::Decision, Table::Try],
        }
    }
}

/// Some logs of a request whose other rows stay for now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimmedLogs {
    pub request: RequestId,
    /// The first of its remaining logs, by job and then by try.
    pub logs: Vec<TrimmedLog>,
}

impl TrimmedRequest {
    /// Removes all its rows, except the one in `Table::ByEnd`. The caller removes that, since it knows the key.
    pub(super) fn remove(&self, sink: &mut RowSink) {
        let id = self.indexed.id;
        remove_logs(id, &self.logs, sink);
        self.indexed.remove(sink);
        for table in [Table::FinishedRequest, Table::FinishedChain, Table::FinishedJobs] {
            sink.remove_archived(&finished_key(table, id));
        }
        if self.has_policy {
            sink.remove_archived(&finished_key(Table::FinishedTerms, id));
        }
        if self.has_data {
            sink.remove_archived(&finished_key(Table::FinishedData, id));
        }
        if let Some(retry_of) = self.retry_of {
            sink.remove_archived(&retries_key(retry_of).fixed(&id.0));
        }
    }

    fn rows(&self) -> usize {
        ROWS_OF_ITS_OWN + self.indexed.rows() + self.logs.len()
    }
}

impl TrimmedLogs {
    pub(super) fn remove(&self, sink: &mut RowSink) {
        remove_logs(self.request, &self.logs, sink);
    }
}

/// Removes the logs of tries, and the rows beside them.
fn remove_logs(request: RequestId, logs: &[TrimmedLog], sink: &mut RowSink) {
    for TrimmedLog { job, try_no, beside } in logs {
        sink.remove_archived(&try_key(Table::JobLog, request, *job, *try_no));
        for table in beside.tables() {
            sink.remove_archived(&try_key(*table, request, *job, *try_no));
        }
    }
}

/// Returns a command that removes the oldest finished requests that exceed the limits in the settings, or `None` if
/// there are none. One command removes only a bounded number.
pub fn trim_requests(
    state: &State,
    rows: &dyn RowReader,
    at: Timestamp,
) -> Result<Option<TrimRequests>, LoadError> {
    trim_requests_to(state, rows, at, state.settings.archive_requests_max())
}

/// Builds the command that removes the oldest finished requests: those beyond the newest `count_max`, and those
/// over the age limit. It names at most [`TRIMMED_ROWS_MAX`] rows. `None` if there is nothing to remove.
pub fn trim_requests_to(
    state: &State,
    rows: &dyn RowReader,
    at: Timestamp,
    mut count_max: u64,
) -> Result<Option<TrimRequests>, LoadError> {
    mutant!("one-too-many-trimmed", count_max = count_max.saturating_sub(1));
    let archive = state.archive;
    let first = archive.first();
    let mut logs_removed = archive.logs_removed();
    let mut trim = TrimRequests { first, logs_removed, whole: vec![], part: None, children: vec![] };
    let surplus_count = archive.count().saturating_sub(count_max);
    let mut rows_left = TRIMMED_ROWS_MAX;
    for number in first..archive.next() {
        let oldest = FinishedEntry::read(rows, number)?;
        let is_old = at.since(oldest.ended_at) >= state.settings.archive_age_max();
        let is_surplus = number - first < surplus_count;
        if !is_old && !is_surplus {
            break;
        }

        let mut trimmed = oldest.rows_to_remove(rows)?;
        // Only a request with a policy can have children.
        if trimmed.has_policy {
            let children = family::keys(rows, oldest.id, rows_left)?;
            // A family waits for a command of its own if it does not fit here. A retry must not find half of it.
            if children.len() + trimmed.rows() > rows_left && !children.is_empty() && !trim.whole.is_empty() {
                break;
            }
            rows_left -= children.len();
            trim.children.extend(children);
            if rows_left == 0 {
                break;
            }
        }

        // An earlier command may have removed the first logs of the oldest request.
        let already_removed = usize::try_from(logs_removed).unwrap_or(usize::MAX).min(trimmed.logs.len());
        trimmed.logs.drain(..already_removed);
        if trimmed.rows() > rows_left {
            // Only a request that is too large for a command of its own is split.
            if trimmed.rows() > TRIMMED_ROWS_MAX && rows_left > 0 {
                trimmed.logs.truncate(rows_left);
                trim.part = Some(TrimmedLogs { request: trimmed.indexed.id, logs: trimmed.logs });
            }
            break;
        }
        rows_left -= trimmed.rows();
        trim.whole.push(trimmed);
        logs_removed = 0;
    }
    let removes_rows = !trim.whole.is_empty() || trim.part.is_some() || !trim.children.is_empty();
    Ok(removes_rows.then_some(trim))
}

/// A finished request, by its number.
struct FinishedEntry {
    id: RequestId,
    ended_at: Timestamp,
}

impl FinishedEntry {
    fn read(rows: &dyn RowReader, number: u64) -> Result<Self, LoadError> {
        let key = end_key(number);
        let missing = || LoadError::Contradiction { reason: format!("finished request {number} has no row") };
        let (_, id) = rows::decode_archive(&key, &rows.get(&key).ok_or_else(missing)?)?;
        let row = finished_row(rows, id)?.ok_or_else(|| super::missing(id, "row"))?;
        Ok(Self { id, ended_at: row.finished_at })
    }

    /// Lists all its rows. Every try has a log, so the logs are derived from the try counts instead of being read.
    fn rows_to_remove(&self, rows: &dyn RowReader) -> Result<TrimmedRequest, LoadError> {
        let row = finished_row(rows, self.id)?.ok_or_else(|| super::missing(self.id, "row"))?;
        let created = created(rows, self.id)?;
        let jobs = finished_jobs(rows, self.id)?;
        let policy: Option<FinishedTermsRow> = get(rows, Table::FinishedTerms, self.id)?;
        let retry_of = policy.as_ref().and_then(|row| row.policy.retry_of.as_ref());
        let is_complete = row.state == RequestState::Complete;
        let decided: BTreeSet<(JobId, TryNo)> =
            decisions(rows, self.id)?.into_iter().map(|(job, try_no, _)| (job, try_no)).collect();
        let results: BTreeSet<(JobId, TryNo)> =
            tries::results(rows, self.id)?.into_iter().map(|(job, try_no, _)| (job, try_no)).collect();
        let tries_of_job = |job: JobId, tries: TryNo| (1..=tries.0).map(move |try_no| (job, TryNo(try_no)));
        let trimmed_log = |(job, try_no)| {
            let beside =
                CompanionRows::new(decided.contains(&(job, try_no)), results.contains(&(job, try_no)));
            TrimmedLog { job, try_no, beside }
        };
        let specs = created.chain.jobs().iter();
        let logs = specs
            .zip(&jobs)
            .flat_map(|(spec, job)| tries_of_job(spec.id, job.try_no))
            .map(trimmed_log)
            .collect();

        Ok(TrimmedRequest {
            logs,
            has_policy: policy.is_some(),
            has_data: !is_complete && rows.get(&finished_key(Table::FinishedData, self.id)).is_some(),
            retry_of: retry_of.map(|retry_of| retry_of.request),
            indexed: row.into_index_values(self.id, &created.args),
        })
    }
}

/// Decides on `TrimRequests`. If another command has trimmed since it was made, it changes nothing.
pub(crate) fn trim(state: &State, trim: &TrimRequests) -> Result<Vec<Event>, Rejection> {
    if (trim.first, trim.logs_removed) != (state.archive.first(), state.archive.logs_removed()) {
        sometimes!("requests to trim were removed already");
        return Ok(vec![]);
    }

    let count = trim.whole.len() as u64 + u64::from(trim.part.is_some());
    if count > state.archive.count() {
        let what = "finished requests that are kept".to_owned();
        return Err(Rejection::TooMany { what, count_max: state.archive.count() });
    }
    let rows = trim.whole.iter().map(TrimmedRequest::rows).sum::<usize>()
        + trim.part.as_ref().map_or(0, |part| part.logs.len())
        + trim.children.len();
    if rows > TRIMMED_ROWS_MAX {
        let what = "rows that one command removes".to_owned();
        return Err(Rejection::TooMany { what, count_max: TRIMMED_ROWS_MAX as u64 });
    }
    if !trim.children.iter().all(|key| family::is_key(key)) {
        return Err(Rejection::Undecodable {
            message: "a row to remove is not that of a request".to_owned(),
        });
    }
    let partly_trimmed_id = trim.part.iter().map(|part| &part.request);
    let mut ids = trim.whole.iter().map(|whole| &whole.indexed.id).chain(partly_trimmed_id);
    if let Some(live) = ids.find(|id| state.requests.get(id).is_some()) {
        return Err(Rejection::StillLive { request: *live });
    }
    Ok(vec![Event::RequestsTrimmed(Box::new(trim.clone()))])
}
