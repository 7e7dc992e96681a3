//! `…/stopping` of a machine, an LRP or a task: the processes that outlive their records.

use capstan_model::processes::lrp::guid::Guid;
use http::StatusCode;

use crate::{
    context::{Context, read},
    http::{
        error::ApiError,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::{
        nodes,
        stopping::{self, Workload},
    },
};

pub(crate) async fn of_machine(
    api: &Context,
    head: &RequestHead<'_>,
    machine: &str,
) -> Result<Response, ApiError> {
    let machine = decode_segment(machine)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let node = nodes::find(view.state(), &machine)?;
    let list = Vec::from_iter(stopping::on_node(api, view.state(), node).await);
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}

pub(crate) async fn of_lrp(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    of_workload(api, head, guid, Workload::Lrp).await
}

pub(crate) async fn of_task(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    of_workload(api, head, guid, Workload::Task).await
}

/// Lists what is still stopping of an LRP or a task. An unknown guid is not an error, because the LRP or task may have
/// been removed.
async fn of_workload(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    workload: fn(Guid) -> Workload,
) -> Result<Response, ApiError> {
    let guid = decode_segment(guid)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let list = match guid.parse().ok() {
        Some(guid) => stopping::of_workload(api, &view, &workload(guid)).await?,
        None => Vec::new(),
    };
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}
