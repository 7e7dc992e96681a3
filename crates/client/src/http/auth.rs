//! Calls about authentication, tokens and the audit log.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use super::{
    Client, ReadOptions,
    call::{HttpRequest, Repeat},
    error::CallError,
    segment,
};
use crate::cluster::{
    AuditPage, AuthChange, AuthStatus, Issuers, SessionCode, SsoFlow, TokenCreate, TokenCreated, TokenEntry,
    TokenList,
};

/// The time that a server may need to redeem a code at its provider, and to read UserInfo.
const PROVIDER_TIME: Duration = Duration::from_secs(15);

/// Selects records of the audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditQuery {
    /// Only changes by this user.
    pub caller: Option<String>,
    /// Only changes that needed this operation.
    pub operation: Option<String>,
    /// Only records older than this number: the `next` of the page before.
    pub after: Option<u64>,
    /// The most records, up to 1,000, which is also the default.
    pub limit: Option<u64>,
}

impl Client {
    /// Reads the policy of authentication, and the caller's name and roles.
    pub async fn auth(&self) -> Result<AuthStatus, CallError> {
        self.read_json("/cluster/v1/auth".to_owned(), Vec::new(), ReadOptions::default()).await
    }

    /// Changes the policy of authentication.
    pub async fn change_auth(&self, change: &AuthChange) -> Result<AuthStatus, CallError> {
        let call = HttpRequest::new(Method::PATCH, "/cluster/v1/auth".to_owned(), Repeat::Harmless);
        self.call(&call.with_json(change)).await?.json()
    }

    /// Creates a token. The status is 409 if the first response was lost, because a repeated call cannot show
    /// the secret again.
    pub async fn create_token(&self, create: &TokenCreate) -> Result<TokenCreated, CallError> {
        let call = self.idempotent_write(Method::POST, TOKENS.to_owned()).with_json(create);
        self.call(&call).await?.json()
    }

    /// Creates a token as [`Client::create_token`] does, but also accepts a role that looks like a misspelt project
    /// role.
    pub async fn force_token(&self, create: &TokenCreate) -> Result<TokenCreated, CallError> {
        let mut call = self.idempotent_write(Method::POST, TOKENS.to_owned()).with_json(create);
        call.query.push(("force", "true".to_owned()));
        self.call(&call).await?.json()
    }

    /// Lists all tokens.
    pub async fn tokens(&self) -> Result<Vec<TokenEntry>, CallError> {
        let mut tokens = Vec::new();
        let mut after = None::<String>;
        loop {
            let query = after.map(|after| ("after", after)).into_iter().collect();
            let page: TokenList = self.read_json(TOKENS.to_owned(), query, ReadOptions::default()).await?;
            tokens.extend(page.tokens);
            after = page.next;
            if after.is_none() {
                return Ok(tokens);
            }
        }
    }

    /// Revokes a token. The status is 404 if there is none.
    pub async fn revoke_token(&self, id: &str) -> Result<(), CallError> {
        let call = HttpRequest::new(Method::DELETE, format!("{TOKENS}/{}", segment(id)?), Repeat::Harmless);
        let outcome = self.call_reporting_retries(&call).await;
        match outcome.result {
            // An earlier attempt revoked the token, and its response was lost.
            Err(error) if outcome.repeated && error.is_not_found() => Ok(()),
            result => result.map(drop),
        }
    }

    /// Creates a code with which a browser signs in as the caller. The status is 409 if the cluster requires
    /// no tokens.
    pub async fn session_code(&self) -> Result<SessionCode, CallError> {
        // If the response is lost, the code expires unused.
        let call =
            HttpRequest::new(Method::POST, "/cluster/v1/auth/sessions/codes".to_owned(), Repeat::Harmless);
        self.call(&call).await?.json()
    }

    /// Reads the issuers and their grants.
    pub async fn issuers(&self) -> Result<Issuers, CallError> {
        self.read_json(ISSUERS.to_owned(), Vec::new(), ReadOptions::default()).await
    }

    /// Replaces all issuers, and revokes the tokens of those that change. Returns warnings about roles.
    pub async fn set_issuers(&self, issuers: &Issuers) -> Result<Vec<String>, CallError> {
        self.call(&self.idempotent_write(Method::PUT, ISSUERS.to_owned()).with_json(issuers)).await?.json()
    }

    /// Exchanges the ID token of an issuer for a token. The status is 403 if a check fails.
    pub async fn exchange_id_token(&self, id_token: &str) -> Result<TokenCreated, CallError> {
        self.exchange_token(json!({ "id_token": id_token }), Duration::ZERO).await
    }

    /// Starts the sign-in of a browser at an issuer.
    pub async fn start_sso(&self, issuer: &str, redirect_uri: &str) -> Result<SsoFlow, CallError> {
        let call = HttpRequest::new(Method::POST, "/cluster/v1/auth/sso".to_owned(), Repeat::Harmless);
        self.call(&call.with_json(&json!({ "issuer": issuer, "redirect_uri": redirect_uri }))).await?.json()
    }

    /// Exchanges the query with which the browser has returned for a token.
    pub async fn finish_sso(&self, flow: &SsoFlow, callback: &str) -> Result<TokenCreated, CallError> {
        self.exchange_token(json!({ "flow": flow, "callback": callback }), PROVIDER_TIME).await
    }

    /// Revokes the token of this client, which must be a session or come from an issuer.
    pub async fn end_session(&self) -> Result<(), CallError> {
        let call = HttpRequest::new(Method::DELETE, "/cluster/v1/auth/sessions".to_owned(), Repeat::Harmless);
        self.call(&call).await.map(drop)
    }

    async fn exchange_token(&self, body: Value, extra_time: Duration) -> Result<TokenCreated, CallError> {
        // If the response is lost, the token expires unused.
        let mut call =
            HttpRequest::new(Method::POST, "/cluster/v1/auth/exchange".to_owned(), Repeat::Harmless);
        call.extra_time = extra_time;
        self.call(&call.with_json(&body)).await?.json()
    }

    /// Lists one page of the audit log, newest record first.
    pub async fn audit(&self, query: &AuditQuery) -> Result<AuditPage, CallError> {
        let AuditQuery { caller, operation, after, limit } = query;
        let texts = [("caller", caller.clone()), ("operation", operation.clone())];
        let numbers = [("after", after), ("limit", limit)].map(|(name, n)| (name, n.map(|n| n.to_string())));
        let given = texts.into_iter().chain(numbers).filter_map(|(name, value)| Some((name, value?)));
        self.read_json("/cluster/v1/audit".to_owned(), given.collect(), ReadOptions::default()).await
    }
}

const TOKENS: &str = "/cluster/v1/auth/tokens";
const ISSUERS: &str = "/cluster/v1/auth/issuers";
