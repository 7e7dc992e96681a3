//! `PUT /cluster/v1/lrps/{process_guid}`, and the changes of an update: promote, revert and restart.
//!
//! All of them answer as soon as the change is committed. The cluster replaces instances afterwards.

use std::sync::Arc;

use capstan_model::{
    command::Command,
    ids::RequestId,
    lrp::{
        command::{Apply, LrpCommand, OfVersion},
        guid::ProcessGuid,
        validate::{self, ValidManifest},
        version,
    },
    reply::Answer as Reply,
};
use capstan_raft_store::handle::Committed;
use capstan_types::cluster::{LrpApplied, LrpRevert};
use http::{StatusCode, header::ETAG};

use super::{manifest, plan};
use crate::{
    cluster::refused,
    context::auth,
    http::{
        answer::{self, Answer, at_index},
        call::{Head, decode_segment},
        error::{ApiError, InputError},
        headers, json_body, query,
    },
    receptor::{
        draw,
        enforcement::{Requirements, name_unenforced},
        error::Refusal,
    },
    service::Inner,
};

/// Creates an LRP, or updates it if the manifest differs from its present one. With `?plan`, only shows the
/// effect.
pub(crate) async fn apply(api: &Inner, head: &Head<'_>, guid: &str, body: &[u8]) -> Result<Answer, ApiError> {
    let is_plan = query::bare_flag(head.query, "plan")?;
    let if_version = headers::expected_version(head.headers)?;
    let manifest = manifest::read(&decode_segment(guid)?, body)?;
    let valid = validate::manifest(&manifest).map_err(Refusal::Lrp)?;
    let ValidManifest { process_guid: guid, definition, health, changeable, rules } = valid;
    let definition = Arc::new(definition);
    let (by, draw) = (author(api, head)?, draw(&*api.parts.entropy));
    let apply =
        Apply { guid, definition: definition.clone(), health, changeable, rules, if_version, by, draw };
    if is_plan {
        return plan::plan(api, head, apply).await;
    }
    let guid = apply.guid.clone();
    let answer = propose(api, head, &guid, body, LrpCommand::Apply(Arc::new(apply))).await?;
    if !answer.status().is_success() {
        return Ok(answer);
    }
    let (disk_mb, privileged) = (definition.disk_mb, definition.privileged);
    Ok(name_unenforced(answer, &Requirements { disk_mb, egress_rules: &definition.egress_rules, privileged }))
}

/// The author of a version. A job names its request. The caller stays in the string, because any caller can
/// name any request.
fn author(api: &Inner, head: &Head<'_>) -> Result<Arc<str>, InputError> {
    let caller = head.caller().name;
    let Some(id) = query::first(head.query, "request") else { return Ok(caller) };
    let request: RequestId = id.parse().map_err(|_| query::refused("request", &id, "is not a request id"))?;
    let view = api.parts.cluster.view();
    let user = view.state().requests.get(&request).map(|live| live.summary().user);
    let named = |word, name: &str| if name.is_empty() { String::new() } else { format!(" {word} {name}") };
    let (of, via) = (named("of", user.as_deref().unwrap_or("")), named("via", &caller));
    Ok(format!("request {request}{of}{via}").into())
}

/// Continues an update after its canaries.
pub(crate) async fn promote(api: &Inner, head: &Head<'_>, guid: &str) -> Result<Answer, ApiError> {
    let of = of_version(api, head, guid)?;
    propose(api, head, &of.guid.clone(), b"", LrpCommand::Promote(of)).await
}

/// Returns to an earlier version.
pub(crate) async fn revert(
    api: &Inner,
    head: &Head<'_>,
    guid: &str,
    body: &[u8],
) -> Result<Answer, ApiError> {
    let LrpRevert { to } = json_body::read_or_default(body)?;
    let of = of_version(api, head, guid)?;
    propose(api, head, &of.guid.clone(), body, LrpCommand::Revert { of, to }).await
}

/// Replaces all instances by a new version that is equal to the present one.
pub(crate) async fn restart(api: &Inner, head: &Head<'_>, guid: &str) -> Result<Answer, ApiError> {
    let of = of_version(api, head, guid)?;
    propose(api, head, &of.guid.clone(), b"", LrpCommand::RestartAll(of)).await
}

/// Reads the guid in a path. A malformed one gets the same error as an unknown one.
pub(super) fn process_guid(segment: &str) -> Result<ProcessGuid, InputError> {
    let guid = decode_segment(segment)?;
    guid.parse().map_err(|_| Refusal::NoSuchLrp { guid: guid.into_owned() }.into())
}

fn of_version(api: &Inner, head: &Head<'_>, guid: &str) -> Result<OfVersion, InputError> {
    Ok(OfVersion {
        guid: process_guid(guid)?,
        if_version: headers::expected_version(head.headers)?,
        by: head.caller().name,
        draw: draw(&*api.parts.entropy),
    })
}

/// Proposes a change, and answers with the version that the LRP leads to.
async fn propose(
    api: &Inner,
    head: &Head<'_>,
    guid: &ProcessGuid,
    body: &[u8],
    command: LrpCommand,
) -> Result<Answer, ApiError> {
    let options = auth::options(head, body)?;
    let Committed { reply, index } = api.parts.cluster.propose(Command::Lrp(command), options).await?;
    let reply = match reply {
        Ok(reply) => reply,
        Err(rejection) => return Ok(refused(rejection, index)),
    };
    let (version, created) = match reply {
        Reply::LrpVersion { version, created } => (version, created),
        // A revert to the first version changes nothing in an LRP without versions.
        _ => (version::FIRST, false),
    };
    let applied = LrpApplied { process_guid: guid.to_string(), version, created };
    let mut answer = answer::json(StatusCode::ACCEPTED, &applied);
    answer.headers_mut().insert(ETAG, headers::etag(version.into()));
    Ok(at_index(answer, index))
}
