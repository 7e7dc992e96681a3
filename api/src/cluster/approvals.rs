//! `/cluster/v1/approvals`: the jobs of all requests that wait for an approval.

use capstan_model::{
    state::State,
    workflow::{approval::ApprovalPlace, request::LiveRequest, view::Awaiting},
};
use capstan_types::cluster::{ApprovalList, PendingApproval};
use http::StatusCode;

use crate::{
    context::read,
    http::{
        answer::{self, Answer, at_index},
        call::Head,
        error::ApiError,
        query,
        times::utc,
    },
    service::Inner,
};

/// The largest page, and the default.
const PAGE_MAX: usize = 1_000;

pub(crate) async fn list(api: &Inner, head: &Head<'_>) -> Result<Answer, ApiError> {
    let (after, limit) = (query::first(head.query, "after"), query::limit(head.query, PAGE_MAX)?);
    if let Some(after) = after.as_deref().filter(|after| after.parse::<ApprovalPlace>().is_err()) {
        return Err(query::refused("after", after, "is not `next` of a page of approvals").into());
    }
    let view = read::view(&api.parts.cluster, head).await?;
    let page = pending(view.state(), after.as_deref(), limit);
    Ok(at_index(answer::json(StatusCode::OK, &page), view.index()))
}

/// The approvals after the cursor `after`, the oldest first. Without a valid cursor, the page begins with the
/// oldest.
pub(crate) fn pending(state: &State, after: Option<&str>, limit: usize) -> ApprovalList {
    let after = after.and_then(|after| after.parse().ok());
    let mut rest = state.requests.awaiting_after(after).peekable();
    let page: Vec<_> = rest.by_ref().take(limit).collect();
    let next = rest.peek().and(page.last()).map(|(place, ..)| place.to_string());
    let approvals = page.iter().map(|(_, live, awaited)| shown(live, awaited)).collect();
    ApprovalList { approvals, next }
}

fn shown(live: &LiveRequest, awaited: &Awaiting<'_>) -> PendingApproval {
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
