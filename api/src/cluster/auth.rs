//! `/cluster/v1/auth`: the policy of authentication, and the identity of the caller.

use std::sync::Arc;

use capstan_model::{
    auth::{AuthCommand, PolicyChange},
    machine::command::Command,
};
use capstan_raft_store::handle::{Consistency, View};
use capstan_types::cluster::AuthChange;
use http::StatusCode;

use crate::{
    context::{Context, auth, read},
    http::{
        error::ApiError,
        json_body,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::auth::to_wire,
};

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    Ok(status(&view, head))
}

/// Changes the fields that the body has.
pub(crate) async fn change(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let AuthChange { required, strict, admin_roles, confine_monitoring } = json_body::read(body)?;
    let admin_roles = admin_roles.map(|roles| roles.into_iter().map(Arc::from).collect());
    let command =
        AuthCommand::ChangePolicy(PolicyChange { required, strict, admin_roles, confine_monitoring });
    let index = api.commit(Command::Auth(command), auth::options(head, body)?).await?;
    let view = api.parts.cluster.read(Consistency::AtLeast(index)).await?;
    Ok(status(&view, head))
}

fn status(view: &View, head: &RequestHead<'_>) -> Response {
    let token = head.token().map(|id| id.to_string());
    let status = to_wire(view.state().auth.policy(), &head.caller(), token);
    at_index(response::json(StatusCode::OK, &status), view.index())
}
