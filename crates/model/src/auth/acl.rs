//! The ACL of a request spec: the roles that may start and stop the request. Commands in the log contain it,
//! so a released version must never change.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    AuthPolicy, Operation,
    operation::{OPERATOR, roles_that_grant},
};
use crate::requests::spec::{AclRule, Sequence};

/// The ACL of a spec. Without entries the spec has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl(pub Vec<AclEntry>);

/// The permissions of one role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclEntry {
    /// Compared exactly.
    pub role: Arc<str>,
    /// Allows everything.
    pub admin: bool,
    pub start: bool,
    pub stop: bool,
}

/// An operation on a request that the ACL of its spec can permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AclOperation {
    Start,
    Stop,
}

impl Acl {
    /// Returns the ACL of a request type. A spec in the steps format (with a `frame`) that declares no ACL is limited
    /// to operators, if authentication is required and the policy is not strict.
    pub fn of_request(spec: &Sequence, policy: &AuthPolicy) -> Self {
        let is_for_operators =
            spec.frame.is_some() && spec.acl.is_empty() && policy.required && !policy.strict;
        if is_for_operators { Self::of_roles(&[OPERATOR]) } else { Self::of(&spec.acl) }
    }

    /// The ACL of a request that came with its file. It can run any program, and so can an LRP.
    pub fn of_ad_hoc(policy: &AuthPolicy) -> Option<Self> {
        policy.required.then(|| Self::of_roles(roles_that_grant(Operation::WriteLrps)))
    }

    fn of_roles(roles: &[&str]) -> Self {
        let entry = |role: &&str| AclEntry { role: (*role).into(), admin: true, start: true, stop: true };
        Self(roles.iter().map(entry).collect())
    }

    /// The ACL that a spec declares.
    pub fn of(rules: &[AclRule]) -> Self {
        let entry = |rule: &AclRule| {
            let grants = |operation: &str| rule.ops.iter().any(|granted| **granted == *operation);
            let start = grants(AclRule::START);
            let stop = grants(AclRule::STOP);
            AclEntry { role: Arc::clone(&rule.role), admin: rule.admin, start, stop }
        };
        Self(rules.iter().map(entry).collect())
    }
}

impl AclEntry {
    pub fn grants(&self, operation: AclOperation) -> bool {
        self.admin
            || match operation {
                AclOperation::Start => self.start,
                AclOperation::Stop => self.stop,
            }
    }
}
