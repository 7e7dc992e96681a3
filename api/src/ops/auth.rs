//! Shows the auth policy and the tokens.

use std::sync::Arc;

use capstan_model::auth::{
    Auth, AuthPolicy, Caller,
    sign_in::SessionOrigin,
    token::{Token, TokenId},
};
use capstan_types::cluster::{AuthStatus, CallerStatus, TokenEntry, TokenList};

use crate::http::times::utc;

/// Describes the cluster's auth policy and the caller. `token` is the id of the token that the caller sent.
pub(crate) fn to_wire(policy: &AuthPolicy, caller: &Caller, token: Option<String>) -> AuthStatus {
    let texts = |texts: &[Arc<str>]| texts.iter().map(ToString::to_string).collect();
    AuthStatus {
        required: policy.required,
        strict: policy.strict,
        admin_roles: texts(&policy.admin_roles),
        confine_monitoring: policy.confine_monitoring,
        caller: CallerStatus { name: caller.name.to_string(), roles: texts(&caller.roles), token },
    }
}

/// At most `limit` tokens and sessions after an id.
pub(crate) fn page(auth: &Auth, after: Option<TokenId>, limit: usize) -> TokenList {
    // The list omits codes, which expire after a minute.
    let is_code = |token: &&Token| auth.origin(token.id).is_some_and(SessionOrigin::is_code);
    let mut rest = auth.tokens_after(after).filter(|token| !is_code(token)).peekable();
    let tokens: Vec<_> = rest.by_ref().take(limit).map(|token| entry(auth, token)).collect();
    let has_more = rest.peek().is_some();
    let next = if has_more { tokens.last().map(|token: &TokenEntry| token.id.clone()) } else { None };
    TokenList { tokens, next }
}

fn entry(auth: &Auth, token: &Token) -> TokenEntry {
    TokenEntry {
        id: token.id.to_string(),
        name: token.caller.to_string(),
        roles: token.roles.iter().map(ToString::to_string).collect(),
        created_at: utc(token.created_at),
        created_by: token.created_by.to_string(),
        expires_at: token.expires_at.map(utc),
        session_of: auth.origin(token.id).map(|origin| origin.parent.to_string()),
    }
}
