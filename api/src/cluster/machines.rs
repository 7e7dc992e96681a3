//! `/cluster/v1/machines`: servers and workers with their names and labels. No other machine is called.

use http::StatusCode;

use crate::{
    context::{Context, read},
    http::{
        error::{ApiError, InputError, OutputError},
        query,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::{
        machines::{self, MachineFilter, PAGE_MAX},
        nodes,
    },
};

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let limit = query::limit(head.query, PAGE_MAX)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let page = machines::list(view.state(), &MachineFilter::of(view.state(), head.query)?, limit);
    Ok(at_index(response::json(StatusCode::OK, &page), view.index()))
}

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, node: &str) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let node = nodes::find(view.state(), node)?;
    let machine =
        machines::to_wire(view.state(), node).ok_or(InputError::NoSuchNode { id: node.to_string() })?;
    Ok(at_index(response::json(StatusCode::OK, &machine), view.index()))
}

/// Asks a machine to measure its disk usage, and responds with the result.
pub(crate) async fn disks(api: &Context, head: &RequestHead<'_>, node: &str) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let node = nodes::find(view.state(), node)?;
    // Only checks that the machine exists.
    machines::to_wire(view.state(), node).ok_or(InputError::NoSuchNode { id: node.to_string() })?;
    let measured = api.parts.other_nodes.disk_usage(node).await;
    let disks = measured.map_err(|error| OutputError::Unmeasured { node, reason: error.to_string() })?;
    Ok(at_index(response::json(StatusCode::OK, &disks), view.index()))
}
