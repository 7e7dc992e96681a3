//! `/cluster/v1/audit`: the records of changes, newest first.

use capstan_model::auth::audit;
use capstan_types::cluster::AuditPage;
use http::StatusCode;

use crate::{
    context::{Context, archive, read},
    http::{
        error::ApiError,
        query,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::audit::{to_wire, wanted},
};

/// The largest page, and the default.
const PAGE_MAX: usize = 1_000;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let wanted = wanted(head.query)?;
    let limit = query::limit(head.query, PAGE_MAX)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let index = view.index();
    let page = archive::read(view, move |view| audit::page(view, &wanted, limit)).await?;
    let records = page.records.into_iter().map(to_wire).collect();
    Ok(at_index(response::json(StatusCode::OK, &AuditPage { records, next: page.next }), index))
}
