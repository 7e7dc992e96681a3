//! The tries of a request without their output.

use std::{collections::BTreeMap, sync::Arc};

use super::{JobLog, job_logs, lifetime, rows_by_try};
use crate::{
    ids::{JobId, NodeId, RequestId, TryNo},
    machine::{
        rows::{self, LoadError, RowReader, Table},
        state::State,
    },
    requests::{
        TryRow, finished_key,
        job::{JobState, is_approval, is_child, is_noop},
        json::JsonMap,
        request::LiveRequest,
        shortened, try_key,
    },
    time::Timestamp,
};

/// One try of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Try {
    pub job: JobId,
    pub try_no: TryNo,
    /// Its result, or `Running`.
    pub state: JobState,
    pub exit: i64,
    /// The beginning of its error; empty if there was none.
    pub error: Arc<str>,
    /// `None` for an approval, and if it is not known.
    pub node: Option<NodeId>,
    pub started_at: Timestamp,
    /// `None` while it runs.
    pub finished_at: Option<Timestamp>,
    /// The outputs of a step that later steps read. Long values are cut.
    pub outputs: JsonMap,
}

/// The tries of a request, live or finished, by their start. `None` for an unknown request.
///
/// A `noop` takes no time. Its tries are left out, unless they failed.
pub fn tries(state: &State, rows: &dyn RowReader, id: RequestId) -> Result<Option<Vec<Try>>, LoadError> {
    let Some((created_at, _)) = lifetime(state, rows, id)? else { return Ok(None) };
    let mut tries: Vec<Try> = Vec::new();
    for member in super::family::members(rows, id)? {
        tries.extend(results(rows, member)?.into_iter().map(of_row));
    }
    if tries.is_empty() && !state.requests.get(&id).is_some_and(|live| live.chain().is_labelled()) {
        // An older request, whose tries have only their logs.
        let is_shown = |log: &JobLog| !is_noop(&log.job_type) || log.state != JobState::Complete;
        let logs = job_logs(rows, id)?.into_iter().filter(is_shown);
        tries = logs.map(|log| of_log(&log, created_at)).collect();
    }
    tries.extend(state.requests.family(id).flat_map(running));
    tries.sort_by_key(|tried| (tried.started_at, tried.job, tried.try_no));
    Ok(Some(tries))
}

/// The node of the newest ended try of each job of one request, without its children.
pub fn last_node_by_job(
    rows: &dyn RowReader,
    id: RequestId,
) -> Result<BTreeMap<JobId, Option<NodeId>>, LoadError> {
    Ok(results(rows, id)?.into_iter().map(|(job, _, row)| (job, row.node)).collect())
}

/// Returns the node that ran an ended try, and the request that contains its job, which is `root` or a descendant.
/// Returns `None` if the node was not recorded.
pub fn origin_of_try(
    rows: &dyn RowReader,
    root: RequestId,
    job: JobId,
    try_no: TryNo,
) -> Result<Option<(NodeId, RequestId)>, LoadError> {
    let mut holder = super::holder(rows, root, job)?;
    let key = try_key(Table::Try, holder, job, try_no);
    let Some(value) = rows.get(&key) else { return Ok(None) };
    let (_, row): (u64, TryRow) = rows::decode_archive(&key, &value)?;
    mutant!("child-log-sought-under-root", holder = root);
    Ok(row.node.map(|node| (node, holder)))
}

/// Whether a request or a child is live, or the archive still has one of its tries.
pub fn has_tries(state: &State, rows: &dyn RowReader, id: RequestId) -> bool {
    let prefix = finished_key(Table::Try, id);
    let is_live = state.requests.get(&id).is_some();
    mutant!("finished-log-pruned", return is_live);
    is_live || !rows.scan(&prefix, &prefix.clone().end(), 1).is_empty()
}

/// The rows of ended tries, by job and then by try.
pub(super) fn results(rows: &dyn RowReader, id: RequestId) -> Result<Vec<(JobId, TryNo, TryRow)>, LoadError> {
    rows_by_try(rows, Table::Try, id)
}

fn of_row((job, try_no, row): (JobId, TryNo, TryRow)) -> Try {
    let TryRow { state, exit, error, node, started_at, finished_at, outputs, artifact: _ } = row;
    Try { job, try_no, state, exit, error, node, started_at, finished_at: Some(finished_at), outputs }
}

fn of_log(log: &JobLog, created_at: Timestamp) -> Try {
    // A try that could not start has no times.
    let time = |at: Timestamp| if at == Timestamp::ZERO { created_at } else { at };
    Try {
        job: log.job,
        try_no: log.try_no,
        state: log.state,
        exit: log.exit,
        error: shortened(&log.error),
        node: None,
        started_at: time(log.started_at),
        finished_at: Some(time(log.finished_at)),
        outputs: JsonMap::new(),
    }
}

/// Returns the current try of each running job of a live request. Approvals and child requests have no node.
fn running(live: &LiveRequest) -> impl Iterator<Item = Try> {
    live.chain().places().zip(live.jobs()).filter_map(move |(place, (spec, job))| {
        let runs_on_node = !is_approval(&spec.job_type) && !is_child(&spec.job_type);
        let node = if runs_on_node { live.runs_on(place).map(|runner| runner.node) } else { None };
        Some(Try {
            job: spec.id,
            try_no: job.try_no,
            state: JobState::Running,
            exit: 0,
            error: Arc::default(),
            node,
            started_at: job.phase.since()?,
            finished_at: None,
            outputs: JsonMap::new(),
        })
    })
}
