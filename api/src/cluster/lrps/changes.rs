//! `PUT /cluster/v1/lrps/{process_guid}`, and the changes of an update: promote, revert and restart.
//!
//! All of them respond as soon as the change is committed. The cluster replaces instances afterwards.

use std::sync::Arc;

use capstan_model::{
    machine::{
        command::{Command, Idempotency},
        reply::{CommandOutput, Reply},
    },
    processes::lrp::{
        command::{LrpCommand, OfVersion},
        guid::ProcessGuid,
        version,
    },
};
use capstan_raft_store::handle::{CommittedReply, Consistency};
use capstan_types::cluster::{LrpApplied, LrpRevert};
use http::{StatusCode, header::ETAG};

use super::{manifest, plan};
use crate::{
    cluster::refused,
    context::{Context, auth},
    http::{
        error::{ApiError, InputError},
        headers, json_body, query,
        request::{RequestHead, decode_segment, process_guid},
        response::{self, Response, at_index},
    },
    ops::{
        lrps::{
            apply,
            enforcement::{self, add_unenforced_header},
            generate, hosts, images,
        },
        nodes,
    },
};

/// Creates an LRP, or updates it if the manifest differs from its present one. With `?plan`, only shows the
/// effect.
pub(crate) async fn apply(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let is_plan = query::bare_flag(head.query, "plan")?;
    let if_version = headers::expected_version(head.headers)?;
    let mut manifest = manifest::read(&decode_segment(guid)?, body)?;
    nodes::resolve_cell(api, &mut manifest.lrp.cell).await?;
    let mut apply = apply::command(api, head, &manifest, if_version)?;
    // Check the caller's rights now: a plan never reaches `propose`, and the next step already reads the image.
    auth::commands::check(api, head, &Command::Lrp(LrpCommand::Apply(Arc::new(apply.clone()))), auth::NO_ACL)
        .await?;

    // Complete the command with the image's digest and defaults. An error is held back, because a repeated call
    // may still get its earlier response.
    let resolve_image = async {
        images::add_digest(api, &mut apply).await?;
        manifest.lrp.rootfs = apply.definition.rootfs.to_string();
        let image = images::add_volumes(api, &mut manifest, is_plan).await?;
        let may_have_changed = hosts::add_defaults(api, &mut manifest, image.as_ref(), is_plan).await?;
        if may_have_changed || manifest.extras.like_docker {
            apply = apply::command(api, head, &manifest, if_version)?;
        }
        Ok::<_, InputError>(image)
    };
    let resolved = resolve_image.await;
    if is_plan {
        return plan::plan(api, head, apply, resolved?).await;
    }

    let guid = apply.guid.clone();
    let unenforced = enforcement::of_manifest(api.parts.cluster.view().state(), &apply);
    let idempotency = apply::job_idempotency_key(api, head).await?.or(headers::idempotency(head, body)?);
    let response = match resolved {
        Ok(_) => propose(api, head, &guid, idempotency, LrpCommand::Apply(Arc::new(apply))).await?,
        Err(error) => replayed_response(api, &guid, idempotency).await?.ok_or(error)?,
    };
    if !response.status().is_success() {
        return Ok(response);
    }
    Ok(add_unenforced_header(response, &unenforced))
}

/// Continues an update after its canaries.
pub(crate) async fn promote(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    let target = change_target(api, head, guid)?;
    propose(api, head, &target.guid.clone(), headers::idempotency(head, b"")?, LrpCommand::Promote(target))
        .await
}

/// Returns to an earlier version.
pub(crate) async fn revert(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let LrpRevert { to } = json_body::read_or_default(body)?;
    let target = change_target(api, head, guid)?;
    let key = headers::idempotency(head, body)?;
    propose(api, head, &target.guid.clone(), key, LrpCommand::Revert { of: target, to }).await
}

/// Does a rolling restart, through a new version that is equal to the present one.
pub(crate) async fn restart(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    let target = change_target(api, head, guid)?;
    propose(api, head, &target.guid.clone(), headers::idempotency(head, b"")?, LrpCommand::RestartAll(target))
        .await
}

/// Collects the fields that all commands about an update share: the LRP, the version that `If-Match` expects, the
/// caller and a random number.
fn change_target(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<OfVersion, InputError> {
    Ok(OfVersion {
        guid: process_guid(guid)?,
        if_version: headers::expected_version(head.headers)?,
        by: head.caller().name,
        draw: generate(&*api.parts.entropy),
    })
}

/// Proposes a change, and responds with the target version of the LRP.
async fn propose(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &ProcessGuid,
    key: Option<Idempotency>,
    command: LrpCommand,
) -> Result<Response, ApiError> {
    let command = Command::Lrp(command);
    let options = auth::options_for(head, key, None);
    auth::commands::check(api, head, &command, auth::NO_ACL).await?;
    let CommittedReply { reply, index } = api.parts.cluster.propose(command, options).await?;
    Ok(respond(api, guid, reply, index))
}

/// Returns the response to an earlier call with the same idempotency key, if there was one. This lets a retry succeed
/// even if the image registry has failed in the meantime.
async fn replayed_response(
    api: &Context,
    guid: &ProcessGuid,
    key: Option<Idempotency>,
) -> Result<Option<Response>, ApiError> {
    let Some(call) = key else { return Ok(None) };
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    Ok(view.state().idempotency.earlier_reply(&call).map(|reply| respond(api, guid, reply, view.index())))
}

/// Turns the reply to a change into a response: the refusal, or 202 with the target version, which is also the ETag.
fn respond(api: &Context, guid: &ProcessGuid, reply: Reply, index: u64) -> Response {
    let (version, created) = match reply {
        Err(rejection) => return refused(api, rejection, index),
        Ok(CommandOutput::LrpVersion { version, created }) => (version, created),
        // A revert to the first version changes nothing in an LRP without versions.
        Ok(_) => (version::FIRST, false),
    };
    let applied = LrpApplied { process_guid: guid.to_string(), version, created };
    let mut response = response::json(StatusCode::ACCEPTED, &applied);
    response.headers_mut().insert(ETAG, headers::etag(version.into()));
    at_index(response, index)
}
