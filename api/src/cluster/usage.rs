//! The CPU and memory usage of a machine or an instance in the last hour.

use capstan_model::processes::lrp::{actual::ActualKey, guid::ProcessGuid};
use http::StatusCode;

use crate::{
    context::{Context, read},
    http::{
        error::{ApiError, InputError, lrps::LrpRefusal},
        query,
        quote::excerpt,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::{nodes, usage_history},
};

pub(crate) async fn of_machine(
    api: &Context,
    head: &RequestHead<'_>,
    node: &str,
) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let node = nodes::find(view.state(), node)?;
    if !view.state().is_known(node) {
        return Err(InputError::NoSuchNode { id: node.to_string() }.into());
    }
    let history = usage_history::of_machine(api, view.state(), node).await;
    Ok(at_index(response::json(StatusCode::OK, &history), view.index()))
}

pub(crate) async fn of_instance(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
) -> Result<Response, ApiError> {
    let guid = decode_segment(guid)?;
    let index = query::index(head.query)?.unwrap_or(0);
    let view = read::view(&api.parts.cluster, head).await?;
    let no_such_index =
        || InputError::from(LrpRefusal::NoSuchIndex { guid: excerpt(&guid), index: index.into() });
    let key = ActualKey::new(&guid.parse::<ProcessGuid>().map_err(|_| no_such_index())?, index);
    let history = usage_history::of_instance(api, view.state(), &key).await.ok_or_else(no_such_index)?;
    Ok(at_index(response::json(StatusCode::OK, &history), view.index()))
}
