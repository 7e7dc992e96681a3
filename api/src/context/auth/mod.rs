//! Authentication and authorisation of calls.
//!
//! A node identifies the caller ([`identify`]) and checks the route's [`permission`] before it reads the
//! body. Commands carry the identity ([`options`]), so that apply can check it again.

pub(crate) mod commands;
mod credentials;
pub(crate) mod denials;
pub(crate) mod permission;
pub(crate) mod rates;
pub(crate) mod requests;
pub(crate) mod scoped;
pub(crate) mod secret;
pub(crate) mod visible;

use capstan_model::{
    auth::{
        Acl, Author, Credential, NotAuthenticated, Operation,
        projects::{ObjectKind, authorise_on},
    },
    machine::{command::Idempotency, state::State},
};
use capstan_raft_store::handle::ProposeOptions;

use self::credentials::Credentials;
use crate::{
    context::access::Access,
    http::{
        error::InputError,
        headers,
        request::{ApiFamily, Identity, ReleaseAttempt, RequestHead},
    },
};

/// For the check of a command that changes no request. Only requests have an ACL.
pub(crate) const NO_ACL: Option<&Acl> = None;

/// Identifies the caller. An HTTP request without credentials is anonymous, unless the cluster requires auth.
///
/// # Errors
/// [`InputError::NotAuthenticated`] and [`InputError::Credentials`].
pub(crate) fn identify(
    state: &State,
    access: &Access,
    api_family: ApiFamily,
    head: &RequestHead<'_>,
) -> Result<Identity, InputError> {
    // Only Diego's password comes with a name. For other credentials, the state knows the caller.
    let identity_of = |credential| identity_for(state, head, "", credential);
    if let Some(ReleaseAttempt(attempt)) = head.release {
        return identity_of(Credential::Release(attempt));
    }
    let is_receptor = api_family == ApiFamily::Receptor;
    if is_receptor && let Some(name) = access.configured_caller(head) {
        return identity_for(state, head, name, Credential::Receptor);
    }
    // The whole internet can call through the ingress, so that needs a token even if the cluster requires none.
    let is_public = head.headers.contains_key(headers::VIA_INGRESS);
    match credentials::read(head.headers, is_receptor) {
        Ok(Credentials::Nothing) if is_public => Err(NotAuthenticated::Nothing.into()),
        Ok(Credentials::Nothing) => identity_of(Credential::None),
        Ok(Credentials::Token { id, hash }) => match state.auth.token(id) {
            Some(token) if token.hash.is(&hash) => identity_of(Credential::Token(id)),
            _ => Err(NotAuthenticated::NoSuchToken.into()),
        },
        // Without auth Diego ignores credentials that are not its own.
        Ok(Credentials::Unknown) | Err(_) if is_receptor && !is_public && !state.auth.policy().required => {
            identity_of(Credential::None)
        }
        Ok(Credentials::Unknown) => Err(NotAuthenticated::NoSuchToken.into()),
        Err(error) => Err(error),
    }
}

/// Builds the identity for a verified credential. If the call is narrowed to a project, that must exist, and
/// the caller must be allowed to read its requests.
fn identity_for(
    state: &State,
    head: &RequestHead<'_>,
    name: &str,
    credential: Credential,
) -> Result<Identity, InputError> {
    let project = headers::project(head.headers)?;
    let author = Author { name: name.into(), credential, acl: None, project: project.map(Into::into) };
    let caller = state.caller(&author)?;
    if let Some(project) = project {
        let policy = state.auth.policy();
        if policy.projects.get(project).is_none() {
            return Err(InputError::UnknownProject { name: project.to_owned() });
        }
        let specs = ObjectKind::SpecFile.named(format!("{project}/"));
        authorise_on(policy, &caller, Operation::ReadRequests, None, &specs)?;
    }
    Ok(Identity { caller, credential, project: author.project })
}

/// The options of a client's command: its author and its idempotency key.
///
/// # Errors
/// [`InputError::Header`] for a malformed key.
pub(crate) fn options(head: &RequestHead<'_>, body: &[u8]) -> Result<ProposeOptions, InputError> {
    Ok(options_for(head, headers::idempotency(head, body)?, None))
}

/// As [`options`], for a command without an idempotency key.
pub(crate) fn options_without_key(head: &RequestHead<'_>) -> ProposeOptions {
    options_for(head, None, None)
}

/// As [`options`], for a command that changes a request with this ACL.
pub(crate) fn options_for(
    head: &RequestHead<'_>,
    idempotency: Option<Idempotency>,
    mut acl: Option<Acl>,
) -> ProposeOptions {
    capstan_model::mutant!("acl-not-carried", acl = None);
    let author = head.author(acl);
    let frees_space = head.method == http::Method::DELETE;
    ProposeOptions { author: Some(author), idempotency, frees_space, ..ProposeOptions::client() }
}
