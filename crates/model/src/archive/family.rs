//! Finds the children of a request, live or finished. Users name only the root of a family.

use bytes::Bytes;

use super::{Scan, finished_for_retry};
use crate::{
    ids::{JobId, RequestId},
    rows::{self, LoadError, RowReader, Table},
    workflow::{ChildRow, chain::JobPlace, finished_key, request_retry::Finished},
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
    let prefix = finished_key(Table::Child, root);
    Scan::new(rows, &prefix, &prefix.clone().end()).map(|(key, value)| child(&key, &value)).collect()
}

/// A request and its descendants.
pub(super) fn members(rows: &dyn RowReader, root: RequestId) -> Result<Vec<RequestId>, LoadError> {
    Ok([root].into_iter().chain(descendants(rows, root)?.into_iter().map(|child| child.id)).collect())
}

/// The member of a family whose chain has a job, if any has.
pub fn holder(rows: &dyn RowReader, root: RequestId, job: JobId) -> Result<RequestId, LoadError> {
    let prefix = finished_key(Table::Child, root);
    let last = rows.scan_back(&prefix, &prefix.clone().fixed(&job.0).u8(0), 1);
    last.first().map_or(Ok(root), |(key, value)| Ok(child(key, value)?.id))
}

/// The child that last ran for a job of a request that is retried, or of one that this one retried.
pub fn earlier_child(
    rows: &dyn RowReader,
    mut retried: RequestId,
    job: JobPlace,
) -> Result<Option<Finished>, LoadError> {
    while let Some(parent) = finished_for_retry(rows, retried)? {
        let children = descendants(rows, parent.terms.parent.map_or(retried, |parent| parent.root))?;
        let id = parent.detail.created.chain.jobs().get(job.0 as usize).map(|job| job.id);
        match (children.iter().rfind(|child| Some(child.job) == id), &parent.terms.retry_of) {
            (Some(child), _) => return finished_for_retry(rows, child.id),
            (None, Some(earlier)) => retried = earlier.request,
            (None, None) => break,
        }
    }
    Ok(None)
}

/// The keys of at most `limit` rows of a root's descendants, in an order in which they can be removed.
pub(super) fn keys(rows: &dyn RowReader, root: RequestId, limit: usize) -> Result<Vec<Bytes>, LoadError> {
    let (prefix, mut keys) = (finished_key(Table::Child, root), Vec::new());
    for (key, value) in Scan::new(rows, &prefix, &prefix.clone().end()) {
        let id = child(&key, &value)?.id;
        for prefix in TABLES.map(|table| finished_key(table, id)) {
            keys.extend(
                Scan::new(rows, &prefix, &prefix.clone().end()).map(|(key, _)| key).take(limit - keys.len()),
            );
        }
        if keys.len() == limit {
            break;
        }
        keys.push(key);
    }
    Ok(keys)
}

/// Whether a key can be that of a child's row.
pub(super) fn is_key(key: &[u8]) -> bool {
    Table::of(key).is_some_and(|table| table == Table::Child || TABLES.contains(&table))
}

fn child(key: &[u8], value: &[u8]) -> Result<ChildRow, LoadError> {
    Ok(rows::decode_archive(key, value)?.1)
}
