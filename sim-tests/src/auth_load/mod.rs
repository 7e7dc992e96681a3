//! Clients of a cluster that requires tokens. They create and revoke tokens, and read and write with them
//! meanwhile, also after their end.
//!
//! All other clients use one lasting token, which the network adds ([`Net::set_default_credentials`]). `history/callers.rs`
//! checks which commands the log accepted. At the end [`Calls::judge`] compares the responses to clients with
//! the log, and [`verdict`] compares the audit log.

mod rights;
mod setup;
mod sso;
pub(crate) mod verdict;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use capstan_client::cluster::{AuthChange, SessionCode, SessionCreated, TokenCreate, TokenCreated};
use capstan_model::{auth::token::TokenId, sometimes};
use capstan_raft_store::handle::View;
use http::{Method, Response, StatusCode};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    calls::{Answer, Bearer, Call, Calls, index_of},
    net::Net,
    oracle::Oracle,
    requests::listing::Lifetimes,
    specs_load::marked,
};

const TOKENS: &str = "/cluster/v1/auth/tokens";
const POLICY: &str = "/cluster/v1/auth";
const CODES: &str = "/cluster/v1/auth/sessions/codes";
const SESSIONS: &str = "/cluster/v1/auth/sessions";
const PROJECTS: &str = "/cluster/v1/projects";
/// Each token gets one of these sets of roles.
const ROLES: [&[&str]; 11] = [
    &["variables:write"],
    &["operator"],
    &["deploy"],
    &["oncall", "variables:write"],
    &["deploy", "variables:write"],
    &["reader"],
    &["admin"],
    &["operator@auth"],
    &["admin@auth-1"],
    &["variables:write@auth-1", "reader@auth"],
    &["deploy", "operator@auth"],
];
/// Reads that need a valid token. A node responds to the first one without any other node.
const READS: [&str; 3] = ["/version", POLICY, "/cluster/v1/variables"];
/// Clients use and revoke this many of the newest tokens, revoked ones included.
const TOKENS_USED: usize = 8;
/// The longest lifetime of a token that expires, in seconds.
const LIFE_SECS_MAX: u64 = 15;
/// The probability that a token expires.
const EXPIRY_ODDS: f64 = 0.5;
const VARIABLES: u64 = 3;

/// The load of the clients that create and use tokens. With any clients at all, the cluster requires tokens.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthLoad {
    pub clients: u64,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
}

impl AuthLoad {
    /// Generates the load from a seed. About two runs in three have no auth clients.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        Self {
            clients: if rng.random_bool(0.35) { rng.random_range(1..=4) } else { 0 },
            think_max: Duration::from_millis(100 << rng.random_range(0..5)),
        }
    }
}

/// A token, as its creator received it.
#[derive(Debug, Clone)]
struct IssuedToken {
    id: TokenId,
    /// The text after `Bearer`.
    text: String,
    /// The log index in the response to its creation.
    index: u64,
}

/// The state that all these clients share.
#[derive(Clone)]
pub(crate) struct AuthClients {
    net: Arc<Net>,
    calls: Calls,
    tokens: Rc<RefCell<Vec<IssuedToken>>>,
    is_closed: Rc<Cell<bool>>,
}

impl AuthClients {
    pub(crate) fn new(net: Arc<Net>, oracle: Arc<Oracle>) -> Self {
        let calls = Calls::new(Arc::clone(&net), oracle, "auth");
        Self { net, calls, tokens: Rc::default(), is_closed: Rc::default() }
    }

    pub(crate) fn count(&self) -> u64 {
        self.calls.count()
    }

    /// Each client stops after its current call.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
    }

    /// Compares the responses that clients got with the log.
    pub(crate) fn judge(&self) {
        self.calls.judge();
    }

    /// A client whose choices follow from the seed.
    pub(crate) fn client(&self, id: u64, seed: u64) -> AuthClient {
        AuthClient { id, rng: SmallRng::seed_from_u64(seed), shared: self.clone(), writes: 0 }
    }
}

/// Administers with the lasting token, and reads and writes with others.
pub(crate) struct AuthClient {
    id: u64,
    rng: SmallRng,
    shared: AuthClients,
    /// Counts its writes.
    writes: u64,
}

impl AuthClient {
    /// Calls until the workload is closed.
    pub(crate) async fn run(mut self, think_max: Duration) {
        while !self.shared.is_closed.get() {
            tokio::time::sleep(self.rng.random_range(Duration::ZERO..=think_max)).await;
            // The width of a range is the weight of its action. Without any token yet, the client creates one.
            let action = self.rng.random_range(0..54);
            match (action, self.choose_token()) {
                (0..4, _) | (_, None) => self.create().await,
                (4..6, Some(token)) => self.revoke(&token).await,
                (6, Some(token)) => self.write_during_revocation(token).await,
                (7, _) => self.change_policy().await,
                (8, _) => self.write(&Bearer::Nobody).await,
                (9, Some(token)) => self.write_with_wrong_secret(&token).await,
                (10..17, Some(token)) => self.write(&token.bearer()).await,
                (17..24, Some(token)) => self.start_request(&token.bearer()).await,
                (24, Some(token)) => self.sign_in(&token).await,
                (29, _) => self.use_issuer().await,
                (30..34, _) => self.change_project().await,
                (34.., Some(token)) => self.check_permission(&token).await,
                (_, Some(token)) => self.read(&token).await,
            }
        }
    }

    /// One of the newest tokens, at random.
    fn choose_token(&mut self) -> Option<IssuedToken> {
        let tokens = self.shared.tokens.borrow();
        let newest = &tokens[tokens.len().saturating_sub(TOKENS_USED)..];
        let index = self.rng.random_range(0..newest.len().max(1));
        newest.get(index).cloned()
    }

    /// Creates a token with random roles and a random lifetime, and shares it with all clients.
    async fn create(&mut self) {
        let name = format!("caller-{}", self.rng.random_range(0..4));
        let roles = ROLES[self.rng.random_range(0..ROLES.len())];
        let expires = self.rng.random_bool(EXPIRY_ODDS);
        let create = TokenCreate {
            name,
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            expires_in_seconds: expires.then(|| self.rng.random_range(1..=LIFE_SECS_MAX)),
        };
        let body = serde_json::to_string(&create).expect("wire types are plain data");
        let call = Call::new(Method::POST, TOKENS).with_body(body);
        let answer = self.shared.calls.write(&mut self.rng, &call, &Bearer::Everybody).await;
        let Answer::Response(response) = answer else { return };
        match response.status() {
            StatusCode::CREATED => {
                let created: Option<TokenCreated> = serde_json::from_slice(response.body()).ok();
                let issued = created.and_then(|created| {
                    let id = created.id.parse().ok()?;
                    let index = index_of(&response)?;
                    Some(IssuedToken { id, text: created.token, index })
                });
                match issued {
                    Some(issued) => self.shared.tokens.borrow_mut().push(issued),
                    None => self.shared.calls.misunderstood("a new token", &response),
                }
            }
            // A copy of this call created the token, and no response repeats the secret.
            StatusCode::CONFLICT => {}
            // A role names a project that does not exist at the moment.
            StatusCode::BAD_REQUEST
                if String::from_utf8_lossy(response.body()).contains("capstan project ls") => {}
            _ => self.shared.calls.misunderstood("a new token", &response),
        }
    }

    async fn revoke(&mut self, token: &IssuedToken) {
        let call = Call::new(Method::DELETE, format!("{TOKENS}/{}", token.id));
        let answer = self.shared.calls.write(&mut self.rng, &call, &Bearer::Everybody).await;
        if let Answer::Response(response) = answer
            // The token may be gone already.
            && !matches!(response.status(), StatusCode::NO_CONTENT | StatusCode::NOT_FOUND)
        {
            self.shared.calls.misunderstood("a revocation", &response);
        }
    }

    /// Writes with a token through one node while another one revokes it.
    async fn write_during_revocation(&mut self, token: IssuedToken) {
        let mut other = self.shared.client(self.id + RACER_ID_OFFSET, self.rng.random());
        // The second client makes this client's next write, so it takes over the count.
        other.writes = self.writes;
        self.writes += 1;
        let bearer = token.bearer();
        tokio::join!(self.revoke(&token), other.write(&bearer));
    }

    async fn change_policy(&mut self) {
        let change = match self.rng.random_range(0..3) {
            0 => AuthChange { strict: Some(self.rng.random()), ..AuthChange::default() },
            // Without required tokens, a caller may do everything that no ACL forbids.
            1 => AuthChange { required: Some(false), ..AuthChange::default() },
            _ => AuthChange { required: Some(true), ..AuthChange::default() },
        };
        let body = serde_json::to_string(&change).expect("wire types are plain data");
        let call = Call::new(Method::PATCH, POLICY).with_body(body);
        let answer = self.shared.calls.write(&mut self.rng, &call, &Bearer::Everybody).await;
        if let Answer::Response(response) = answer
            && response.status() != StatusCode::OK
        {
            self.shared.calls.misunderstood("a change of the policy", &response);
        }
    }

    /// Creates or removes a project whose name is a prefix of the variables `auth-N`, which changes their owner.
    async fn change_project(&mut self) {
        let name = if self.rng.random() { "auth" } else { "auth-1" };
        let call = match self.rng.random_range(0..4) {
            0 => Call::new(Method::DELETE, format!("{PROJECTS}/{name}")),
            _ => Call::new(Method::POST, PROJECTS)
                .with_body(json!({ "name": name, "hosts": [format!("{name}.example.com")] }).to_string()),
        };
        self.call_once(&call, &Bearer::Everybody).await;
    }

    /// Writes with the id of a token and a wrong secret.
    async fn write_with_wrong_secret(&mut self, token: &IssuedToken) {
        let bearer = Bearer::Token { id: token.id, text: format!("{}.{}", token.id, "0".repeat(64)) };
        let Some(response) = self.put(&bearer).await else { return };
        if response.status() != StatusCode::UNAUTHORIZED {
            let found = format!("a call with another secret for token {} was let pass", token.id);
            self.shared.calls.oracle().violated("who shows the wrong secret is nobody", found);
        }
    }

    /// Reads with a token through a random node. If that node already knew the token as revoked or expired, it must
    /// respond with 401.
    async fn read(&mut self, token: &IssuedToken) {
        let node = self.shared.calls.any_node(&mut self.rng);
        let path = READS[self.rng.random_range(0..READS.len())];
        let is_revoked_or_expired =
            self.shared.net.view_of(node).is_some_and(|view| token.is_revoked_or_expired(&view));
        let call = Call::new(Method::GET, path);
        let answer = self.shared.calls.read_through(node, &call, &token.bearer()).await;
        let Answer::Response(response) = answer else { return };
        self.check_status("a read with a token", &response);
        sometimes!("a client reads with a token after its end", is_revoked_or_expired);
        if is_revoked_or_expired && response.status() != StatusCode::UNAUTHORIZED {
            let found =
                format!("node {node} answered GET {path} with {} to token {}", response.status(), token.id);
            self.shared.calls.oracle().violated("a node refuses tokens whose end it has applied", found);
        }
    }

    /// Gets a code, and exchanges it through two nodes at once. Only one of them may open a session.
    async fn sign_in(&mut self, token: &IssuedToken) {
        let create = Call::new(Method::POST, CODES);
        let created = self.call_once(&create, &token.bearer()).await;
        let code = created.and_then(|response| serde_json::from_slice::<SessionCode>(response.body()).ok());
        let Some(SessionCode { code, .. }) = code else { return };

        let exchange = Call::new(Method::POST, SESSIONS).with_body(json!({ "code": code }).to_string());
        let mut other = self.shared.client(self.id + RACER_ID_OFFSET, self.rng.random());
        let (first, second) = tokio::join!(
            self.call_once(&exchange, &Bearer::Nobody),
            other.call_once(&exchange, &Bearer::Nobody)
        );
        let token_of_session = |response: Response<Bytes>| {
            let session: SessionCreated = serde_json::from_slice(response.body()).ok()?;
            let (id, _) = session.token.split_once('.')?;
            Some(IssuedToken { id: id.parse().ok()?, index: index_of(&response)?, text: session.token })
        };
        let sessions: Vec<IssuedToken> =
            [first, second].into_iter().flatten().filter_map(token_of_session).collect();
        if sessions.len() > 1 {
            let found = format!("a code of token {} opened {sessions:?}", token.id);
            self.shared.calls.oracle().violated("a code opens one session", found);
        }
        self.shared.tokens.borrow_mut().extend(sessions);
    }

    /// Makes a call once, through any node. `None` if there is no response.
    async fn call_once(&mut self, call: &Call, bearer: &Bearer) -> Option<Response<Bytes>> {
        let node = self.shared.calls.any_node(&mut self.rng);
        let Answer::Response(response) = self.shared.calls.read_through(node, call, bearer).await else {
            return None;
        };
        // A 404 is expected if the code is used or has expired, or if the project is gone.
        if response.status() != StatusCode::NOT_FOUND {
            self.check_status("a sign-in or a change of a project", &response);
        }
        Some(response)
    }

    async fn write(&mut self, bearer: &Bearer) {
        self.put(bearer).await;
    }

    /// Writes a random variable as `bearer`, and checks the status. Returns `None` if there is no response.
    async fn put(&mut self, bearer: &Bearer) -> Option<Response<Bytes>> {
        self.writes += 1;
        let path = format!("/cluster/v1/variables/auth-{}", self.rng.random_range(0..VARIABLES));
        let value = format!("by {bearer:?}, {} of client {}", self.writes, self.id);
        let call = Call::new(Method::PUT, path).with_body(value);
        let Answer::Response(response) = self.shared.calls.write(&mut self.rng, &call, bearer).await else {
            return None;
        };
        self.check_status("a write with a token", &response);
        Some(response)
    }

    /// Starts a workflow request as `bearer`, and checks the status.
    async fn start_request(&mut self, bearer: &Bearer) {
        self.writes += 1;
        let words = format!("{} 0 auth-{}-{}", self.rng.random_range(0..1_000), self.id, self.writes);
        let body = json!({ "type": marked::GUARDED, "args": { "cmd": "work", "args": words } });
        let call = Call::new(Method::POST, "/api/v1/requests").with_body(body.to_string());
        let answer = self.shared.calls.write(&mut self.rng, &call, bearer).await;
        let Answer::Response(response) = answer else { return };
        // Retention may have deleted the request before the call was repeated.
        let may_be_trimmed = response.status() == StatusCode::NOT_FOUND
            && self.shared.calls.oracle().with_lifetimes(Lifetimes::any_trimmed);
        if !may_be_trimmed {
            self.check_status("a start with a token", &response);
        }
    }

    /// Counts denials for the coverage, and reports an unexpected status as a violation.
    fn check_status(&self, what: &str, response: &Response<Bytes>) {
        match response.status() {
            status if status.is_success() => {}
            StatusCode::UNAUTHORIZED => sometimes!("a caller is unknown to the cluster"),
            StatusCode::FORBIDDEN => sometimes!("a known caller lacks a permission"),
            // The specs may change each time that the node builds the request.
            StatusCode::CONFLICT => {}
            _ => self.shared.calls.misunderstood(what, response),
        }
    }
}

/// Added to the id of a client, for the second client that it starts in a race.
const RACER_ID_OFFSET: u64 = 1_000;

impl IssuedToken {
    fn bearer(&self) -> Bearer {
        Bearer::Token { id: self.id, text: self.text.clone() }
    }

    /// Whether the token was revoked or has expired, in the state of a node.
    fn is_revoked_or_expired(&self, view: &View) -> bool {
        let state = view.state();
        match state.auth.token(self.id) {
            Some(token) => token.is_expired(state.log_time()),
            // A missing token is gone only if the node has already applied its creation.
            None => view.index() >= self.index,
        }
    }
}
