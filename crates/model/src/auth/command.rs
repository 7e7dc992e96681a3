//! Commands about tokens and the policy. The log stores them, so a released version must never change.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    PolicyChange,
    audit::RecordDenial,
    exchange::Exchange,
    issuers::Issuer,
    projects::ProjectChange,
    sign_in::{CreateCode, OpenSession},
    token::{SecretHash, TokenId},
};
use crate::{machine::versions, processes::lrp::actual::ActualKey};

/// New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthCommand {
    CreateToken(Box<CreateToken>),
    /// Removes a token. It is invalid from this entry on.
    RevokeToken {
        id: TokenId,
    },
    ChangePolicy(PolicyChange),
    /// Removes expired tokens, at most [`super::token::DROPPED_MAX`]. The leader proposes it while there are
    /// any, so log time reaches their ends even if nothing else is written.
    DropExpired,
    /// Creates a code for a session, on behalf of the caller whose token it names. The node that was called
    /// proposes it for the cluster, because every token may have sessions.
    CreateCode(Box<CreateCode>),
    /// Exchanges a code for a session. The browser has no token yet, so this has no author either.
    OpenSession(Box<OpenSession>),
    /// Adds a command that a caller runs in an instance to the audit log. It changes nothing else.
    RecordExec(Box<RecordExec>),
    ChangeProject(Box<ProjectChange>),
    /// Adds a denied call to the audit log. It has no author, because the caller lacks the permission.
    RecordDenial(Box<RecordDenial>),
    /// Replaces all issuers.
    SetIssuers(Vec<Issuer>),
    /// Creates a token for the caller of an issuer, who has none yet. So this has no author.
    Exchange(Box<Exchange>),
}

impl AuthCommand {
    /// Whether it has a natural key that makes repeats harmless, so that it needs no session.
    pub fn has_natural_key(&self) -> bool {
        match self {
            Self::CreateToken(_)
            | Self::RevokeToken { .. }
            | Self::ChangePolicy(_)
            | Self::ChangeProject(_)
            | Self::RecordDenial(_)
            | Self::SetIssuers(_)
            | Self::Exchange(_)
            | Self::CreateCode(_)
            | Self::OpenSession(_)
            | Self::RecordExec(_) => false,
            Self::DropExpired => true,
        }
    }

    /// See [`crate::machine::command::Command::since`].
    pub(crate) fn since(&self) -> u32 {
        match self {
            Self::CreateToken(_) | Self::RevokeToken { .. } | Self::ChangePolicy(_) | Self::DropExpired => {
                versions::FIRST
            }
            Self::ChangeProject(change)
                if matches!(
                    change.action,
                    super::projects::ProjectAction::Update { sources: Some(_), .. }
                ) =>
            {
                versions::V6
            }
            Self::SetIssuers(issuers) if issuers.iter().any(Issuer::needs_v6) => versions::V6,
            Self::ChangeProject(_) | Self::RecordDenial(_) | Self::SetIssuers(_) | Self::Exchange(_) => {
                versions::V5
            }
            Self::CreateCode(_) | Self::OpenSession(_) => versions::MEMBERS,
            Self::RecordExec(_) => versions::V4,
        }
    }
}

/// See [`AuthCommand::CreateToken`]. Only the node that drew the secret and the caller that requested it know
/// the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateToken {
    /// Drawn by the node that was called.
    pub id: TokenId,
    /// The name of its owner.
    pub caller: Arc<str>,
    /// In any order.
    pub roles: Vec<Arc<str>>,
    pub hash: SecretHash,
    /// Empty for a caller without a name.
    pub created_by: Arc<str>,
    /// In seconds of log time; `None` for a token that never expires.
    pub lifetime_secs: Option<u64>,
}

/// See [`AuthCommand::RecordExec`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordExec {
    pub key: ActualKey,
    /// `None` for the user of the instance. Like the command, it is quoted for a shell.
    pub user: Option<String>,
    pub command: String,
}
