//! `PATCH /cluster/v1/nodes/{id}/labels`: changes the name and the labels of a server or a worker.

use capstan_model::{
    cluster::{labels::SetLabels, workers::WorkersCommand},
    machine::command::Command,
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::LabelsChange;
use http::StatusCode;

use crate::{
    context::{Context, auth},
    http::{
        error::{ApiError, InputError},
        json_body,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::{machines, nodes::resolve},
};

pub(crate) async fn change(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let LabelsChange { labels, name, reserved } = json_body::read(body)?;
    let node = resolve(api, id).await?;
    let values = labels.into_iter().map(|(key, value)| (key.into(), value.map(Into::into))).collect();
    let set = SetLabels { node, name: name.map(Into::into), is_reserved: reserved, values };
    let command = Command::Workers(WorkersCommand::SetLabels(Box::new(set)));
    let index = api.commit(command, auth::options(head, body)?).await?;
    let view = api.parts.cluster.read(Consistency::AtLeast(index)).await?;
    // Another caller may have removed the machine already.
    let machine =
        machines::to_wire(view.state(), node).ok_or(InputError::NoSuchNode { id: node.to_string() })?;
    Ok(at_index(response::json(StatusCode::OK, &machine), index))
}
