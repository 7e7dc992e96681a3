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

/// `caller` gets the caller's name once the ID token has proved it.
async fn sign_in(api: &Context, sent: TokenExchange, caller: &mut Arc<str>) -> Result<Response, ApiError> {
    let (text, issuers, nonce) = match (sent.id_token, sent.flow, sent.callback) {
        (Some(text), None, None) => (text, current_issuers(api).await?, None),
        (None, Some(flow), Some(callback)) => {
            let issuer = flow::issuer_of(api, &flow.start).await?;
            let text = flow::redeem(api, &issuer, &flow, &callback).await?;
            (text, vec![issuer], Some(flow::derive("nonce", &flow)))
        }
        _ => {
            let reason = "the body needs either id_token, or flow and callback".to_owned();
            return Err(InputError::Body { reason }.into());
        }
    };
    let id_token = IdToken::parse(&text).map_err(rejected)?;
    let with_claims = |reason: String| {
        ApiError::from(InputError::SignInRejected { reason, claims: Some(id_token.describe()) })
    };
    let failed = |error: IdTokenError| with_claims(error.to_string());
    let issuer = id_token.issuer(&issuers).map_err(failed)?;
    let now = api.parts.clock.wall();
    let mut claims = id_token.verify(&api.provider(issuer, false).await?.keys, nonce.as_deref(), now);
    if claims == Err(IdTokenError::Signature) {
        claims = id_token.verify(&api.provider(issuer, true).await?.keys, nonce.as_deref(), now);
    }
    let claims = claims.map_err(failed)?;
    *caller = id_token.caller(issuer).map_err(failed)?;

    let drawn = GeneratedToken::generate(&*api.parts.entropy);
    let exchange = Exchange::new(drawn.id, drawn.hash(), issuer, Arc::clone(caller), &claims);
    // Every customer of a hosted issuer gets this far, and must not cause a write.
    exchange.token(&api.parts.cluster.view().state().auth, now).map_err(with_claims)?;
    let created = create_token(api, AuthCommand::Exchange(Box::new(exchange)), drawn.id).await;
    let (expires_at, index) = created.map_err(|error| match error {
        ApiError::Refused(Rejection::InvalidAuth { reason, .. }) => with_claims(reason),
        other => other,
    })?;
    let (id, token) = (drawn.id.to_string(), drawn.text());
    let created = TokenCreated { id, token, secret: drawn.secret, expires_at: Some(expires_at) };
    Ok(at_index(response::json(StatusCode::CREATED, &created), index))
}

async fn current_issuers(api: &Context) -> Result<Vec<Issuer>, ApiError> {
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    Ok(view.state().auth.policy().issuers.clone())
}

fn rejected(reason: impl ToString) -> ApiError {
    InputError::SignInRejected { reason: reason.to_string(), claims: None }.into()
}
