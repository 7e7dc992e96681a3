//! Finds requests by their ids.

use std::{cmp::Reverse, ops::RangeInclusive};

use bytes::Bytes;

use super::summary;
use crate::{
    ids::RequestId,
    machine::{
        rows::{self, KeyReader, LoadError, RowReader, Table},
        state::State,
    },
    requests::{FinishedRow, finished_key, request::LiveRequest, retries_key, view::RequestSummary},
};

/// Returns the newest `limit` requests, live and finished, whose ids are in a range. Child requests are left out.
/// An id begins with the time of creation, so the highest ids are the newest.
pub fn requests_by_id(
    state: &State,
    rows: &dyn RowReader,
    ids: RangeInclusive<RequestId>,
    limit: usize,
) -> Result<Vec<RequestSummary>, LoadError> {
    let [from, to] = [ids.start(), ids.end()].map(|id| finished_key(Table::FinishedRequest, *id));
    let decode_unless_child = |(key, value): &(Bytes, Bytes)| {
        let mut parts = KeyReader::new(key);
        let id = RequestId(parts.fixed()?);
        parts.end()?;
        let (_, row): (_, FinishedRow) = rows::decode_archive(key, value)?;
        Ok(row.root.is_none().then(|| summary(id, row)))
    };
    let mut summaries: Vec<RequestSummary> = rows
        .scan_back(&from, &to.end(), limit)
        .iter()
        .filter_map(|row| decode_unless_child(row).transpose())
        .collect::<Result<_, LoadError>>()?;
    summaries.extend(
        state
            .requests
            .with_ids(ids)
            .filter(|live| live.policy.parent.is_none())
            .take(limit)
            .map(LiveRequest::summary),
    );
    summaries.sort_by_key(|summary| Reverse(summary.id));
    summaries.truncate(limit);
    Ok(summaries)
}

/// Whether a finished request was retried.
pub fn is_retried(rows: &dyn RowReader, id: RequestId) -> bool {
    let prefix = retries_key(id);
    !rows.scan_back(&prefix, &prefix.clone().end(), 1).is_empty()
}
