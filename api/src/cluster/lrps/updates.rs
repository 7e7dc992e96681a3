//! `GET /cluster/v1/updates`: the updates of all LRPs that need a person.

use std::time::Duration;

use capstan_types::cluster::{OpenUpdate, OpenUpdateList};
use http::StatusCode;

use crate::{
    context::{Context, read},
    http::{
        error::ApiError,
        request::Head,
        response::{self, Response, at_index},
    },
    ops::lrps::updates::waiting_or_failed,
};

/// The most updates in the list.
const UPDATES_MAX: usize = 1_000;
/// How long a reverted update stays in the list.
const FAILED_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) async fn list(api: &Context, head: &Head<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let mut open = waiting_or_failed(view.state(), api.parts.clock.wall().before(FAILED_WITHIN))
        .map(|(desired, update)| OpenUpdate { process_guid: desired.guid.to_string(), update });
    let updates = open.by_ref().take(UPDATES_MAX).collect();
    let list = OpenUpdateList { updates, has_more: open.next().is_some() };
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}
