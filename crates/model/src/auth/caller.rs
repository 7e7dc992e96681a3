//! Callers, and their ways to authenticate.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use super::{Acl, AuthPolicy, Operation, token::TokenId};
use crate::{machine::encoding::added, time::Timestamp};

/// The caller of an API. A call without credentials has no name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Caller {
    /// As the token names it; empty for a call without credentials.
    pub name: Arc<str>,
    pub roles: Arc<[Arc<str>]>,
}

impl Caller {
    pub fn is_anonymous(&self) -> bool {
        self.name.is_empty()
    }

    pub fn has(&self, role: &str) -> bool {
        self.roles.iter().any(|own| **own == *role)
    }

    /// Restricts the caller to one project: its unscoped roles, and those scoped to `project`, become `ROLE@project`,
    /// and the others are dropped. A caller whose roles are all scoped to other projects stays unchanged.
    pub(super) fn narrowed(self, policy: &AuthPolicy, project: &str) -> Self {
        let in_project = self.roles.iter().filter_map(|role| match policy.projects.split(role) {
            Some((role, scope)) => (scope == project).then_some(role),
            None => Some(&**role),
        });
        // A caller without roles gets `read`, because only a role makes a caller scoped. Such callers exist only while
        // tokens are optional.
        let default_role = self.roles.is_empty().then_some(Operation::Read.name());
        let roles: Arc<[Arc<str>]> =
            in_project.chain(default_role).map(|role| format!("{role}@{project}").into()).collect();
        if roles.is_empty() { self } else { Self { roles, ..self } }
    }
}

/// The way in which a call was authenticated, as determined by the node that read it. New variants go at the
/// end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credential {
    None,
    /// With the secret of a token.
    Token(TokenId),
    /// With the name and password of Diego's API, from the configuration of the node that was called.
    Receptor,
    /// By this attempt of the leader to execute a release of a stack. No connection can carry it.
    Release(u128),
}

/// The client behind a command, as determined by the node that read the call. Commands of the cluster itself
/// have no author.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// For the audit log. If there is a token, its name counts instead.
    pub name: SmolStr,
    pub credential: Credential,
    /// The ACL of the request's spec at the called node; `None` if there is no such spec, or the command
    /// concerns no request.
    pub acl: Option<Acl>,
    /// The project to which the caller has narrowed its roles.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub project: Option<Arc<str>>,
}

impl Author {
    /// `None` unless the leader sends the command for a release.
    pub fn release_attempt(&self) -> Option<u128> {
        match self.credential {
            Credential::Release(attempt) => Some(attempt),
            Credential::None | Credential::Token(_) | Credential::Receptor => None,
        }
    }

    /// A call without credentials.
    pub fn anonymous() -> Self {
        Self { name: "".into(), credential: Credential::None, acl: None, project: None }
    }
}

/// The reason why a call is not authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NotAuthenticated {
    /// It has no credentials, and the cluster requires some.
    #[error("authentication required: send a token, as a bearer token or as name and password")]
    Nothing,
    /// The credentials match no token of this cluster, or the secret is wrong. The response does not say which.
    #[error("no such token, or the wrong secret: it may have been revoked")]
    NoSuchToken,
    #[error("token {id} of {name} has expired (at {at} of the cluster's clock): ask for a new one")]
    Expired {
        id: TokenId,
        name: Arc<str>,
        /// In log time.
        at: Timestamp,
    },
}
