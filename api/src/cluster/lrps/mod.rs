//! `/cluster/v1/lrps`: counts the instances of each LRP.
//!
//! * `manifest` reads a manifest. [`changes`] proposes its update, and promotions, reverts and restarts.
//! * [`output`] merges the output of the instances.
//! * `plan` shows the effect of a manifest without changing anything.
//! * [`rebalance`] spreads instances over the cells again.
//! * [`updates`] lists the updates that need a person.
//! * [`versions`] shows the versions and the last update.

pub(crate) mod changes;
pub(super) mod manifest;
pub(crate) mod output;
mod plan;
pub(crate) mod rebalance;
pub(crate) mod updates;
pub(crate) mod versions;

use http::{HeaderValue, StatusCode};

use crate::{
    context::{Context, VisibleObjects, read},
    http::{
        error::ApiError,
        headers, query,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::lrps::summary::summaries,
};

/// The largest page, and the default.
const PAGE_MAX: usize = 1_000;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let only_problems = query::flag(head.query, "problem")?;
    let after = query::first(head.query, "after");
    let limit = query::limit(head.query, PAGE_MAX)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let mut page =
        summaries(view.state(), &visible, api.parts.clock.wall(), only_problems, after.as_deref(), limit + 1);
    let has_more = page.len() > limit;
    page.truncate(limit);
    let mut response = at_index(response::json(StatusCode::OK, &page), view.index());
    if has_more && let Some(last) = page.last() {
        let next = HeaderValue::from_str(&last.process_guid).expect("guids are legal in a header");
        response.headers_mut().insert(headers::NEXT, next);
    }
    Ok(response)
}
