//! The parts of a request in the archive that Spin Cycle does not have, and the data for retrying a finished
//! request.

use std::sync::Arc;

use bytes::Bytes;

use super::{finished_request, get, rows_by_try};
use crate::{
    ids::{JobId, RequestId, TryNo},
    machine::{
        rows::{KeyReader, LoadError, RowReader, Table},
        state::State,
    },
    requests::{
        FinishedDataRow, FinishedTermsRow,
        build::request_retry::ArchivedRequest,
        policy::{JobData, RequestPolicy},
        retries_key,
        run::{approval::ApprovalRecord, control::Control},
    },
};

/// The policy, pause state and approvals of a live or finished request, which the Spin Cycle API does not have.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Extras {
    /// Its timeouts, its growing waits, and the request that it retries.
    pub policy: Arc<RequestPolicy>,
    /// Whether it is paused, or was when it ended, and whether it timed out.
    pub control: Control,
    /// The decisions on its approvals, by job and then by try.
    pub decisions: Vec<(JobId, TryNo, ApprovalRecord)>,
    /// The newest hundred retries of this request, oldest first.
    pub retried_by: Vec<RequestId>,
}

const RETRIED_BY_MAX: usize = 100;

/// Reads the policy, the pause state, the approval decisions and the retries of a live or finished request. The
/// decisions include those of its children. All are empty for an unknown request.
pub fn extras(state: &State, rows: &dyn RowReader, id: RequestId) -> Result<Extras, LoadError> {
    let read_terms = |id| match state.requests.get(&id) {
        Some(live) => Ok(FinishedTermsRow { policy: live.policy.clone(), control: live.control.clone() }),
        None => get(rows, Table::FinishedTerms, id).map(Option::unwrap_or_default),
    };
    let FinishedTermsRow { policy, mut control } = read_terms(id)?;
    let members = if policy.frame.is_some() { super::family::members(rows, id)? } else { vec![id] };
    // With `finally`, the first child has the timeout.
    let child_has_timeout = policy.request_timeout() != policy.timeout.as_ref();
    if child_has_timeout && let Some(first_child) = members.get(1) {
        control.timed_out_at = read_terms(*first_child)?.control.timed_out_at;
    }
    let decisions_by_member =
        members.into_iter().map(|member| decisions(rows, member)).collect::<Result<Vec<_>, _>>()?;
    Ok(Extras { policy, control, decisions: decisions_by_member.concat(), retried_by: retried_by(rows, id)? })
}

/// Returns the ids of the newest retries of a finished request, in ascending order. An id begins with the time of
/// creation, so the last keys are the newest.
fn retried_by(rows: &dyn RowReader, id: RequestId) -> Result<Vec<RequestId>, LoadError> {
    let prefix = retries_key(id);
    let retry = |(key, _): &(Bytes, Bytes)| {
        let mut parts = KeyReader::new(key);
        let _original: [u8; 12] = parts.fixed()?;
        let retry = RequestId(parts.fixed()?);
        parts.end()?;
        Ok(retry)
    };
    rows.scan_back(&prefix, &prefix.clone().end(), RETRIED_BY_MAX).iter().rev().map(retry).collect()
}

/// The decisions on the approvals of a request, by job and then by try.
pub(super) fn decisions(
    rows: &dyn RowReader,
    id: RequestId,
) -> Result<Vec<(JobId, TryNo, ApprovalRecord)>, LoadError> {
    rows_by_try(rows, Table::Decision, id)
}

/// A finished request with everything that a retry of it needs.
pub fn finished_for_retry(rows: &dyn RowReader, id: RequestId) -> Result<Option<ArchivedRequest>, LoadError> {
    let Some(detail) = finished_request(rows, id)? else { return Ok(None) };
    let FinishedTermsRow { policy, .. } = get(rows, Table::FinishedTerms, id)?.unwrap_or_default();
    let data: Option<FinishedDataRow> = get(rows, Table::FinishedData, id)?;
    let data = data.unwrap_or_else(|| FinishedDataRow::Kept(JobData::default()));
    let ends = super::family::ends(rows, &detail, &policy)?;
    Ok(Some(ArchivedRequest { detail, policy, data, ends }))
}

/// The policy of a request, live or finished; empty for an unknown one.
pub fn policy(state: &State, rows: &dyn RowReader, id: RequestId) -> Result<Arc<RequestPolicy>, LoadError> {
    match state.requests.get(&id) {
        Some(live) => Ok(live.policy.clone()),
        None => Ok(get::<FinishedTermsRow>(rows, Table::FinishedTerms, id)?.unwrap_or_default().policy),
    }
}
