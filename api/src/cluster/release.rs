//! `/cluster/v1/release`: lets a restored cluster run work.

use capstan_model::machine::command::Command;
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::ClusterRelease;
use http::StatusCode;

use crate::{
    context::{Context, auth},
    http::{
        error::ApiError,
        request::RequestHead,
        response::{self, Response, at_index},
    },
};

/// Responds with the nodes that take work now, so that the caller notices if there are none.
pub(crate) async fn release(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let index = api.commit(Command::Release, auth::options(head, b"")?).await?;
    let view = api.parts.cluster.read(Consistency::AtLeast(index)).await?;
    let available = view.state().nodes.iter().filter(|(_, record)| record.is_available());
    let release = ClusterRelease { nodes: available.map(|(node, _)| node.0).collect() };
    Ok(at_index(response::json(StatusCode::ACCEPTED, &release), index))
}
