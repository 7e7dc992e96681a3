//! `POST /cluster/v1/hooks/{request}/{trigger}`: webhooks. The caller proves that it knows a secret.

use std::{borrow::Cow, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{
    ids::RequestId,
    machine::{
        command::{Command, Idempotency, IdempotencyScope},
        rejection::Rejection,
        reply::CommandOutput,
        state::State,
        versions,
    },
    requests::{
        json::JsonText,
        steps::{ExpressionError, Scope},
        triggers::{Cause, Trigger, TriggerCommand, TriggerSource, TriggerSpec},
    },
};
use capstan_raft_store::{
    handle::{Consistency, ProposeOptions},
    runtime,
};
use capstan_types::cluster::HookAccepted;
use data_encoding::HEXLOWER_PERMISSIVE;
use http::{HeaderMap, StatusCode};
use ring::hmac;

use super::triggers;
use crate::{
    context::Context,
    http::{
        error::{ApiError, ArchiveError, InputError, SecretError},
        query,
        request::{Params, RequestHead},
        response::{self, Response},
    },
};

/// The largest body of a webhook, in bytes. GitHub sends up to 25 MB.
pub(crate) const HOOK_BYTES_MAX: usize = 25 * 1024 * 1024;
/// The headers with the id of a delivery, which stays the same when a sender repeats it.
const DELIVERY_HEADERS: [&str; 5] =
    ["idempotency-key", "x-github-delivery", "x-gitea-delivery", "x-gitlab-event-uuid", "x-request-uuid"];
/// The headers with an HMAC-SHA256 of the body, and the prefix of its digits. Bitbucket uses the second.
const SIGNATURE_HEADERS: [(&str, &str); 3] =
    [("x-hub-signature-256", "sha256="), ("x-hub-signature", "sha256="), ("x-gitea-signature", "")];
/// The headers with which GitHub and Bitbucket only test the connection.
const PINGS: [(&str, &str); 2] = [("x-github-event", "ping"), ("x-event-key", "diagnostics:ping")];
/// The headers with the name of the event.
const EVENT_HEADERS: [&str; 4] = ["x-gitea-event", "x-github-event", "x-gitlab-event", "x-event-key"];
/// Anybody can call without a proof, so the cluster records one such call in this time.
const AUTH_FAILURE_PERIOD: Duration = Duration::from_secs(5);

enum DeliveryOutcome {
    Started(RequestId),
    /// With the reason.
    Ignored(String),
}

/// Authenticates a webhook call, and fires its trigger. The reason for a failed authentication is recorded on the
/// trigger; the caller gets the same refusal as for an unknown trigger.
pub(crate) async fn call(
    api: &Context,
    head: &RequestHead<'_>,
    path: Params<'_>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let name = triggers::name(path)?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let state = view.state();
    let trigger = state.triggers.get(&name).ok_or(InputError::HookRefused)?;
    let TriggerSource::Webhook { secret } = &trigger.when else { return Err(InputError::HookRefused.into()) };

    let auth_failure = match api.parts.secret_keys.reveal(state, secret).await {
        Ok(value) => {
            let headers = head.headers.clone();
            let body = body.clone();
            let checked = runtime::spawn_blocking(move || check_proof(&headers, &body, &value));
            let proof = checked.await.map_err(ArchiveError::Task)?;
            proof.err().map(|problem| format!("{problem} secret {secret}"))
        }
        Err(error @ SecretError::NoKey(_)) => return Err(error.into()),
        Err(error) => Some(error.to_string()),
    };
    if let Some(reason) = auth_failure {
        record_auth_failure(api, &name, trigger, &reason).await;
        return Err(InputError::HookRefused.into());
    }

    match handle_authenticated(api, head, state, &name, body).await {
        Ok(DeliveryOutcome::Started(id)) => {
            Ok(response::json(StatusCode::CREATED, &HookAccepted { id: Some(id.to_string()) }))
        }
        Ok(DeliveryOutcome::Ignored(reason)) => {
            record_delivery(api, &name, StatusCode::OK, &reason).await;
            Ok(response::json(StatusCode::OK, &HookAccepted { id: None }))
        }
        Err(error) => {
            let (status, reason) = error.shown(&state.names());
            // Without a leader, nothing can be recorded.
            if !matches!(error, ApiError::Create(_)) {
                record_delivery(api, &name, status, &reason).await;
            }
            Err(error)
        }
    }
}

/// Starts the trigger's request for an authenticated call, unless the call is a ping or the trigger's filters exclude
/// it.
async fn handle_authenticated(
    api: &Context,
    head: &RequestHead<'_>,
    state: &State,
    trigger: &Arc<str>,
    body: Bytes,
) -> Result<DeliveryOutcome, ApiError> {
    if PINGS.iter().any(|(name, event)| header(head.headers, name) == Some(event)) {
        return Ok(DeliveryOutcome::Ignored("a ping".to_owned()));
    }
    let spec = api.specs_in_use(state).await?.specs.trigger(trigger).cloned();
    let spec = spec.ok_or_else(|| Rejection::NoSuchTrigger { name: trigger.clone() })?;
    let event =
        EVENT_HEADERS.iter().find_map(|name| header(head.headers, name)).unwrap_or_default().to_owned();
    let evaluated = runtime::spawn_blocking(move || evaluate_trigger(&spec, &body, &event))
        .await
        .map_err(ArchiveError::Task)?;
    let scope = match evaluated? {
        Ok(scope) => scope,
        Err(reason) => return Ok(DeliveryOutcome::Ignored(reason)),
    };

    let user = Arc::<str>::from(format!("trigger {trigger}"));
    // A sender repeats a delivery under the same id, which thus serves as the idempotency key.
    let delivery_id = DELIVERY_HEADERS
        .iter()
        .find_map(|name| header(head.headers, name))
        .filter(|id| (1..=255).contains(&id.len()));
    let idempotency = delivery_id.map(|id| {
        let scope = IdempotencyScope {
            caller: user.clone(),
            method: "POST".into(),
            path: trigger.clone(),
            key: id.into(),
        };
        Idempotency { scope, body_hash: 0 }
    });

    let options = ProposeOptions { idempotency, author: None, ..ProposeOptions::client() };
    let committed = triggers::fire(api, (trigger, Cause::Webhook), &scope, user, options).await?;
    let CommandOutput::RequestCreated { id, .. } = committed.reply? else {
        unreachable!("the reply to a creation has its id")
    };
    Ok(DeliveryOutcome::Started(id))
}

/// Applies the trigger's `paths` and `if` to a call. Returns the scope for its expressions, or why the call is ignored.
fn evaluate_trigger(
    spec: &TriggerSpec,
    body: &[u8],
    event: &str,
) -> Result<Result<Scope, String>, InputError> {
    let body = json(body)?;
    if !spec.may_change_paths(&body) {
        return Ok(Err("the push changes no file in 'paths'".to_owned()));
    }
    let scope = spec.scope_of_call(body, event);
    let Some(condition) = &spec.condition else { return Ok(Ok(scope)) };
    match condition.holds(&scope) {
        Ok(true) => Ok(Ok(scope)),
        Ok(false) => Ok(Err(format!("'if' is false: {}", condition.source()))),
        // The condition names a field that this kind of event lacks. Ignore the call instead of failing it, because
        // senders disable a webhook that keeps failing.
        Err(ExpressionError::Missing(reason)) => Ok(Err(reason)),
        Err(ExpressionError::Invalid(reason)) => {
            Err(InputError::Body { reason: format!("trigger {}: {reason}", spec.name) })
        }
    }
}

/// Logs a call that has started no request, and records it on the trigger. A failure to record is ignored, because the
/// response does not depend on it.
async fn record_delivery(api: &Context, trigger: &Arc<str>, status: StatusCode, reason: &str) {
    let cluster = &api.parts.cluster;
    let status = status.as_u16();
    tracing::info!(trigger = &**trigger, status, reason, "a webhook started no request");
    if cluster.view().state().allows(versions::V5) {
        let reason = reason[..reason.floor_char_boundary(1024)].into();
        let command =
            Command::Trigger(TriggerCommand::NoteDelivery { trigger: trigger.clone(), status, reason });
        let _ = cluster.propose(command, ProposeOptions { author: None, ..ProposeOptions::client() }).await;
    }
}

/// Records a webhook call that failed authentication. Does nothing if such a call was recorded within
/// [`AUTH_FAILURE_PERIOD`], or if another one is being recorded.
async fn record_auth_failure(api: &Context, name: &Arc<str>, trigger: &Trigger, reason: &str) {
    let last = trigger.deliveries.iter().find(|delivery| delivery.is_unproved());
    let is_due = last.is_none_or(|last| api.parts.clock.wall().since(last.at) >= AUTH_FAILURE_PERIOD);
    if is_due && let Ok(_guard) = api.unauthenticated_hook_lock.try_lock() {
        record_delivery(api, name, StatusCode::UNAUTHORIZED, reason).await;
    }
}

/// Looks for a signature of the body, or the secret itself. One valid proof suffices, because Gitea sends empty
/// signatures beside a token. All comparisons take constant time. The caller appends the name of the secret
/// to the error.
fn check_proof(headers: &HeaderMap, body: &[u8], secret: &[u8]) -> Result<(), &'static str> {
    let signatures =
        SIGNATURE_HEADERS.iter().filter_map(|(name, prefix)| header(headers, name)?.strip_prefix(prefix));
    let signatures: Vec<Vec<u8>> = signatures
        .filter_map(|digits| HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok())
        .filter(|tag| !tag.is_empty())
        .collect();
    let bearer = header(headers, "authorization").and_then(|value| value.split_once(' '));
    let bearer = bearer.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token);
    let tokens: Vec<&str> = header(headers, "x-gitlab-token").into_iter().chain(bearer).collect();

    // Gitea signs the JSON in a form, and GitHub the whole form.
    let payload = str::from_utf8(body).ok().and_then(payload);
    let signable_bodies = [Some(body), payload.as_deref().map(str::as_bytes)];
    let proves = |secret: &[u8]| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        // Comparing the HMACs of the token and the secret takes constant time.
        let is_secret =
            |token: &&str| hmac::verify(&key, token.as_bytes(), hmac::sign(&key, secret).as_ref()).is_ok();
        let is_signed = |bytes: &&[u8]| signatures.iter().any(|tag| hmac::verify(&key, bytes, tag).is_ok());
        signable_bodies.iter().flatten().any(is_signed) || tokens.iter().any(is_secret)
    };

    // A secret that was read from a file ends with a newline, which the settings form of a sender drops. Accept both.
    let trimmed = secret.strip_suffix(b"\n").map(|trimmed| trimmed.strip_suffix(b"\r").unwrap_or(trimmed));
    if proves(secret) || trimmed.is_some_and(|trimmed| !trimmed.is_empty() && proves(trimmed)) {
        return Ok(());
    }
    Err(match (signatures.is_empty(), tokens.is_empty()) {
        (true, true) => "the call has no signature or token; give the sender the value of",
        (false, _) => "the signature does not match",
        (true, false) => "the token does not match",
    })
}

/// The body as JSON. GitHub can also send it as the field `payload` of a form.
fn json(body: &[u8]) -> Result<JsonText, InputError> {
    let refused = |reason: &dyn std::fmt::Display| InputError::Body {
        reason: format!("the body of a webhook must be JSON: {reason}"),
    };
    let text = str::from_utf8(body).map_err(|error| refused(&error))?.trim_start_matches('\u{feff}').trim();
    let form = payload(text);
    let text = form.as_deref().unwrap_or(if text.is_empty() { "{}" } else { text });
    JsonText::try_from(Arc::from(text)).map_err(|invalid| refused(&invalid))
}

fn payload(form: &str) -> Option<Cow<'_, str>> {
    if form.starts_with("payload=") { query::first(form, "payload") } else { None }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    /// The HMAC-SHA256 of the test case 2 in RFC 4231.
    const TAG: &str = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";

    fn check(secret: &str, headers: &[(&'static str, &str)]) -> Result<(), &'static str> {
        let header = |&(name, value): &(_, &str)| (HeaderName::from_static(name), value.parse().unwrap());
        let headers: HeaderMap = headers.iter().map(header).collect();
        check_proof(&headers, b"what do ya want for nothing?", secret.as_bytes())
    }

    #[test]
    fn the_proof_of_each_sender_counts() {
        let signature = format!("sha256={TAG}");
        let senders: [&[(&str, &str)]; 5] = [
            &[("x-hub-signature-256", &signature), ("x-hub-signature", "sha1=00")],
            &[("x-hub-signature", &signature)],
            &[("x-gitea-signature", TAG)],
            &[("x-gitlab-token", "Jefe")],
            &[
                ("x-hub-signature-256", "sha256="),
                ("x-gitea-signature", ""),
                ("authorization", "bearer Jefe"),
            ],
        ];
        for headers in senders {
            for secret in ["Jefe", "Jefe\n", "Jefe\r\n"] {
                assert_eq!(check(secret, headers), Ok(()), "{secret:?} {headers:?}");
            }
            assert!(check("Jeff", headers).unwrap_err().contains("does not match"), "{headers:?}");
        }
    }

    #[test]
    fn a_signature_may_cover_only_the_payload_of_a_form() {
        let headers =
            HeaderMap::from_iter([(HeaderName::from_static("x-gitea-signature"), TAG.parse().unwrap())]);
        assert_eq!(check_proof(&headers, b"payload=what+do+ya+want+for+nothing%3F", b"Jefe"), Ok(()));
        assert!(check_proof(&headers, b"payload=what+do+ya+want", b"Jefe").is_err());
    }

    #[test]
    fn an_empty_or_shortened_proof_does_not_count() {
        assert!(check("Jefe", &[("x-hub-signature-256", "sha256=")]).unwrap_err().contains("no signature"));
        assert!(check("Jefe", &[("x-gitea-signature", &TAG[..2])]).is_err());
        assert!(check("\n", &[("x-gitlab-token", "")]).is_err());
    }
}
