//! Finds the children of a request, live or finished. Users name only the root of a family.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::{Scan, finished_for_retry, finished_request, get};
use crate::{
    ids::{JobId, RequestId},
    machine::rows::{self, LoadError, RowReader, Table},
    requests::{
        ChildRow, FinishedTermsRow,
        build::{
            chain::JobPlace,
            graph::BuiltRequest,
            request_retry::{ArchivedRequest, RequestRetry},
        },
        finished_key,
        job::JobState,
        policy::{RequestPolicy, StepEnds},
        request::LiveRequest,
        steps::{FrameShape, Workspace},
        view::RequestDetail,
    },
};

/// The rows of a finished request beside its index rows. Without the first, readers see none of them.
const TABLES: [Table; 8] = [
    Table::FinishedRequest,
    Table::FinishedChain,
    Table::FinishedJobs,
    Table::FinishedTerms,
    Table::FinishedData,
    Table::JobLog,
    Table::Try,
    Table::Decision,
];

/// All descendants of a root, in the order in which they were created.
pub fn descendants(rows: &dyn RowReader, root: RequestId) -> Result<Vec<ChildRow>, LoadError> {
    Scan::new(rows, Table::Child, root).map(|(key, value)| decode_child(&key, &value)).collect()
}

/// A request and its descendants.
pub(super) fn members(rows: &dyn RowReader, root: RequestId) -> Result<Vec<RequestId>, LoadError> {
    Ok([root].into_iter().chain(descendants(rows, root)?.into_iter().map(|child| child.id)).collect())
}

/// Returns the request whose chain would contain `job`: `root` or one of its descendants. Does not check that the job
/// exists.
pub fn holder(rows: &dyn RowReader, root: RequestId, job: JobId) -> Result<RequestId, LoadError> {
    let prefix = finished_key(Table::Child, root);
    // The key of a child ends with its first job, so this finds the last child that begins at or before `job`.
    let last = rows.scan_back(&prefix, &prefix.clone().fixed(&job.0).u8(0), 1);
    last.first().map_or(Ok(root), |(key, value)| Ok(decode_child(key, value)?.id))
}

/// The children that last ran for the jobs of a request that is retried, or for those of the requests that it retried.
pub struct EarlierChildren<'a> {
    rows: &'a dyn RowReader,
    found: BTreeMap<JobPlace, RequestId>,
    /// The next request to read.
    retried: Option<RequestId>,
    /// The policy of the last request that was read.
    oldest: Option<Arc<RequestPolicy>>,
    /// Whether retention has removed the next one.
    is_incomplete: bool,
}

impl<'a> EarlierChildren<'a> {
    pub fn of(rows: &'a dyn RowReader, retried: RequestId) -> Self {
        Self { rows, found: BTreeMap::new(), retried: Some(retried), oldest: None, is_incomplete: false }
    }

    /// Returns the child request that last ran for a job. Follows the chain of retries back to ever older requests,
    /// until one of them has a child for the job.
    pub fn get(&mut self, job: JobPlace) -> Result<Option<ArchivedRequest>, LoadError> {
        while !self.found.contains_key(&job)
            && let Some(retried) = self.retried.take()
        {
            let Some((detail, policy)) = finished_with_policy(self.rows, retried)? else {
                self.is_incomplete = true;
                break;
            };
            // All steps of a workspace run again from their beginning.
            if has_workspace(&policy) {
                break;
            }
            let mut older = children(&detail, &newest_children(self.rows, retried, &policy)?);
            // The children of newer requests win.
            older.append(&mut self.found);
            self.found = older;
            self.retried = policy.retry_of.as_ref().map(|of| of.request);
            self.oldest = Some(policy);
        }
        self.found.get(&job).map_or(Ok(None), |child| finished_for_retry(self.rows, *child))
    }

    /// Whether a job for which `get` has found nothing can have had a child that retention has removed. A job has run
    /// only if all jobs before it were complete, and then the next retry has kept those.
    fn may_have_lost(&self, live: &LiveRequest, job: JobPlace) -> bool {
        let chain = live.chain();
        let oldest_retry = self.oldest.as_ref().unwrap_or(&live.policy);
        let mut parents = chain.places().filter(|parent| chain.job(*parent).successors.contains(&job));
        self.found.contains_key(&job)
            || (self.is_incomplete && parents.all(|parent| oldest_retry.keeps(parent)))
    }
}

/// The reason why a step of a retry cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ChildRetryError {
    /// Running the step from its beginning could repeat a deployment.
    #[error(
        "the original of this retry is no longer in the history, so its complete steps are unknown; start a new request"
    )]
    OriginalRemoved,
    #[error(transparent)]
    Load(#[from] LoadError),
}

/// Plans the child request `built` as a retry of the child that ran for `job` in the request that `live` retries.
/// Returns `None` if `built` has to run from its beginning.
pub fn retry_of_child(
    rows: &dyn RowReader,
    (live, job): (&LiveRequest, JobPlace),
    built: &BuiltRequest,
) -> Result<Option<RequestRetry>, ChildRetryError> {
    let Some(retry_of) = &live.policy.retry_of else { return Ok(None) };
    let mut earlier = EarlierChildren::of(rows, retry_of.request);
    match earlier.get(job)? {
        Some(child) => Ok(child.retry_as(built)),
        None if may_keep_steps(live, built) && earlier.may_have_lost(live, job) => {
            Err(ChildRetryError::OriginalRemoved)
        }
        None => Ok(None),
    }
}

/// Whether the retry of a child can keep complete steps. `finally` and the steps of a workspace run again in
/// any case.
fn may_keep_steps(parent: &LiveRequest, child: &BuiltRequest) -> bool {
    if has_workspace(&parent.policy) {
        return false;
    }
    match child.policy.frame.as_ref().map(|frame| &frame.shape) {
        Some(FrameShape::Finally) => false,
        Some(FrameShape::Guarded) => true,
        _ => !has_workspace(&child.policy),
    }
}

fn has_workspace(policy: &RequestPolicy) -> bool {
    policy.frame.as_ref().is_some_and(|frame| frame.workspace != Workspace::None)
}

/// Returns, by job, how the complete steps of a finished request have ended, and the steps in their groups.
pub(super) fn ends(
    rows: &dyn RowReader,
    detail: &RequestDetail,
    policy: &RequestPolicy,
) -> Result<BTreeMap<JobPlace, StepEnds>, LoadError> {
    let has_groups = policy.frame.iter().flat_map(|frame| &frame.steps).any(|step| !step.inner().is_empty());
    let newest = if has_groups { newest_children(rows, detail.summary.id, policy)? } else { BTreeMap::new() };
    all_ends(rows, detail, policy, &newest, |state| state == JobState::Complete)
}

/// Collects, by job, the final results of the steps whose state `is_wanted`, and recursively of all steps in their
/// groups. A retry starts with the results that it has kept. Plain successes are left out. `newest` is from
/// [`newest_children`].
fn all_ends(
    rows: &dyn RowReader,
    detail: &RequestDetail,
    policy: &RequestPolicy,
    newest: &BTreeMap<JobId, RequestId>,
    is_wanted: fn(JobState) -> bool,
) -> Result<BTreeMap<JobPlace, StepEnds>, LoadError> {
    let mut ends = policy.retry_of.as_ref().map(|of| of.ends.clone()).unwrap_or_default();
    let Some(frame) = &policy.frame else { return Ok(ends) };
    let chain = &detail.created.chain;
    let children = children(detail, newest);
    for (place, job) in chain.places().zip(&detail.jobs).filter(|(_, job)| is_wanted(job.state)) {
        let Some(step) = frame.step(place) else { continue };
        let mut step_ends = StepEnds::new();
        if job.state != JobState::Complete || job.mark.is_some() {
            step_ends.insert(step.name.clone(), *job);
        }
        let is_group = step.each.is_none() && !step.inner().is_empty();
        if is_group
            && let Some(child) = children.get(&place)
            && let Some((detail, policy)) = finished_with_policy(rows, *child)?
        {
            step_ends.extend(all_ends(rows, &detail, &policy, newest, |_| true)?.into_values().flatten());
        }
        if !step_ends.is_empty() {
            ends.insert(place, step_ends);
        }
    }
    Ok(ends)
}

/// The newest child of each job in the family of a request.
fn newest_children(
    rows: &dyn RowReader,
    request: RequestId,
    policy: &RequestPolicy,
) -> Result<BTreeMap<JobId, RequestId>, LoadError> {
    let all = descendants(rows, policy.parent.map_or(request, |parent| parent.root))?;
    Ok(all.into_iter().map(|child| (child.job, child.id)).collect())
}

fn children(parent: &RequestDetail, newest: &BTreeMap<JobId, RequestId>) -> BTreeMap<JobPlace, RequestId> {
    let chain = &parent.created.chain;
    chain.places().filter_map(|job| Some((job, *newest.get(&chain.job(job).id)?))).collect()
}

fn finished_with_policy(
    rows: &dyn RowReader,
    id: RequestId,
) -> Result<Option<(RequestDetail, Arc<RequestPolicy>)>, LoadError> {
    let FinishedTermsRow { policy, .. } = get(rows, Table::FinishedTerms, id)?.unwrap_or_default();
    Ok(finished_request(rows, id)?.map(|detail| (detail, policy)))
}

/// The keys of at most `limit` rows of a root's descendants, in an order in which they can be removed.
pub(super) fn keys(rows: &dyn RowReader, root: RequestId, limit: usize) -> Result<Vec<Bytes>, LoadError> {
    let mut keys = Vec::new();
    for (key, value) in Scan::new(rows, Table::Child, root) {
        let id = decode_child(&key, &value)?.id;
        for table in TABLES {
            keys.extend(Scan::new(rows, table, id).map(|(key, _)| key).take(limit - keys.len()));
        }
        if keys.len() == limit {
            break;
        }
        // The row that lists the child comes last, so that a later call still finds the child's remaining rows.
        keys.push(key);
    }
    Ok(keys)
}

/// Whether a key can be that of a child's row.
pub(super) fn is_key(key: &[u8]) -> bool {
    Table::of(key).is_some_and(|table| table == Table::Child || TABLES.contains(&table))
}

fn decode_child(key: &[u8], value: &[u8]) -> Result<ChildRow, LoadError> {
    let (_, row) = rows::decode_archive(key, value)?;
    Ok(row)
}
