//! `POST /cluster/v1/hooks/{request}/{trigger}`: webhooks. The caller proves that it knows a secret.

use std::sync::Arc;

use capstan_model::{
    command::{Idempotency, IdempotencyScope},
    reply::CommandOutput,
    state::State,
    steps::Scope,
    triggers::{Cause, When},
    workflow::json::JsonText,
};
use capstan_raft_store::handle::{Consistency, ProposeOptions};
use capstan_types::cluster::HookAccepted;
use http::{HeaderMap, StatusCode};
use ring::hmac;

use super::triggers;
use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError, SecretError},
        query,
        request::{Head, Params},
        response::{self, Response},
    },
};

/// The largest body of a webhook, in bytes.
pub(crate) const HOOK_BYTES_MAX: usize = 256 * 1024;
/// The headers with the id of a delivery, which stays the same when a sender repeats it.
const DELIVERY_HEADERS: [&str; 4] =
    ["idempotency-key", "x-github-delivery", "x-gitea-delivery", "x-gitlab-event-uuid"];

pub(crate) async fn call(
    api: &Context,
    head: &Head<'_>,
    path: Params<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let trigger = triggers::name(path)?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let Some(When::Webhook { secret }) = view.state().triggers.get(&trigger).map(|trigger| &trigger.when)
    else {
        return Err(InputError::HookRefused.into());
    };
    match api.parts.secret_keys.reveal(view.state(), secret).await {
        Ok(secret) if is_proved(head.headers, body, &secret) => {}
        Err(error @ SecretError::NoKey(_)) => return Err(error.into()),
        Ok(_) | Err(_) => return Err(InputError::HookRefused.into()),
    }
    if header(head.headers, "x-github-event") == Some("ping") {
        return Ok(response::json(StatusCode::OK, &HookAccepted { id: None }));
    }
    let user = Arc::<str>::from(format!("trigger {trigger}"));
    let delivery = DELIVERY_HEADERS
        .iter()
        .find_map(|name| header(head.headers, name))
        .filter(|id| (1..=255).contains(&id.len()));
    let idempotency = delivery.map(|id| {
        let scope = IdempotencyScope {
            caller: user.clone(),
            method: "POST".into(),
            path: trigger.clone(),
            key: id.into(),
        };
        Idempotency { scope, body_hash: 0 }
    });
    let scope = Scope { others: [("body".into(), json(body)?)].into(), ..Scope::default() };
    if !is_wanted(api, view.state(), &trigger, &scope).await? {
        return Ok(response::json(StatusCode::OK, &HookAccepted { id: None }));
    }
    let options = ProposeOptions { idempotency, author: None, ..ProposeOptions::client() };
    let committed = triggers::fire(api, (&trigger, Cause::Webhook), &scope, user, options).await?;
    let CommandOutput::RequestCreated { id, .. } = committed.reply? else {
        unreachable!("the reply to a creation has its id")
    };
    Ok(response::json(StatusCode::CREATED, &HookAccepted { id: Some(id.to_string()) }))
}

/// Evaluates the `if` of a webhook.
async fn is_wanted(api: &Context, state: &State, trigger: &str, scope: &Scope) -> Result<bool, ApiError> {
    let specs = api.specs_in_use(state).await?.specs;
    let condition = specs.trigger(trigger).and_then(|spec| spec.condition.as_ref());
    let holds = condition.map_or(Ok(true), |condition| condition.holds(scope));
    Ok(holds.map_err(|reason| InputError::Body { reason: format!("trigger {trigger}: {reason}") })?)
}

/// Whether the call has GitHub's signature of the body, or the secret itself. Both comparisons take constant
/// time.
fn is_proved(headers: &HeaderMap, body: &[u8], secret: &[u8]) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    if let Some(signature) = header(headers, "x-hub-signature-256") {
        let digits = signature.strip_prefix("sha256=").unwrap_or_default().as_bytes().chunks(2);
        let tag: Option<Vec<u8>> =
            digits.map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()).collect();
        return tag.is_some_and(|tag| hmac::verify(&key, body, &tag).is_ok());
    }
    let bearer = || {
        header(headers, "authorization")?
            .split_once(' ')
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
    };
    let token = header(headers, "x-gitlab-token").or_else(|| Some(bearer()?.1));
    token.is_some_and(|token| hmac::verify(&key, token.as_bytes(), hmac::sign(&key, secret).as_ref()).is_ok())
}

/// The body as JSON. GitHub can also send it as the field `payload` of a form.
fn json(body: &[u8]) -> Result<JsonText, InputError> {
    let refused = |reason: &dyn std::fmt::Display| InputError::Body {
        reason: format!("the body of a webhook must be JSON: {reason}"),
    };
    let text = str::from_utf8(body).map_err(|error| refused(&error))?.trim_start_matches('\u{feff}').trim();
    let form = query::first(text, "payload").filter(|_| text.starts_with("payload="));
    let text = form.as_deref().unwrap_or(if text.is_empty() { "{}" } else { text });
    JsonText::try_from(Arc::from(text)).map_err(|invalid| refused(&invalid))
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
