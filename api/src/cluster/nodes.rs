//! `/cluster/v1/nodes`: the status of all nodes, and `POST …/{id}/drain`, `/undrain` and `/lead`.

use capstan_model::{machine::command::Command, requests::triggers::holds::ALERT_HOLD_MAX};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::{NodeDrain, NodeLead};
use http::StatusCode;

use crate::{
    context::{Context, auth},
    http::{
        error::{ApiError, InputError, members::MemberRefusal},
        query,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::{
        nodes::{resolve, views},
        volumes::{pinned_to, volumes_left_by_drain},
    },
};

pub(crate) async fn list(api: &Context) -> Response {
    response::json(StatusCode::OK, &views(api).await)
}

/// Drains or undrains a node. The node's work moves after the response.
pub(crate) async fn drain(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
    draining: bool,
) -> Result<Response, ApiError> {
    let node = resolve(api, id).await?;
    let left_volumes =
        if draining { volumes_left_by_drain(api.parts.cluster.view().state(), node) } else { Vec::new() };
    let command = match draining {
        true => Command::DrainNode { node, hold_alerts_secs: hold_alerts_secs(head.query)? },
        false => Command::UndrainNode { node },
    };
    let index = api.commit(command, auth::options(head, b"")?).await?;
    let pinned = if draining { pinned_to(api.parts.cluster.view().state(), node) } else { Vec::new() };
    let drain = NodeDrain { id: node.0, draining, pinned, left_volumes };
    Ok(at_index(response::json(StatusCode::ACCEPTED, &drain), index))
}

fn hold_alerts_secs(query: &str) -> Result<Option<u32>, InputError> {
    const NAME: &str = "hold_alerts_seconds";
    let fault = format!("is not a number of seconds up to {}", ALERT_HOLD_MAX.as_secs());
    match query::parsed::<u32>(query, NAME, &fault)? {
        Some(secs) if u64::from(secs) > ALERT_HOLD_MAX.as_secs() => {
            Err(query::refused(NAME, &secs.to_string(), &fault))
        }
        secs => Ok(secs),
    }
}

/// Asks the leader to hand leadership to a node. The node leads after the response.
pub(crate) async fn lead(api: &Context, id: &str) -> Result<Response, ApiError> {
    let cluster = &api.parts.cluster;
    let node = resolve(api, id).await?;
    let view = cluster.read(Consistency::Linearizable).await?;
    let name = view.state().names().node(node);
    if view.state().is_worker(node) {
        return Err(MemberRefusal::NotFit { node: name, reason: "it is a worker".to_owned() }.into());
    }
    if !view.state().nodes.contains_key(&node) {
        return Err(InputError::NoSuchNode { id: node.to_string() }.into());
    }
    if cluster.status().leader_id != Some(node) {
        cluster
            .lead(node)
            .await
            .map_err(|error| MemberRefusal::NotFit { node: name, reason: error.to_string() })?;
    }
    Ok(response::json(StatusCode::ACCEPTED, &NodeLead { id: node.0 }))
}
