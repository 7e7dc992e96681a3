//! Tokens, policy and audit in State, and their rows.

use std::{ops::Bound, sync::Arc};

use imbl::{OrdMap, OrdSet};

use super::{
    AuthPolicy, Author, Caller, Credential, NotAuthenticated,
    audit::AuditRange,
    operation::{Operation, are_only_monitoring_roles},
    sign_in::SessionOrigin,
    token::{Token, TokenId},
};
use crate::{
    machine::rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    time::Timestamp,
};

/// Tokens, policy and the range of the audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Auth {
    policy: Arc<AuthPolicy>,
    tokens: OrdMap<TokenId, Arc<Token>>,
    /// Tokens that expire, in the order in which they do.
    by_expiry: OrdSet<(Timestamp, TokenId)>,
    /// The origins of those tokens that are sessions or codes.
    origins: OrdMap<TokenId, SessionOrigin>,
    pub(super) trail: AuditRange,
}

/// A change of tokens or the policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthEvent {
    TokenCreated(Arc<Token>),
    /// A session or a code was created.
    ChildCreated(Arc<Token>, SessionOrigin),
    /// A token was revoked or has expired.
    TokenRemoved {
        id: TokenId,
    },
    PolicyChanged(AuthPolicy),
}

impl Auth {
    pub fn policy(&self) -> &AuthPolicy {
        &self.policy
    }

    /// Returns the tokens that have only monitoring roles, but may still read and start requests, because the policy
    /// does not set `confine_monitoring`.
    pub fn unconfined_tokens(&self) -> impl Iterator<Item = &Token> {
        let policy = self.policy();
        let is_unconfined = policy.required && !policy.confine_monitoring;
        let tokens = self.tokens().map(|token| -> &Token { token });
        tokens.filter(move |token| {
            is_unconfined && are_only_monitoring_roles(&token.roles) && !policy.any_is_admin(&token.roles)
        })
    }

    /// A token, expired or not.
    pub fn token(&self, id: TokenId) -> Option<&Token> {
        self.tokens.get(&id).map(Arc::as_ref)
    }

    /// All tokens by id. Expired ones are among them until the leader has them removed.
    pub fn tokens(&self) -> impl Iterator<Item = &Token> {
        self.tokens.values().map(Arc::as_ref)
    }

    /// The tokens after this id, by id.
    pub fn tokens_after(&self, after: Option<TokenId>) -> impl Iterator<Item = &Token> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.tokens.range((from, Bound::Unbounded)).map(|(_, token)| &**token)
    }

    pub fn tokens_len(&self) -> usize {
        self.tokens.len()
    }

    /// The origin of a session or a code; `None` for other tokens.
    pub fn origin(&self, id: TokenId) -> Option<&SessionOrigin> {
        self.origins.get(&id)
    }

    /// The origins of all sessions and codes, by id.
    pub(super) fn origins(&self) -> impl Iterator<Item = (TokenId, &SessionOrigin)> {
        self.origins.iter().map(|(id, origin)| (*id, origin))
    }

    /// The sessions and codes of a token, by id.
    pub(super) fn children(&self, parent: TokenId) -> impl Iterator<Item = &Token> {
        let ids = self.origins().filter(move |(_, origin)| origin.parent == parent).map(|(id, _)| id);
        ids.filter_map(move |id| self.token(id))
    }

    /// The range of audit records that are kept.
    pub fn trail(&self) -> AuditRange {
        self.trail
    }

    /// The caller with these credentials. The node that read the call has checked the secret. Fails if the
    /// token is missing or expired, or if there are no credentials and the cluster requires some.
    pub fn caller(&self, author: &Author, now: Timestamp) -> Result<Caller, NotAuthenticated> {
        let caller = self.authenticate(author, now)?;
        Ok(match &author.project {
            Some(project) => caller.narrowed(&self.policy, project),
            None => caller,
        })
    }

    /// Returns the caller that the author's credential stands for, with all its roles.
    fn authenticate(&self, author: &Author, now: Timestamp) -> Result<Caller, NotAuthenticated> {
        match author.credential {
            Credential::None if self.policy.required => Err(NotAuthenticated::Nothing),
            Credential::None => Ok(Caller::default()),
            Credential::Token(id) => match self.tokens.get(&id) {
                None => Err(NotAuthenticated::NoSuchToken),
                // A one-time sign-in code can only be exchanged for a session.
                Some(_) if self.origin(id).is_some_and(SessionOrigin::is_code) => {
                    Err(NotAuthenticated::NoSuchToken)
                }
                Some(token) => check_expiry(token, now).map(|()| token.caller()),
            },
            // Only `State::caller` knows releases.
            Credential::Release(_) => Err(NotAuthenticated::NoSuchToken),
            // These credentials are valid for everything under `/v1`.
            Credential::Receptor => {
                let roles = [Operation::Read, Operation::WriteLrps].map(|operation| operation.name().into());
                Ok(Caller { name: author.name.clone().into(), roles: roles.into() })
            }
        }
    }

    /// The expired tokens, the oldest first.
    pub(super) fn expired(&self, now: Timestamp) -> impl Iterator<Item = TokenId> {
        self.by_expiry.iter().take_while(move |(end, _)| *end <= now).map(|(_, id)| *id)
    }

    /// When the next token expires, in log time.
    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.by_expiry.get_min().map(|(end, _)| *end)
    }

    /// Whether a token that never expires has an admin role under this policy. The token `without` does not
    /// count.
    pub(super) fn has_permanent_admin_token(&self, policy: &AuthPolicy, without: Option<TokenId>) -> bool {
        let mut remaining = self.tokens().filter(|token| Some(token.id) != without);
        remaining.any(|token| token.expires_at.is_none() && policy.any_is_admin(&token.roles))
    }

    /// Whether the index by expiry holds exactly the tokens that expire.
    pub(super) fn is_expiry_index_consistent(&self) -> bool {
        let ends: OrdSet<_> = self.tokens().filter_map(|token| Some((token.expires_at?, token.id))).collect();
        ends == self.by_expiry
    }

    fn insert(&mut self, token: Arc<Token>) {
        self.by_expiry.extend(token.expires_at.map(|end| (end, token.id)));
        self.tokens.insert(token.id, token);
    }

    /// Applies an event to the tokens or the policy, and writes the changed rows to `sink`.
    pub(crate) fn evolve(&mut self, event: &AuthEvent, sink: &mut RowSink) {
        match event {
            AuthEvent::TokenCreated(token) => {
                sink.replace(&token_key(token.id), None, Some(token));
                self.insert(Arc::clone(token));
            }
            AuthEvent::ChildCreated(token, origin) => {
                sink.replace(&token_key(token.id), None, Some(token));
                sink.replace(&origin_key(token.id), None, Some(origin));
                self.insert(Arc::clone(token));
                self.origins.insert(token.id, *origin);
            }
            AuthEvent::TokenRemoved { id } => {
                let token = self.tokens.remove(id).expect("only a token that is there is removed");
                if let Some(end) = token.expires_at {
                    self.by_expiry.remove(&(end, *id));
                }
                sink.replace(&token_key(*id), Some(&token), None);
                sink.replace(&origin_key(*id), self.origins.remove(id).as_ref(), None);
            }
            AuthEvent::PolicyChanged(policy) => {
                sink.replace(&Key::new(Table::AuthPolicy), policy_row(&self.policy), policy_row(policy));
                self.policy = Arc::new(policy.clone());
            }
        }
    }

    pub(crate) fn load_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        match table {
            Table::AuthPolicy => self.policy = Arc::new(rows::decode(key, value)?),
            Table::AuditTrail => self.trail = rows::decode(key, value)?,
            Table::Token => {
                let id = TokenId(KeyReader::only_fixed(key)?);
                let token: Token = rows::decode(key, value)?;
                if token.id != id {
                    return Err(LoadError::unknown_key(key));
                }
                self.insert(Arc::new(token));
            }
            Table::TokenOrigin => {
                let id = TokenId(KeyReader::only_fixed(key)?);
                self.origins.insert(id, rows::decode(key, value)?);
            }
            _ => return Err(LoadError::unknown_key(key)),
        }
        Ok(())
    }

    /// Writes every row as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        sink.replace(&Key::new(Table::AuthPolicy), None, policy_row(&self.policy));
        for token in self.tokens.values() {
            sink.replace(&token_key(token.id), None, Some(token));
        }
        for (id, origin) in self.origins() {
            sink.replace(&origin_key(id), None, Some(origin));
        }
        AuditRange::default().replace_with(self.trail, sink);
    }
}

/// The policy has a row once it differs from the default.
fn policy_row(policy: &AuthPolicy) -> Option<&AuthPolicy> {
    (*policy != AuthPolicy::default()).then_some(policy)
}

fn token_key(id: TokenId) -> Key {
    Key::new(Table::Token).fixed(&id.0)
}

fn origin_key(id: TokenId) -> Key {
    Key::new(Table::TokenOrigin).fixed(&id.0)
}

pub(super) fn check_expiry(token: &Token, now: Timestamp) -> Result<(), NotAuthenticated> {
    mutant!("expired-token-counts", return Ok(()));
    match token.expires_at {
        Some(at) if token.is_expired(now) => {
            Err(NotAuthenticated::Expired { id: token.id, name: Arc::clone(&token.caller), at })
        }
        _ => Ok(()),
    }
}
