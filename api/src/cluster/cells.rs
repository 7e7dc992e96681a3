//! `/cluster/v1/cells`: the capacity of cells and its use. `/v1/cells` has only the capacity.

use http::StatusCode;

use crate::{
    context::{Context, read},
    http::{
        error::{ApiError, InputError},
        quote::excerpt,
        request::{Head, decode_segment},
        response::{self, Response, at_index},
    },
    ops::{
        cells::{cells, detail, statuses},
        lrps::shapes::cell_id,
    },
};

/// All cells, including silent and drained ones, and those whose nodes restart.
pub(crate) async fn list(api: &Context, head: &Head<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    Ok(at_index(response::json(StatusCode::OK, &statuses(view.state())), view.index()))
}

pub(crate) async fn get(api: &Context, head: &Head<'_>, id: &str) -> Result<Response, ApiError> {
    let id = decode_segment(id)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let state = view.state();
    let found = cells(state).find(|(node, _)| cell_id(*node) == id);
    let (node, cell) = found.ok_or_else(|| InputError::NoSuchCell { id: excerpt(&id) })?;
    let detail = detail(api, state, node, cell).await;
    Ok(at_index(response::json(StatusCode::OK, &detail), view.index()))
}
