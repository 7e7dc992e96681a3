//! Signing in with a browser. A caller with a token gets a one-time code, which a browser exchanges for a
//! session. Both are tokens with a parent, whose name and roles they have.
//!
//! A session of a session belongs to the same parent, and does not end later. So a stolen session cannot
//! prolong itself.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    Auth, AuthEvent, NotAuthenticated,
    live::check_expiry,
    token::{SecretHash, TOKENS_MAX, Token, TokenId},
};
use crate::{
    machine::{rejection::Rejection, reply::CommandOutput},
    time::Timestamp,
};

/// The longest time of a session.
pub const SESSION_MAX: Duration = Duration::from_secs(12 * 3_600);
/// The time in which a code can be exchanged.
pub const CODE_MAX: Duration = Duration::from_secs(60);
/// The most sessions and codes of one token. The next one replaces the one that ends first.
pub const CHILDREN_MAX: usize = 100;

/// The origin of a session or a code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOrigin {
    /// The token whose rights it has. The session or code ends with that token at the latest.
    pub parent: TokenId,
    /// For a code: the end of the session that it opens. `None` for a session.
    pub opens_until: Option<Timestamp>,
}

/// See [`super::AuthCommand::CreateCode`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateCode {
    /// Drawn by the node that was called.
    pub id: TokenId,
    /// The token or session of the caller.
    pub by: TokenId,
    pub hash: SecretHash,
}

/// See [`super::AuthCommand::OpenSession`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    /// The node that was called has checked its secret.
    pub code: TokenId,
    /// The id of the session, drawn by that node.
    pub id: TokenId,
    pub hash: SecretHash,
}

impl SessionOrigin {
    pub fn is_code(&self) -> bool {
        self.opens_until.is_some()
    }
}

pub(super) fn create_code(
    auth: &Auth,
    now: Timestamp,
    create: &CreateCode,
) -> Result<(CommandOutput, Vec<AuthEvent>), Rejection> {
    let by = auth.token(create.by).ok_or(NotAuthenticated::NoSuchToken)?;
    check_expiry(by, now)?;
    let origin = auth.origin(by.id);
    if origin.is_some_and(SessionOrigin::is_code) {
        return Err(NotAuthenticated::NoSuchToken.into());
    }
    let parent = origin.map_or(by.id, |origin| origin.parent);
    // Expired tokens are removed in the order of their ends, so a child must end before its parent.
    let latest = by.expires_at.map(|end| end.before(Duration::from_nanos(1)));
    let ends_at = |wait| latest.map_or(now.after(wait), |latest| latest.min(now.after(wait)));

    let (count, first) = (auth.children(parent).count(), auth.children(parent).min_by_key(|t| t.expires_at));
    let replaced =
        first.filter(|_| count >= CHILDREN_MAX).map(|token| AuthEvent::TokenRemoved { id: token.id });
    if replaced.is_none() && auth.tokens_len() >= TOKENS_MAX {
        return Err(Rejection::TooMany { what: "tokens".to_owned(), count_max: TOKENS_MAX as u64 });
    }
    let origin = SessionOrigin { parent, opens_until: Some(ends_at(SESSION_MAX)) };
    let created = child(auth, by, create.id, create.hash, (now, ends_at(CODE_MAX)), origin)?;
    Ok((CommandOutput::TokenCreated { id: create.id }, replaced.into_iter().chain([created]).collect()))
}

pub(super) fn open_session(
    auth: &Auth,
    now: Timestamp,
    open: &OpenSession,
) -> Result<(CommandOutput, Vec<AuthEvent>), Rejection> {
    let code = auth.token(open.code).ok_or(NotAuthenticated::NoSuchToken)?;
    check_expiry(code, now)?;
    let origin = auth.origin(code.id).ok_or(NotAuthenticated::NoSuchToken)?;
    let ends_at = origin.opens_until.ok_or(NotAuthenticated::NoSuchToken)?;
    let session = SessionOrigin { opens_until: None, ..*origin };
    let opened = child(auth, code, open.id, open.hash, (now, ends_at), session)?;
    let used = AuthEvent::TokenRemoved { id: code.id };
    let events = if mutant!("code-works-again") { vec![opened] } else { vec![used, opened] };
    Ok((CommandOutput::TokenCreated { id: open.id }, events))
}

/// A new session or code with the rights of `like`.
fn child(
    auth: &Auth,
    like: &Token,
    id: TokenId,
    hash: SecretHash,
    (created_at, ends_at): (Timestamp, Timestamp),
    origin: SessionOrigin,
) -> Result<AuthEvent, Rejection> {
    if auth.token(id).is_some() {
        return Err(Rejection::TokenExists { id });
    }
    let token = Token {
        id,
        caller: Arc::clone(&like.caller),
        roles: Arc::clone(&like.roles),
        hash,
        created_at,
        created_by: Arc::clone(&like.caller),
        expires_at: Some(ends_at),
        issuer: None,
    };
    Ok(AuthEvent::ChildCreated(Arc::new(token), origin))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        auth::{AuthCommand, Author, CreateToken, Credential, handle},
        machine::{rows::RowSink, state::State},
    };

    /// Tokens at a moment.
    struct World {
        auth: Auth,
        now: Timestamp,
    }

    impl World {
        /// With the token 1 of ann, which has this lifetime.
        fn new(lifetime_secs: Option<u64>) -> Self {
            let mut world = Self { auth: Auth::default(), now: Timestamp(1_000_000_000_000) };
            let create = CreateToken {
                id: id(1),
                caller: "ann".into(),
                roles: vec!["deploy".into()],
                hash: SecretHash([1; 32]),
                created_by: "root".into(),
                lifetime_secs,
            };
            world.apply(&AuthCommand::CreateToken(Box::new(create))).unwrap();
            world
        }

        fn apply(&mut self, command: &AuthCommand) -> Result<CommandOutput, Rejection> {
            let state = State { auth: self.auth.clone(), ..State::default() };
            let (response, events) = handle(&state, self.now, command)?;
            let mut sink = RowSink::new(1);
            events.iter().for_each(|event| self.auth.evolve(event, &mut sink));
            crate::auth::check(&self.auth).unwrap();
            Ok(response)
        }

        fn code(&mut self, code: u16, by: u16) -> Result<CommandOutput, Rejection> {
            let create = CreateCode { id: id(code), by: id(by), hash: SecretHash([2; 32]) };
            self.apply(&AuthCommand::CreateCode(Box::new(create)))
        }

        fn open(&mut self, code: u16, session: u16) -> Result<CommandOutput, Rejection> {
            let open = OpenSession { code: id(code), id: id(session), hash: SecretHash([3; 32]) };
            self.apply(&AuthCommand::OpenSession(Box::new(open)))
        }

        fn wait(&mut self, secs: u64) {
            self.now = self.now.after(Duration::from_secs(secs));
        }

        /// Whether a call with this token has the name and roles of ann.
        fn is_ann(&self, token: u16) -> bool {
            let author = Author {
                name: "".into(),
                credential: Credential::Token(id(token)),
                acl: None,
                project: None,
            };
            let caller = self.auth.caller(&author, self.now);
            caller
                .is_ok_and(|caller| &*caller.name == "ann" && caller.has("deploy") && caller.roles.len() == 1)
        }
    }

    fn id(number: u16) -> TokenId {
        TokenId(u64::from(number).to_be_bytes())
    }

    fn unknown() -> Result<CommandOutput, Rejection> {
        Err(NotAuthenticated::NoSuchToken.into())
    }

    #[test]
    fn a_code_opens_one_session_within_a_minute() {
        let mut world = World::new(None);
        assert_eq!(world.code(2, 1), Ok(CommandOutput::TokenCreated { id: id(2) }));
        assert!(!world.is_ann(2), "a code can only be exchanged");
        assert_eq!(world.code(3, 2), unknown(), "not even for another code");
        world.wait(59);
        assert_eq!(world.open(2, 3), Ok(CommandOutput::TokenCreated { id: id(3) }));
        assert!(world.is_ann(3));
        assert_eq!(world.open(2, 4), unknown(), "it was used");
        assert_eq!(world.open(1, 4), unknown(), "a token is no code");
        assert_eq!(world.open(3, 4), unknown(), "a session is none either");
        assert_eq!(world.open(9, 4), unknown());
        assert_eq!(world.code(4, 9), unknown());

        world.code(4, 1).unwrap();
        world.wait(60);
        assert!(matches!(
            world.open(4, 5),
            Err(Rejection::NotAuthenticated(NotAuthenticated::Expired { .. }))
        ));
    }

    #[test]
    fn a_session_ends_after_twelve_hours_and_cannot_prolong_itself() {
        let mut world = World::new(None);
        world.code(2, 1).unwrap();
        world.open(2, 3).unwrap();
        world.wait(12 * 3_600 - 30);
        world.code(4, 3).unwrap();
        world.open(4, 5).unwrap();
        assert_eq!(world.auth.origin(id(5)).map(|origin| origin.parent), Some(id(1)));
        assert!(world.is_ann(3) && world.is_ann(5));
        world.wait(30);
        assert!(!world.is_ann(3) && !world.is_ann(5) && world.is_ann(1));
        assert!(world.code(6, 3).is_err());
    }

    #[test]
    fn sessions_end_with_their_token() {
        let mut world = World::new(Some(100));
        for code in [2, 4] {
            world.code(code, 1).unwrap();
            world.open(code, code + 1).unwrap();
        }
        world.code(6, 1).unwrap();
        let mut expired = World { auth: world.auth.clone(), now: world.now };
        world.apply(&AuthCommand::RevokeToken { id: id(3) }).unwrap();
        assert!(!world.is_ann(3) && world.is_ann(5) && world.is_ann(1), "a session can be revoked alone");
        world.apply(&AuthCommand::RevokeToken { id: id(1) }).unwrap();
        assert_eq!(world.auth.tokens_len(), 0);
        assert_eq!(world.open(6, 7), unknown());

        expired.wait(100);
        assert!([1, 3, 5].into_iter().all(|token| !expired.is_ann(token)));
        expired.apply(&AuthCommand::DropExpired).unwrap();
        assert_eq!(expired.auth, Auth::default());
    }

    #[test]
    fn one_token_cannot_use_up_all_places() {
        let mut world = World::new(None);
        world.code(2, 1).unwrap();
        world.open(2, 3).unwrap();
        let last = 4 + CHILDREN_MAX as u16;
        for code in 4..=last {
            world.wait(1);
            world.code(code, 1).unwrap();
        }
        assert_eq!(world.auth.tokens_len(), 1 + CHILDREN_MAX);
        assert!(world.is_ann(3), "codes end before the session, so they are replaced first");
        assert!(world.auth.token(id(4)).is_none() && world.auth.token(id(last)).is_some());
    }
}
