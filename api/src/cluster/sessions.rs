//! `/cluster/v1/auth/sessions`: tokens for browsers. The caller of a token gets a one-time code, which a
//! browser exchanges for a session.

use capstan_model::{
    auth::{
        AuthCommand,
        sign_in::{CreateCode, OpenSession, SessionOrigin},
        token::TokenId,
    },
    machine::{command::Command, rejection::Rejection, state::State},
};
use capstan_raft_store::handle::{Consistency, ProposeOptions};
use capstan_types::{
    cluster::{SessionCode, SessionCreate, SessionCreated},
    spin_cycle::UtcTime,
};
use http::StatusCode;

use crate::{
    context::{
        Context,
        auth::secret::{self, GeneratedToken},
    },
    http::{
        error::{ApiError, InputError},
        json_body,
        request::RequestHead,
        response::{self, Response, at_index},
        times::utc,
    },
};

/// Creates a code for the caller's token.
///
/// # Errors
/// [`InputError::NoSessionNeeded`] if the cluster requires no tokens.
pub(crate) async fn create_code(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let is_required = api.parts.cluster.view().state().auth.policy().required;
    if !is_required {
        return Err(InputError::NoSessionNeeded.into());
    }
    let by = head.token().ok_or(InputError::NoSessionNeeded)?;
    let generated = GeneratedToken::generate(&*api.parts.entropy);
    let create = CreateCode { id: generated.id, by, hash: generated.hash() };
    let (expires_at, index) =
        create_token(api, AuthCommand::CreateCode(Box::new(create)), generated.id).await?;
    let code = SessionCode { code: generated.text(), expires_at };
    Ok(at_index(response::json(StatusCode::CREATED, &code), index))
}

/// Exchanges a code for a session.
///
/// # Errors
/// [`InputError::NoSuchCode`].
pub(crate) async fn open(api: &Context, body: &[u8]) -> Result<Response, ApiError> {
    let SessionCreate { code } = json_body::read(body)?;
    let cluster = &api.parts.cluster;
    let known_here = verify_code(cluster.view().state(), &code);
    let code = match known_here {
        Some(code) => code,
        // This node may not have applied the code yet.
        None => verify_code(cluster.read(Consistency::Linearizable).await?.state(), &code)
            .ok_or(InputError::NoSuchCode)?,
    };
    let generated = GeneratedToken::generate(&*api.parts.entropy);
    let open = OpenSession { code, id: generated.id, hash: generated.hash() };
    let opened = create_token(api, AuthCommand::OpenSession(Box::new(open)), generated.id).await;
    let (expires_at, index) = opened.map_err(|error| match error {
        // Another call has used the code, or it has expired.
        ApiError::Refused(Rejection::NotAuthenticated(_)) => InputError::NoSuchCode.into(),
        other => other,
    })?;
    let session = SessionCreated { token: generated.text(), expires_at };
    Ok(at_index(response::json(StatusCode::CREATED, &session), index))
}

/// Ends the session that makes this call. A token from an issuer counts as one.
///
/// # Errors
/// [`InputError::NoSession`] for an HTTP request without one.
pub(crate) async fn end(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = api.parts.cluster.view();
    let session = head.token().filter(|id| {
        let auth = &view.state().auth;
        auth.origin(*id).is_some() || auth.token(*id).is_some_and(|token| token.issuer.is_some())
    });
    let id = session.ok_or(InputError::NoSession)?;
    drop(view);
    let index = commit(api, AuthCommand::RevokeToken { id }).await?;
    Ok(at_index(response::empty(StatusCode::NO_CONTENT), index))
}

/// The id of a code, if its secret is right.
fn verify_code(state: &State, code: &str) -> Option<TokenId> {
    let (id, secret) = code.split_once('.')?;
    let token = state.auth.token(id.parse().ok()?)?;
    let is_code = state.auth.origin(token.id).is_some_and(SessionOrigin::is_code);
    (is_code && token.hash.is(&secret::hash(secret))).then_some(token.id)
}

/// Commits a command that creates the token `id`. Returns the token's expiry time and the log index.
pub(super) async fn create_token(
    api: &Context,
    command: AuthCommand,
    id: TokenId,
) -> Result<(UtcTime, u64), ApiError> {
    let index = commit(api, command).await?;
    let view = api.parts.cluster.read(Consistency::AtLeast(index)).await?;
    let expires_at = view.state().auth.token(id).and_then(|token| token.expires_at);
    // If the token is already used or revoked, report that it expires now.
    Ok((utc(expires_at.unwrap_or(view.state().log_time())), index))
}

/// Proposes a command for the cluster itself, because it needs no role. The node has checked the caller.
async fn commit(api: &Context, command: AuthCommand) -> Result<u64, ApiError> {
    api.commit(Command::Auth(command), ProposeOptions::client()).await
}
