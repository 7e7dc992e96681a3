//! `/v1/cells`: the cells and their capacity.

use http::StatusCode;

use super::at_index;
use crate::{
    context::{Context, read},
    http::{error::ApiError, request::RequestHead, response::Response},
    ops::lrps::shapes,
    receptor::response,
};

/// Drained cells are listed, unreachable ones are not.
pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let present = view.state().lrps.cells().filter(|(_, cell)| !cell.silent);
    let cells: Vec<_> = present.map(|(node, cell)| shapes::cell(node, cell)).collect();
    Ok(at_index(response::json(StatusCode::OK, &cells), view.index()))
}
