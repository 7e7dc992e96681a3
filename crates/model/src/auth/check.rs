//! Invariants of tokens, policy and audit.

use super::{Auth, audit, policy::ROLES_MAX, token::TOKENS_MAX};
use crate::machine::invariant::{Violation, violation};

/// Returns the first invariant that does not hold.
pub(crate) fn check(auth: &Auth) -> Result<(), Violation> {
    check_all(auth).map_err(|found| violation("tokens and policy keep their bounds", found))
}

/// Checks the tokens, their sessions, the policy and the range of the audit log. Describes the first violation.
fn check_all(auth: &Auth) -> Result<(), String> {
    if auth.tokens_len() > TOKENS_MAX {
        return Err(format!("{} tokens", auth.tokens_len()));
    }
    for token in auth.tokens() {
        if let Some(name) = &token.issuer
            && auth.policy().issuers.iter().all(|issuer| issuer.name != *name)
        {
            return Err(format!("token {} has outlived its issuer", token.id));
        }
        let are_roles_sorted = token.roles.is_sorted_by(|a, b| a < b);
        let is_role_count_valid = (1..=ROLES_MAX).contains(&token.roles.len());
        if !are_roles_sorted || !is_role_count_valid || token.caller.is_empty() {
            return Err(format!("token {}: of {:?}, with roles {:?}", token.id, token.caller, token.roles));
        }
    }

    for (id, origin) in auth.origins() {
        let child = auth.token(id);
        let parent = auth.token(origin.parent);
        let (Some(child), Some(parent)) = (child, parent) else {
            return Err(format!("token {id} or its parent {} is missing", origin.parent));
        };
        let expires_before_parent =
            child.expires_at.is_some_and(|end| parent.expires_at.is_none_or(|parent_end| end < parent_end));
        let has_grandparent = auth.origin(parent.id).is_some();
        if !expires_before_parent || child.roles != parent.roles || has_grandparent {
            return Err(format!("token {id} does not fit its parent {}", parent.id));
        }
    }

    if !auth.is_expiry_index_consistent() {
        return Err("the index of ends is not that of the tokens".to_owned());
    }
    if auth.policy().admin_roles.is_empty() {
        return Err("no admin role".to_owned());
    }
    if auth.policy().required && !auth.has_permanent_admin_token(auth.policy(), None) {
        return Err("authentication is required, and no lasting token has an admin role".to_owned());
    }
    let record_count = auth.trail().next().checked_sub(auth.trail().first());
    match record_count {
        Some(record_count) if record_count <= audit::RECORDS_MAX => Ok(()),
        _ => Err(format!("records {:?}", auth.trail())),
    }
}
