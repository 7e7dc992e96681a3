//! Tokens, the policy of authentication, and the audit log.

use serde::{Deserialize, Serialize};

use crate::spin_cycle::UtcTime;

/// The body of `GET /cluster/v1/auth`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AuthStatus {
    /// Whether every API call needs a token.
    pub required: bool,
    /// Whether only admin roles may start and stop requests whose spec has no ACL.
    pub strict: bool,
    /// The roles that allow everything.
    pub admin_roles: Vec<String>,
    /// Whether tokens with only the roles `metrics` and `endpoints` have no access to requests.
    #[serde(default)]
    pub confine_monitoring: bool,
    /// The caller.
    pub caller: CallerStatus,
}

/// An authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CallerStatus {
    /// The user's name; empty for an anonymous caller.
    pub name: String,
    /// The user's roles.
    pub roles: Vec<String>,
    /// The id of the token that the caller sent; null without one.
    pub token: Option<String>,
}

/// The body of `PATCH /cluster/v1/auth`. Fields that are left out keep their values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct AuthChange {
    /// Whether every API call needs a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub required: Option<bool>,
    /// Whether only admin roles may start and stop requests whose spec has no ACL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strict: Option<bool>,
    /// The roles that allow everything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin_roles: Option<Vec<String>>,
    /// Whether tokens with only the roles `metrics` and `endpoints` have no access to requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confine_monitoring: Option<bool>,
}

/// The body of `POST /cluster/v1/auth/tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TokenCreate {
    /// The token's user.
    pub name: String,
    /// The token's roles.
    pub roles: Vec<String>,
    /// The token's lifetime; without it the token never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_seconds: Option<u64>,
}

/// The response to a POST of a token. No other response has the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TokenCreated {
    /// The token's id, and the user name for Basic authentication.
    pub id: String,
    /// The secret, and the password for Basic authentication.
    pub secret: String,
    /// Id and secret with a dot between them, for `Authorization: Bearer`.
    pub token: String,
    /// When the token expires; null if it never does.
    pub expires_at: Option<UtcTime>,
}

/// Leaves out the secret, so that it cannot get into a log.
impl std::fmt::Debug for TokenCreated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenCreated").field("id", &self.id).finish_non_exhaustive()
    }
}

/// A token in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TokenEntry {
    /// The token's id.
    pub id: String,
    /// The token's user.
    pub name: String,
    /// The token's roles.
    pub roles: Vec<String>,
    /// When the token was created, by the cluster's clock.
    pub created_at: UtcTime,
    /// The user who created the token; empty for an anonymous caller.
    pub created_by: String,
    /// When the token expires; null if it never does.
    pub expires_at: Option<UtcTime>,
    /// The id of the token whose rights this session of a browser has; absent for other tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_of: Option<String>,
}

/// One page of tokens, ordered by id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TokenList {
    /// At most `limit` tokens.
    pub tokens: Vec<TokenEntry>,
    /// The value of `after` for the next page; null on the last one.
    pub next: Option<String>,
}

/// A record of one change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AuditRecord {
    /// The record's number, counted from 0 in the cluster.
    pub number: u64,
    /// The log index of the change.
    pub index: u64,
    /// The time of the change, by the cluster's clock.
    pub at: UtcTime,
    /// The user who made the change.
    pub caller: String,
    /// The id of the token that the caller sent; null without one.
    pub token: Option<String>,
    /// The operation that the change needed, such as `variables:write`.
    pub operation: String,
    /// A description of the change.
    pub what: String,
    /// The id of the request that the description names; absent if it names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
}

/// One page of the audit log, newest record first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AuditPage {
    /// At most `limit` records. A page may have fewer, or none, although more records follow.
    pub records: Vec<AuditRecord>,
    /// The value of `after` for the next page; null on the last one.
    pub next: Option<u64>,
}
