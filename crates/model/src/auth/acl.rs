//! The ACL of a request spec: the roles that may start and stop the request. Commands in the log contain it,
//! so a released version must never change.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::spec::AclRule;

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AclOperation {
    Start,
    Stop,
}

impl Acl {
    /// The ACL that a spec declares.
    pub fn of(rules: &[AclRule]) -> Self {
        let entry = |rule: &AclRule| {
            let grants = |operation: &str| rule.ops.iter().any(|granted| **granted == *operation);
            let (start, stop) = (grants(AclRule::START), grants(AclRule::STOP));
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
