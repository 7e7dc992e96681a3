//! The one rule that decides whether a caller has a permission. The order of its steps and the words of its
//! refusals are those of Spin Cycle.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Acl, AuthPolicy, Caller, Operation, projects::OutOfScope, roles_that_grant, token::node_of_caller_name,
};

/// A caller lacks a permission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{} may not do this ({operation}): {because}", quote(caller))]
pub struct Denial {
    /// Empty for a caller without a name.
    pub caller: Arc<str>,
    pub operation: Operation,
    pub because: DeniedBecause,
}

/// The reason why a caller lacks a permission. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum DeniedBecause {
    /// The cluster requires authentication, and the call has none.
    #[error("authentication required")]
    Anonymous,
    /// The called node has no spec for the type of the request.
    #[error("no spec defines the request's type, so it takes an admin role")]
    NoSpec,
    /// The spec has no ACL, and the policy is strict.
    #[error("its spec has no ACL and auth is strict, so it takes an admin role")]
    Strict,
    /// No entry of the ACL names a role of the caller.
    #[error("no caller role matches an entry of the ACL of the request's spec")]
    NoRoleMatches,
    /// Entries name roles of the caller, and none of them grants the operation.
    #[error("no matching caller role granted it in the ACL of the request's spec")]
    NotGranted,
    /// None of the caller's roles grants the operation.
    #[error("it takes an admin role{}", other_roles(*.0))]
    NoRole(Operation),
    /// Only the cluster itself does this.
    #[error("only the cluster itself may do it")]
    Internal,
    /// See [`AuthPolicy::confine_monitoring`].
    #[error("a token with only the roles metrics and endpoints has no access to requests")]
    Confined,
    /// The caller has only scoped roles, and they grant the operation nowhere, or not for the whole cluster.
    #[error("its roles are scoped to projects, but this takes an unscoped one: an admin role{}", other_roles(*.0))]
    Scoped(Operation),
    #[error("{0}")]
    OutOfScope(Box<OutOfScope>),
}

fn quote(caller: &str) -> String {
    match node_of_caller_name(caller) {
        Some(_) => "a job".to_owned(),
        None if caller.is_empty() => "a caller without a token".to_owned(),
        None => format!("caller {caller:?}"),
    }
}

/// Returns the end of a denial message, which lists the roles beside the admin roles that grant `operation`.
fn other_roles(operation: Operation) -> String {
    match roles_that_grant(operation) {
        [] => String::new(),
        roles => format!(" or one of {}", roles.join(", ")),
    }
}

/// Refuses an operation that no unscoped role of the caller permits. `acl` is the ACL in the request's spec, as in
/// [`super::Author::acl`]; it matters only for [`Operation::Start`] and [`Operation::Stop`].
pub fn authorise(
    policy: &AuthPolicy,
    caller: &Caller,
    operation: Operation,
    acl: Option<&Acl>,
) -> Result<(), Denial> {
    decide(policy, caller, operation, acl).map_err(|because| Denial {
        caller: Arc::clone(&caller.name),
        operation,
        because,
    })
}

/// The roles that permit an operation, with the admin roles last.
pub fn sufficient_roles(policy: &AuthPolicy, operation: Operation, acl: Option<&Acl>) -> Vec<String> {
    let entries = acl.into_iter().flat_map(|Acl(entries)| entries);
    let acl_roles = entries
        .filter(|entry| operation.as_acl_operation().is_some_and(|wanted| entry.grants(wanted)))
        .map(|entry| &*entry.role);
    let built_in_roles = roles_that_grant(operation).iter().copied();
    let admin_roles = policy.admin_roles.iter().map(|role| &**role);
    acl_roles.chain(built_in_roles).chain(admin_roles).map(str::to_owned).collect()
}

/// Decides whether the caller's unscoped roles permit an operation. Admins may do everything. The ACL of the spec
/// decides on starting and stopping a request, and the built-in roles decide on all other operations.
fn decide(
    policy: &AuthPolicy,
    caller: &Caller,
    operation: Operation,
    acl: Option<&Acl>,
) -> Result<(), DeniedBecause> {
    if policy.is_admin(caller) {
        return Ok(());
    }
    if policy.required && caller.is_anonymous() {
        return Err(DeniedBecause::Anonymous);
    }
    if policy.is_scoped(caller) {
        return Err(DeniedBecause::Scoped(operation));
    }
    if policy.has_scoped_role(caller) {
        // Decide again with only the unscoped roles.
        let roles =
            caller.roles.iter().filter(|role| policy.projects.split(role).is_none()).cloned().collect();
        return decide(policy, &Caller { name: Arc::clone(&caller.name), roles }, operation, acl);
    }

    match operation.as_acl_operation() {
        Some(wanted) => match acl {
            // Without a spec there is no ACL. That is a reason to refuse only if the cluster requires
            // authentication.
            None if policy.required => Err(DeniedBecause::NoSpec),
            None => Ok(()),
            Some(Acl(entries)) if entries.is_empty() && policy.strict => Err(DeniedBecause::Strict),
            Some(Acl(entries)) if entries.is_empty() && policy.confines(caller) => {
                Err(DeniedBecause::Confined)
            }
            Some(Acl(entries)) if entries.is_empty() => Ok(()),
            Some(Acl(entries)) => {
                let mut matching = entries.iter().filter(|entry| caller.has(&entry.role)).peekable();
                if matching.peek().is_none() {
                    return Err(DeniedBecause::NoRoleMatches);
                }
                let is_granted = matching.any(|entry| entry.grants(wanted));
                if is_granted { Ok(()) } else { Err(DeniedBecause::NotGranted) }
            }
        },
        None if operation == Operation::ReadRequests && policy.confines(caller) => {
            Err(DeniedBecause::Confined)
        }
        None if !policy.required || operation == Operation::ReadRequests => Ok(()),
        None if roles_that_grant(operation).iter().any(|role| caller.has(role)) => Ok(()),
        None => Err(DeniedBecause::NoRole(operation)),
    }
}

#[cfg(test)]
mod tests;
