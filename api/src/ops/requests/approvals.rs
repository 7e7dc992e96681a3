//! The jobs of all requests that wait for an approval.

use capstan_model::{
    machine::state::State,
    requests::{request::LiveRequest, view::AwaitingJob},
};
use capstan_types::cluster::{ApprovalList, PendingApproval};

use crate::{context::VisibleObjects, http::times::utc};

/// The approvals after the cursor `after`, the oldest first. Without a valid cursor, the page begins with the
/// oldest.
pub(crate) fn pending(
    state: &State,
    visible: &VisibleObjects,
    after: Option<&str>,
    limit: usize,
) -> ApprovalList {
    let after = after.and_then(|after| after.parse().ok());
    let mut rest = state
        .requests
        .awaiting_after(after)
        .filter(|(_, live, _)| visible.has_project(live.policy.project.as_deref()))
        .peekable();
    let page: Vec<_> = rest.by_ref().take(limit).collect();
    let has_more = rest.peek().is_some();
    let next = if has_more { page.last().map(|(place, ..)| place.to_string()) } else { None };
    // An approval of a child request is listed under the root request.
    let approvals = page
        .iter()
        .map(|(_, live, awaited)| to_wire(state.requests.get(&live.root()).unwrap_or(live), awaited))
        .collect();
    ApprovalList { approvals, next }
}

fn to_wire(live: &LiveRequest, awaited: &AwaitingJob<'_>) -> PendingApproval {
    PendingApproval {
        request_id: live.id().to_string(),
        request_type: live.created.request_type.to_string(),
        user: live.created.user.to_string(),
        job_id: awaited.spec.id.to_string(),
        name: awaited.spec.name.to_string(),
        try_no: awaited.try_no.0,
        message: awaited.message(),
        since: utc(awaited.since),
        deadline: awaited.deadline.map(utc),
    }
}
