//! `/cluster/v1/cells`: the capacity of cells and its use. `/v1/cells` has only the capacity.

use capstan_model::processes::lrp::cell::resolve;
use http::StatusCode;

use crate::{
    context::{Context, read},
    http::{
        error::{ApiError, InputError},
        headers, query,
        quote::excerpt,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::{
        cells::{detail, statuses},
        machines::{MachineFilter, PAGE_MAX},
    },
};

/// Lists the cells, including unreachable, drained and restarting ones. Without `limit` the list is complete, as
/// clients of older releases expect.
pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let limit =
        if query::has(head.query, "limit") { query::limit(head.query, PAGE_MAX)? } else { usize::MAX };
    let view = read::view(&api.parts.cluster, head).await?;
    let state = view.state();
    let filter = MachineFilter::of(state, head.query)?;
    let (nodes, next) = filter.page(state, limit, |node| state.lrps.cell_on(node).is_some());
    let mut response = at_index(response::json(StatusCode::OK, &statuses(state, nodes)), view.index());
    if let Some(next) = next {
        response.headers_mut().insert(headers::NEXT, next.into());
    }
    Ok(response)
}

/// `id` may also be the name or the node id of the machine.
pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, id: &str) -> Result<Response, ApiError> {
    let id = decode_segment(id)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let state = view.state();
    let node = resolve(&id, |name| state.named(name));
    let found = node.and_then(|node| Some((node, state.lrps.cell_on(node)?)));
    let (node, cell) = found.ok_or_else(|| InputError::NoSuchCell { id: excerpt(&id) })?;
    let detail = detail(api, state, node, cell).await;
    Ok(at_index(response::json(StatusCode::OK, &detail), view.index()))
}
