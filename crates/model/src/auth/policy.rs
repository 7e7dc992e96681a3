//! The policy: the rules that the cluster sets for its callers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Caller, issuers::Issuer, operation::are_only_monitoring_roles, projects::Projects};
use crate::machine::{
    encoding::added,
    rejection::{Rejection, check_size},
};

/// The most admin roles, and the most roles of one token.
pub const ROLES_MAX: usize = 32;
/// The longest role and the longest name of a caller, as in Spin Cycle.
pub const NAME_BYTES_MAX: usize = 100;

/// The cluster's policy for authentication and authorisation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthPolicy {
    /// Whether every call must be authenticated. Otherwise every caller may do everything that no spec's ACL
    /// forbids.
    pub required: bool,
    /// Whether only the admin roles may use requests without an ACL in their spec.
    pub strict: bool,
    /// The roles that may do everything, sorted; at least one.
    pub admin_roles: Vec<Arc<str>>,
    /// Whether callers with only the roles `metrics` and `endpoints` lack what every other caller with a
    /// token may do: read requests, and start and stop those without an ACL.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub confine_monitoring: bool,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub projects: Projects,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub issuers: Vec<Issuer>,
}

impl Default for AuthPolicy {
    fn default() -> Self {
        Self {
            required: false,
            strict: false,
            admin_roles: vec!["admin".into()],
            confine_monitoring: false,
            projects: Projects::default(),
            issuers: Vec::new(),
        }
    }
}

impl AuthPolicy {
    pub fn is_admin(&self, caller: &Caller) -> bool {
        self.any_is_admin(&caller.roles)
    }

    pub fn has_scoped_role(&self, caller: &Caller) -> bool {
        caller.roles.iter().any(|role| self.projects.split(role).is_some())
    }

    /// Whether the caller has only scoped roles, and so may do nothing outside their projects.
    pub fn is_scoped(&self, caller: &Caller) -> bool {
        caller.roles.iter().all(|role| self.projects.split(role).is_some())
            && !caller.roles.is_empty()
            && !self.is_admin(caller)
    }

    /// Whether [`Self::confine_monitoring`] applies to the caller. Without required tokens it would be
    /// pointless.
    pub(super) fn confines(&self, caller: &Caller) -> bool {
        self.confine_monitoring && self.required && are_only_monitoring_roles(&caller.roles)
    }

    pub(super) fn any_is_admin(&self, roles: &[Arc<str>]) -> bool {
        roles.iter().any(|role| self.admin_roles.contains(role))
    }
}

/// The parts of the policy to change. The rest stays, so that two concurrent changes of different parts both
/// take effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChange {
    /// See [`AuthPolicy::required`].
    pub required: Option<bool>,
    /// See [`AuthPolicy::strict`].
    pub strict: Option<bool>,
    /// In any order.
    pub admin_roles: Option<Vec<Arc<str>>>,
    /// See [`AuthPolicy::confine_monitoring`].
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub confine_monitoring: Option<bool>,
}

impl PolicyChange {
    /// The policy after the change. Fails if the admin roles are missing, too many, or invalid.
    pub(super) fn apply_to(&self, policy: &AuthPolicy) -> Result<AuthPolicy, Rejection> {
        let mut changed = policy.clone();
        mutant!("policy-change-takes-all", changed.strict = false);
        changed.required = self.required.unwrap_or(changed.required);
        changed.strict = self.strict.unwrap_or(changed.strict);
        changed.confine_monitoring = self.confine_monitoring.unwrap_or(changed.confine_monitoring);
        if let Some(roles) = &self.admin_roles {
            changed.admin_roles = checked_roles("admin roles", roles)?;
        }
        Ok(changed)
    }
}

/// The roles, sorted and without duplicates. Fails if there are none, more than [`ROLES_MAX`], or one that
/// [`check_role`] refuses.
pub(super) fn checked_roles(what: &str, roles: &[Arc<str>]) -> Result<Vec<Arc<str>>, Rejection> {
    if roles.is_empty() {
        return Err(invalid(what, "there must be one at least"));
    }
    if roles.len() > ROLES_MAX {
        return Err(invalid(what, &format!("there may be at most {ROLES_MAX}")));
    }
    roles.iter().try_for_each(|role| check_role("a role", role))?;
    let mut sorted = roles.to_vec();
    sorted.sort();
    sorted.dedup();
    Ok(sorted)
}

/// Checks a role or a caller's name, which `what` names in the error: 1 to [`NAME_BYTES_MAX`] bytes, all
/// visible.
pub(super) fn check_role(what: &str, text: &str) -> Result<(), Rejection> {
    check_size(what, text, NAME_BYTES_MAX)?;
    if text.is_empty() || text.trim() != text || text.chars().any(char::is_control) {
        return Err(invalid(
            what,
            "it must not be empty, begin or end with whitespace, or have control characters",
        ));
    }
    Ok(())
}

pub(crate) fn invalid(what: &str, reason: &str) -> Rejection {
    Rejection::InvalidAuth { what: what.to_owned(), reason: reason.to_owned() }
}
