//! Turns a manifest into the command that creates or updates its LRP.

use std::sync::Arc;

use capstan_model::{
    auth::token::caller_of,
    ids::{JobId, RequestId},
    machine::{
        command::{Idempotency, IdempotencyScope},
        versions,
    },
    processes::lrp::{
        command::Apply,
        validate::{self, ValidManifest},
    },
};
use capstan_raft_store::handle::Consistency;
use capstan_types::{Extended, LrpManifest};

use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError, lrps::LrpRefusal},
        query,
        request::RequestHead,
    },
    ops::lrps::generate,
};

/// Validates a manifest, and returns the command that applies it. `if_version` is the version that the caller
/// has seen.
pub(crate) fn command(
    api: &Context,
    head: &RequestHead<'_>,
    manifest: &Extended<LrpManifest>,
    if_version: Option<u32>,
) -> Result<Apply, InputError> {
    let valid = validate::extended_manifest(manifest, &manifest.extras).map_err(LrpRefusal::Lrp)?;
    let ValidManifest { process_guid: guid, definition, health, changeable, rules, label } = valid;
    let by = author(api, head)?;
    let draw = generate(&*api.parts.entropy);
    let request = request_of(head)?;
    let can_store_request = api.parts.cluster.view().state().allows(versions::V6);
    Ok(Apply {
        guid,
        definition: Arc::new(definition),
        health,
        changeable,
        rules,
        if_version,
        by,
        draw,
        label,
        request: if can_store_request { request } else { None },
    })
}

/// Returns the author to record for a version: the caller's name, or `request ID of USER via CALLER` if the call names
/// a request. The caller stays in the string, because any caller can name any request.
pub(crate) fn author(api: &Context, head: &RequestHead<'_>) -> Result<Arc<str>, InputError> {
    let caller = head.caller().name;
    let Some(request) = request_of(head)? else { return Ok(caller) };
    let view = api.parts.cluster.view();
    let user = view.state().requests.get(&request).map(|live| live.summary().user);
    let node = view.state().nodes.keys().find(|node| caller_of(**node) == caller);
    let caller = node.map_or(caller, |node| format!("node {}", view.state().names().node(*node)).into());
    let clause = |preposition, name: &str| {
        if name.is_empty() { String::new() } else { format!(" {preposition} {name}") }
    };
    let of_user = clause("of", user.as_deref().unwrap_or(""));
    let via_caller = clause("via", &caller);
    Ok(format!("request {request}{of_user}{via_caller}").into())
}

/// The idempotency key of the job that makes this call. A try that continues a lost one has the same key, so it
/// cannot overwrite a later change of the LRP.
pub(crate) async fn job_idempotency_key(
    api: &Context,
    head: &RequestHead<'_>,
) -> Result<Option<Idempotency>, ApiError> {
    let Some(request) = request_of(head)? else { return Ok(None) };
    let Some(id) = query::first(head.query, "job") else { return Ok(None) };
    let job: JobId = id.parse().map_err(|_| query::refused("job", &id, "is not a job id"))?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    if !view.state().allows(versions::V5) {
        return Ok(None);
    }
    let Some(live) = view.state().requests.get(&request) else { return Ok(None) };
    let Some(place) = live.chain().place(job) else { return Ok(None) };

    let retries = live.retries_used(place);
    // An `Idempotency-Key` header has no spaces, so it never collides with this key.
    let key = retries.fold(format!("{request} {job}"), |key, used| format!("{key} {used}"));
    // Another node has another token, and may render `request.url` differently. So the caller and the body hash
    // are constants.
    let method = head.method.as_str().into();
    let path = head.path.into();
    let scope = IdempotencyScope { caller: "lrp/apply".into(), method, path, key: key.into() };
    Ok(Some(Idempotency { scope, body_hash: 0 }))
}

pub(crate) fn request_of(head: &RequestHead<'_>) -> Result<Option<RequestId>, InputError> {
    query::parsed(head.query, "request", "is not a request id")
}
