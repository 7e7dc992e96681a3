//! `/cluster/v1/auth/tokens`. Only the response to a creation has the secret.

use std::sync::Arc;

use capstan_model::{
    auth::{
        AuthCommand, AuthPolicy, CreateToken,
        projects::{check_scopes, misspelt_project},
        token::TokenId,
    },
    machine::{command::Command, rejection::Rejection, reply::CommandOutput},
};
use capstan_raft_store::handle::{CommittedReply, Consistency};
use capstan_types::cluster::{TokenCreate, TokenCreated};
use http::StatusCode;

use crate::{
    context::{
        Context,
        auth::{self, secret::GeneratedToken},
        read,
    },
    http::{
        error::{ApiError, InputError},
        json_body, query,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
        times::utc,
    },
    ops::auth::page,
};

/// The largest page, and the default.
const PAGE_MAX: usize = 1_000;

/// Creates an API token, and responds with its secret. The cluster stores only the hash, so the secret can be shown
/// only once.
pub(crate) async fn create(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let TokenCreate { name, roles, expires_in_seconds } = json_body::read(body)?;
    let is_forced = query::bare_flag(head.query, "force")?;
    let has_project_role = roles.iter().any(|role| role.contains('@'));
    if has_project_role && !is_forced {
        let view = api.parts.cluster.read(Consistency::Linearizable).await?;
        check_spelling(view.state().auth.policy(), &roles)?;
    }

    let generated = GeneratedToken::generate(&*api.parts.entropy);
    let create = CreateToken {
        id: generated.id,
        caller: name.into(),
        roles: roles.into_iter().map(Arc::from).collect(),
        hash: generated.hash(),
        created_by: head.caller().name,
        lifetime_secs: expires_in_seconds,
    };
    let command = Command::Auth(AuthCommand::CreateToken(Box::new(create)));
    let options = auth::options(head, body)?;
    let CommittedReply { reply, index } = api.parts.cluster.propose(command, options).await?;
    let CommandOutput::TokenCreated { id } = reply? else { unreachable!("a creation is answered as one") };
    // A repeat with the same idempotency key gets the id of the first call.
    if id != generated.id {
        return Err(InputError::SecretShown { id }.into());
    }
    let view = api.parts.cluster.read(Consistency::AtLeast(index)).await?;
    let expires_at = view.state().auth.token(id).and_then(|token| token.expires_at).map(utc);
    let token = generated.text();
    let created = TokenCreated { id: id.to_string(), token, secret: generated.secret, expires_at };
    Ok(at_index(response::json(StatusCode::CREATED, &created), index))
}

/// Refuses a role whose project looks like a misspelling of an existing one.
fn check_spelling(policy: &AuthPolicy, roles: &[String]) -> Result<(), Rejection> {
    let Some((role, project)) = roles.iter().find_map(|role| Some((role, misspelt_project(policy, role)?)))
    else {
        return Ok(());
    };
    let reason = format!(
        "the project of {role} does not exist, so the role would apply in the whole cluster; did you mean {project}? If \
         not, add --force"
    );
    // For a built-in role even `--force` does not help, so its own error takes precedence.
    check_scopes(policy, &[role.as_str().into()])?;
    Err(Rejection::InvalidAuth { what: "the token".to_owned(), reason })
}

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let limit = query::limit(head.query, PAGE_MAX)?;
    let after = query::first(head.query, "after").map(|id| id.parse::<TokenId>()).transpose();
    let after = after.map_err(InputError::Name)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let list = page(&view.state().auth, after, limit);
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}

pub(crate) async fn revoke(api: &Context, head: &RequestHead<'_>, id: &str) -> Result<Response, ApiError> {
    let id = decode_segment(id)?.parse().map_err(InputError::Name)?;
    let command = Command::Auth(AuthCommand::RevokeToken { id });
    let index = api.commit(command, auth::options(head, b"")?).await?;
    Ok(at_index(response::empty(StatusCode::NO_CONTENT), index))
}
