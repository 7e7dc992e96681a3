//! `/cluster/v1/auth/exchange`: turns the ID token of an issuer into a token of the cluster.

pub(crate) mod flow;
pub(crate) mod issuers;

use std::sync::Arc;

use capstan_model::{
    auth::{
        AuthCommand, Operation, RecordDenial,
        exchange::Exchange,
        id_token::{IdToken, IdTokenError},
        issuers::Issuer,
    },
    machine::rejection::Rejection,
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::{TokenCreated, TokenExchange};
use http::StatusCode;
use serde_json::Value;
use tokio::time::Instant;

use super::sessions::create_token;
use crate::{
    context::{
        Context,
        auth::{denials, secret::GeneratedToken},
    },
    http::{
        error::{ApiError, InputError},
        json_body,
        response::{self, Response, at_index},
    },
};

/// Signs a user in with an issuer's ID token. A rejected sign-in is recorded in the audit log, if the cluster has
/// issuers.
pub(crate) async fn exchange(api: &Context, body: &[u8]) -> Result<Response, ApiError> {
    let sent: TokenExchange = json_body::read(body)?;
    let mut caller = Arc::from("");
    let outcome = sign_in(api, sent, &mut caller).await;
    let has_issuers = !api.parts.cluster.view().state().auth.policy().issuers.is_empty();
    if has_issuers && let Err(ApiError::Input(InputError::SignInRejected { reason, .. })) = &outcome {
        let what = format!("could not sign in: {reason}");
        denials::record(api, RecordDenial { caller, token: None, operation: Operation::SignIn, what }).await;
    }
    outcome
}

/// Verifies an ID token, and responds with a new token of the cluster. Sets `caller` once the ID token has
/// proved the name, for the audit record of a later failure.
async fn sign_in(api: &Context, sent: TokenExchange, caller: &mut Arc<str>) -> Result<Response, ApiError> {
    // The client sends either an ID token of any issuer, or the callback of a browser flow, whose code yields one.
    let mut access_token = None;
    let mut nonce = None;
    let (jwt, issuers) = match (sent.id_token, sent.flow, sent.callback) {
        (Some(jwt), None, None) => (jwt, current_issuers(api).await?),
        (None, Some(flow), Some(callback)) => {
            let issuer = flow::issuer_of(api, &flow.start).await?;
            let (jwt, redeemed_access_token) = flow::redeem(api, &issuer, &flow, &callback).await?;
            access_token = redeemed_access_token;
            nonce = Some(flow::hash_verifier("nonce", &flow));
            (jwt, vec![issuer])
        }
        _ => {
            let reason = "the body needs either id_token, or flow and callback".to_owned();
            return Err(InputError::Body { reason }.into());
        }
    };

    let mut id_token = IdToken::parse(&jwt).map_err(rejected)?;
    let issuer = id_token.issuer(&issuers).map_err(|error| with_claims(&id_token, error))?;
    let now = api.parts.clock.wall();
    let mut claims = id_token.verify(&api.provider(issuer).await?.keys, nonce.as_deref(), now);
    // The issuer may have a new key, so fetch its keys again.
    if claims == Err(IdTokenError::Signature) {
        claims = id_token.verify(&api.refetch_provider(issuer).await?.keys, nonce.as_deref(), now);
    }
    let mut claims = claims.map_err(|error| with_claims(&id_token, error))?;

    // Read the caller's name before UserInfo adds its claims, so that an email address from there cannot rename it.
    let name_in_id_token = id_token.caller(issuer);
    let mut user_info_failure = String::new();
    if let Some(token) = access_token
        && issuer.claims_read().any(|name| !claims.contains_key(name))
    {
        let user_info = flow::user_info(api, issuer, &token).await.map_err(|error| error.to_string());
        let complete = |info: Value| id_token.complete(&info, issuer).map_err(|error| error.to_string());
        // A failure of UserInfo does not end the sign-in, because the claims of the ID token may suffice.
        match user_info.and_then(|info| info.map(complete).transpose()) {
            Ok(completed) => claims = completed.unwrap_or(claims),
            Err(reason) => {
                tracing::warn!(issuer = %issuer.name, reason, "a sign-in lacks the claims of UserInfo");
                user_info_failure = format!(", and UserInfo has failed: {reason}");
            }
        }
    }
    let with_claims = |reason: String| with_claims(&id_token, reason + &user_info_failure);
    *caller = name_in_id_token
        .or_else(|_| id_token.caller(issuer))
        .map_err(|error| with_claims(error.to_string()))?;

    let generated = GeneratedToken::generate(&*api.parts.entropy);
    let exchange = Exchange::new(generated.id, generated.hash(), issuer, Arc::clone(caller), &claims);
    // Check the grants before proposing: every customer of a hosted issuer gets this far, and must not cause a write.
    exchange
        .token(&api.parts.cluster.view().state().auth, now)
        .map_err(|error| with_claims(error.to_string()))?;
    if !api.rates.sign_ins.try_acquire(caller, Instant::now()) {
        return Err(InputError::TooManySignIns.into());
    }
    let created = create_token(api, AuthCommand::Exchange(Box::new(exchange)), generated.id).await;
    let (expires_at, index) = created.map_err(|error| match error {
        ApiError::Refused(Rejection::InvalidAuth { reason, .. }) => with_claims(reason),
        other => other,
    })?;
    let id = generated.id.to_string();
    let token = generated.text();
    let created = TokenCreated { id, token, secret: generated.secret, expires_at: Some(expires_at) };
    Ok(at_index(response::json(StatusCode::CREATED, &created), index))
}

async fn current_issuers(api: &Context) -> Result<Vec<Issuer>, ApiError> {
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    Ok(view.state().auth.policy().issuers.clone())
}

fn rejected(reason: impl ToString) -> ApiError {
    InputError::SignInRejected { reason: reason.to_string(), claims: None }.into()
}

fn with_claims(id_token: &IdToken<'_>, reason: impl ToString) -> ApiError {
    InputError::SignInRejected { reason: reason.to_string(), claims: Some(id_token.describe()) }.into()
}
