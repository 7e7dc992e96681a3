//! `/v1/domains`: the domains that are fresh.

use std::sync::Arc;

use capstan_model::{
    auth::projects::ObjectKind, machine::command::Command, processes::lrp::command::LrpCommand,
};
use http::StatusCode;

use super::{at_index, max_age, propose};
use crate::{
    context::{Context, VisibleObjects, read},
    http::{
        error::ApiError,
        request::{RequestHead, decode_segment},
        response::{Response, empty},
    },
    receptor::response,
};

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    // Log time does not advance without writes, but domains still expire.
    let now = view.state().log_time().max(api.parts.clock.wall());
    let visible = VisibleObjects::objects(&view, head);
    let fresh = view.state().lrps.domains.fresh(now).map(|domain| &**domain);
    let fresh: Vec<&str> = fresh.filter(|domain| visible.has(ObjectKind::Domain, domain)).collect();
    Ok(at_index(response::json(StatusCode::OK, &fresh), view.index()))
}

pub(crate) async fn upsert(
    api: &Context,
    head: &RequestHead<'_>,
    domain: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let domain = Arc::from(decode_segment(domain)?);
    let ttl_secs = max_age::of(head.headers)?;
    let command = Command::Lrp(LrpCommand::UpsertDomain { domain, ttl_secs });
    propose(api, head, body, command, empty(StatusCode::NO_CONTENT)).await
}
