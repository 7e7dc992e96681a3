//! Turns a manifest into the command that creates or updates its LRP.

use std::sync::Arc;

use capstan_model::{
    ids::RequestId,
    processes::lrp::{
        command::Apply,
        validate::{self, ValidManifest},
    },
};
use capstan_types::{Extended, LrpManifest};

use crate::{
    context::Context,
    http::{
        error::{InputError, lrps::Refusal},
        query,
        request::Head,
    },
    ops::lrps::generate,
};

/// Validates a manifest, and returns the command that applies it. `if_version` is the version that the caller
/// has seen.
pub(crate) fn command(
    api: &Context,
    head: &Head<'_>,
    manifest: &Extended<LrpManifest>,
    if_version: Option<u32>,
) -> Result<Apply, InputError> {
    let valid = validate::extended_manifest(manifest, &manifest.extras).map_err(Refusal::Lrp)?;
    let ValidManifest { process_guid: guid, definition, health, changeable, rules, label } = valid;
    let (by, draw) = (author(api, head)?, generate(&*api.parts.entropy));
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
    })
}

/// The author of a version. A job names its request. The caller stays in the string, because any caller can
/// name any request.
fn author(api: &Context, head: &Head<'_>) -> Result<Arc<str>, InputError> {
    let caller = head.caller().name;
    let Some(id) = query::first(head.query, "request") else { return Ok(caller) };
    let request: RequestId = id.parse().map_err(|_| query::refused("request", &id, "is not a request id"))?;
    let view = api.parts.cluster.view();
    let user = view.state().requests.get(&request).map(|live| live.summary().user);
    let named = |word, name: &str| if name.is_empty() { String::new() } else { format!(" {word} {name}") };
    let (of, via) = (named("of", user.as_deref().unwrap_or("")), named("via", &caller));
    Ok(format!("request {request}{of}{via}").into())
}
