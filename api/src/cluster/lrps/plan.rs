//! `PUT /cluster/v1/lrps/{process_guid}?plan`: the effect that a manifest would have now.

use capstan_model::{
    machine::{budget::StatePart, rejection::Rejection, state::State, versions},
    processes::lrp::{command::Apply, rollout},
};
use capstan_raft_store::handle::ProposeError;
use capstan_types::cluster::{ImageDefaults, LrpPlan};
use http::StatusCode;

use crate::{
    cluster::refused,
    context::{Context, build::bytes_to_show, read},
    http::{
        error::ApiError,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::lrps::{enforcement, shapes::cell_id},
};

/// Responds with the plan of an update, and proposes nothing.
pub(super) async fn plan(
    api: &Context,
    head: &RequestHead<'_>,
    apply: Apply,
    image: Option<ImageDefaults>,
) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let cluster_version = view.state().version();
    let index = view.index();
    let required_version =
        if apply.definition.sandbox.extras.is_some() { versions::V5 } else { versions::UPDATES };
    if cluster_version < required_version {
        return Err(ProposeError::NotYet { since: required_version, version: cluster_version }.into());
    }
    // An LRP may have thousands of instances, and the plan simulates the replacement of each.
    let bytes = bytes_to_show(view.state(), StatePart::Lrps);
    let planned = api.build(head, bytes, move || planned(view.state(), &apply, image)).await?;
    Ok(match planned {
        Ok(plan) => {
            api.memory.count(|| head.account(), at_index(response::json(StatusCode::OK, &plan), index))?
        }
        Err(rejection) => refused(api, rejection, index),
    })
}

/// Simulates the rollout of `apply`, and returns its plan together with the manifests before and after it.
fn planned(state: &State, apply: &Apply, image: Option<ImageDefaults>) -> Result<LrpPlan, Rejection> {
    let plan = rollout::plan(state, state.log_time(), apply)?;
    let unplaced_index = plan.unplaced.as_ref().map(|(index, ..)| *index);
    let placement_error = plan.unplaced.as_ref().map(|(_, error, _)| error.to_string());
    let before = plan.replaces.and_then(|version| rollout::manifest(state, &apply.guid, version));
    let (before, before_extras) = before.map(|before| (before.base, before.extras)).unzip();
    let after = rollout::manifest_after(state, apply);
    Ok(LrpPlan {
        process_guid: apply.guid.to_string(),
        replaces: plan.replaces,
        version: plan.version,
        before,
        after: after.base,
        before_extras: before_extras.unwrap_or_default(),
        after_extras: after.extras,
        image,
        replaced: plan.replaced,
        more_memory_mb: plan.more_memory_mb,
        cells: plan.cells.into_iter().map(|cell| cell_id(cell.node)).collect(),
        placement_error: placement_error.unwrap_or_default(),
        placement_cause: plan.unplaced.map(|(.., cause)| cause),
        unplaced: unplaced_index,
        waits_for_promotion: plan.waits_for_promotion,
        lasts_secs: plan.lasts.as_secs(),
        not_enforced: enforcement::of_manifest(state, apply),
    })
}
