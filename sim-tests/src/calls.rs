//! Calls of the clients that race with changes of tokens and specs.
//!
//! A client calls any node. It repeats a write under the same key at other nodes while the outcome is
//! unknown. [`Calls`] keeps the outcome of each write, and compares it with the log at the end.

use std::{
    cell::{Cell, RefCell},
    fmt,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use capstan_client::{IDEMPOTENCY_HEADER, INDEX_HEADER};
use capstan_model::auth::{Credential, token::TokenId};
use futures::future::join_all;
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};

use crate::{
    history::registers::Executed,
    ledger::Broken,
    net::{Anonymous, Item, Net, NoResponse, Opened, Place},
    oracle::Oracle,
    requests::listing::Lifetimes,
};

/// A client waits this long for a response, which is longer than a node waits for an outcome.
const PATIENCE: Duration = Duration::from_secs(5);
/// A client waits this long for the next piece of a response.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A client sends a write at most this often under one key.
const ATTEMPTS_MAX: u32 = 4;
/// The probability that a client sends a write through two nodes at once.
const TWICE_ODDS: f64 = 0.1;

/// The credentials of a call.
#[derive(Clone)]
pub(crate) enum Bearer {
    /// Those of all clients: none, or the token that the network adds.
    Everybody,
    /// None, even if the network adds a token to other calls.
    Nobody,
    Token {
        id: TokenId,
        /// The id and the secret.
        text: String,
    },
}

#[derive(Debug, Clone)]
pub(crate) struct Call {
    method: Method,
    path: String,
    body: String,
    headers: Vec<(HeaderName, HeaderValue)>,
}

pub(crate) enum Answer {
    /// The response says what happened.
    Response(Response<Bytes>),
    /// Nothing happened.
    NotDone,
    /// The outcome is unknown.
    Unknown,
}

/// The outcome of a write, as its client knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// It succeeded, and the response showed this index.
    Done(u64),
    Refused,
    /// The caller may not do it, or is unknown to the cluster.
    Denied,
    /// Nothing happened.
    NotDone,
    /// The outcome is unknown.
    Unknown,
}

struct RecordedWrite {
    /// The idempotency key of all its copies.
    key: String,
    what: String,
    bearer: Bearer,
    outcome: Outcome,
}

/// The state that the clients of one kind share.
#[derive(Clone)]
pub(crate) struct Calls {
    net: Arc<Net>,
    oracle: Arc<Oracle>,
    /// The prefix of their keys.
    kind: &'static str,
    writes: Rc<RefCell<Vec<RecordedWrite>>>,
    count: Rc<Cell<u64>>,
    /// The highest log index in any response.
    seen: Rc<Cell<u64>>,
    /// The nodes to call. An empty list stands for all.
    pub(crate) through: Vec<Place>,
}

impl Call {
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), body: String::new(), headers: Vec::new() }
    }

    pub(crate) fn with_body(self, body: String) -> Self {
        Self { body, ..self }
    }

    /// Adds a header. Panics if the value is not legal.
    pub(crate) fn with(mut self, name: HeaderName, value: &str) -> Self {
        self.headers.push((name, HeaderValue::try_from(value).expect("it is visible ASCII")));
        self
    }

    fn request(&self, bearer: &Bearer, key: Option<&str>) -> Request<Bytes> {
        let mut request = Request::builder().method(&self.method).uri(&self.path);
        if self.body.starts_with(['{', '[']) {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        if let Some(key) = key {
            request = request.header(IDEMPOTENCY_HEADER, key);
        }
        request = match bearer {
            Bearer::Everybody => request,
            Bearer::Nobody => request.extension(Anonymous),
            Bearer::Token { text, .. } => request.header(header::AUTHORIZATION, format!("Bearer {text}")),
        };
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        request.body(Bytes::copy_from_slice(self.body.as_bytes())).expect("its parts are legal")
    }
}

impl Calls {
    /// Creates the call history for one kind of client. `kind` is the prefix of its idempotency keys, so it must be
    /// unique.
    pub(crate) fn new(net: Arc<Net>, oracle: Arc<Oracle>, kind: &'static str) -> Self {
        Self {
            net,
            oracle,
            kind,
            writes: Rc::default(),
            count: Rc::default(),
            seen: Rc::default(),
            through: Vec::new(),
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.get()
    }

    /// The highest log index in any response so far. Later reads show at least this one.
    pub(crate) fn seen(&self) -> u64 {
        self.seen.get()
    }

    pub(crate) fn oracle(&self) -> &Oracle {
        &self.oracle
    }

    pub(crate) fn any_node(&self, rng: &mut SmallRng) -> Place {
        self.through.choose(rng).copied().unwrap_or_else(|| self.net.any(rng))
    }

    /// Reads once, through any node.
    pub(crate) async fn read(&self, rng: &mut SmallRng, call: &Call) -> Answer {
        self.read_through(self.any_node(rng), call, &Bearer::Everybody).await
    }

    /// Reads once, through this node.
    pub(crate) async fn read_through(&self, node: Place, call: &Call, bearer: &Bearer) -> Answer {
        self.count.set(self.count.get() + 1);
        self.attempt(node, call.request(bearer, None)).await
    }

    /// Reads a streamed response to its end, through any node. Returns the index in its head and all bytes, or
    /// `None` if no response came or it broke off.
    pub(crate) async fn stream(&self, rng: &mut SmallRng, call: &Call) -> Option<(u64, Vec<u8>)> {
        self.count.set(self.count.get() + 1);
        let request = call.request(&Bearer::Everybody, None);
        let (head, mut pieces) = match self.net.open(self.any_node(rng), request, PATIENCE).await.ok()? {
            Opened::Whole(response) if response.status() == StatusCode::OK => {
                return Some((index_of(&response)?, response.into_body().to_vec()));
            }
            // The node is overloaded or about to stop.
            Opened::Whole(_) => return None,
            Opened::GoesOn(head, pieces) => (head, pieces),
        };
        let mut body = Vec::new();
        loop {
            match tokio::time::timeout(SILENCE_MAX, pieces.next()).await.ok()? {
                Item::Piece(piece) => body.extend_from_slice(&piece),
                Item::End => return Some((index_of(&head)?, body)),
                Item::Broken => return None,
            }
        }
    }

    /// Writes under a new key. Repeats the call through another node while the outcome is unknown.
    pub(crate) async fn write(&self, rng: &mut SmallRng, call: &Call, bearer: &Bearer) -> Answer {
        self.count.set(self.count.get() + 1);
        let key = format!("{}-{}", self.kind, self.count.get());
        // The write is recorded before it is sent, as one with an unknown outcome.
        let position = {
            let mut writes = self.writes.borrow_mut();
            let what = format!("{} {}", call.method, call.path);
            let bearer = bearer.clone();
            writes.push(RecordedWrite { key: key.clone(), what, bearer, outcome: Outcome::Unknown });
            writes.len() - 1
        };

        let mut is_in_doubt = false;
        for _ in 0..ATTEMPTS_MAX {
            let copies = if rng.random_bool(TWICE_ODDS) { 2 } else { 1 };
            let nodes: Vec<Place> = (0..copies).map(|_| self.any_node(rng)).collect();
            let sent = nodes.into_iter().map(|node| self.attempt(node, call.request(bearer, Some(&key))));
            let mut responses = Vec::new();
            for answer in join_all(sent).await {
                match answer {
                    Answer::Response(response) => responses.push(response),
                    Answer::Unknown => is_in_doubt = true,
                    Answer::NotDone => {}
                }
            }
            if let Some(response) = self.choose_response(responses) {
                self.writes.borrow_mut()[position].outcome = self.outcome(call, &response, is_in_doubt);
                return Answer::Response(response);
            }
        }

        if is_in_doubt {
            return Answer::Unknown;
        }
        self.writes.borrow_mut()[position].outcome = Outcome::NotDone;
        Answer::NotDone
    }

    /// Chooses one of the responses to the copies of a call, and prefers one that came from the log. Reports a
    /// violation if two of those differ, because the log responds to a key only once.
    fn choose_response(&self, responses: Vec<Response<Bytes>>) -> Option<Response<Bytes>> {
        let statuses: Vec<StatusCode> = responses.iter().map(Response::status).collect();
        let mut from_log = statuses.iter().filter(|status| comes_from_log(**status));
        let first = from_log.next();
        if from_log.any(|other| Some(other) != first) {
            let found = format!("copies of one call were answered {statuses:?}");
            self.oracle.violated("copies of a call have one answer", found);
        }

        let chosen = statuses.iter().position(|status| comes_from_log(*status)).unwrap_or(0);
        responses.into_iter().nth(chosen)
    }

    /// Classifies the response to a write. `is_in_doubt` means that another copy of the call has an unknown outcome.
    /// That copy may have been executed, so a refusal that does not come from the log proves nothing.
    fn outcome(&self, call: &Call, response: &Response<Bytes>, is_in_doubt: bool) -> Outcome {
        match response.status() {
            status if status.is_success() => match index_of(response) {
                Some(index) => Outcome::Done(index),
                None => {
                    self.misunderstood(&call.path, response);
                    Outcome::Unknown
                }
            },
            status if is_in_doubt && !comes_from_log(status) => Outcome::Unknown,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Outcome::Denied,
            // The request may have ended and been deleted before the response.
            StatusCode::NOT_FOUND
                if call.method == Method::POST && self.oracle.with_lifetimes(Lifetimes::any_trimmed) =>
            {
                Outcome::Unknown
            }
            StatusCode::BAD_REQUEST
            | StatusCode::NOT_FOUND
            | StatusCode::CONFLICT
            | StatusCode::PRECONDITION_FAILED => Outcome::Refused,
            _ => {
                self.misunderstood(&call.path, response);
                Outcome::Unknown
            }
        }
    }

    /// Sends a request once, notes the log index of the response, and tells from its status whether anything
    /// happened.
    async fn attempt(&self, node: Place, request: Request<Bytes>) -> Answer {
        match self.net.http(node, request, PATIENCE).await {
            Ok(response) => {
                self.seen.set(self.seen.get().max(index_of(&response).unwrap_or(0)));
                match response.status() {
                    StatusCode::GATEWAY_TIMEOUT => Answer::Unknown,
                    StatusCode::SERVICE_UNAVAILABLE
                    | StatusCode::TOO_MANY_REQUESTS
                    | StatusCode::INSUFFICIENT_STORAGE => Answer::NotDone,
                    _ => Answer::Response(response),
                }
            }
            Err(NoResponse::Refused) => Answer::NotDone,
            Err(NoResponse::Silence) => Answer::Unknown,
        }
    }

    /// Reports a response that does not tell the client what to do.
    pub(crate) fn misunderstood(&self, what: &str, response: &Response<Bytes>) {
        let found = format!("{what} was answered {} {:?}", response.status(), response.body());
        self.oracle.violated("every answer is one that a client can act on", found);
    }

    /// Compares the outcomes that clients know with the commands that the log executed under their keys.
    pub(crate) fn judge(&self) {
        let window = self.oracle.committed_state().settings.idempotency_window();
        for recorded in &*self.writes.borrow() {
            let executed = self.oracle.with_registers(|registers| registers.executed(&recorded.key).to_vec());
            if let Err((what, found)) = check_write(recorded, &executed, window) {
                self.oracle.violated(what, found);
            }
        }
    }
}

/// Checks a write against the log. One that succeeded is there by the index in its response, and one that failed
/// is not. None is there twice while its key is remembered.
fn check_write(recorded: &RecordedWrite, executed: &[Executed], window: Duration) -> Result<(), Broken> {
    let RecordedWrite { key, what, bearer, outcome } = recorded;
    let found = || format!("{what} by {bearer:?} under {key} was told as {outcome:?}, and is {executed:?}");
    if !executed.iter().all(|command| bearer.matches_credential(command.credential)) {
        return Err(("a write is executed in the name of who asked for it", found()));
    }

    let successes: Vec<&Executed> = executed.iter().filter(|command| command.is_done).collect();
    let is_repeated = successes.windows(2).any(|pair| pair[1].at.since(pair[0].at) < window);
    let matches_outcome = match recorded.outcome {
        Outcome::Done(index) => successes.first().is_some_and(|first| first.index <= index),
        Outcome::Refused | Outcome::Denied | Outcome::NotDone => successes.is_empty(),
        Outcome::Unknown => true,
    };
    match outcome {
        _ if matches_outcome && !is_repeated => Ok(()),
        Outcome::Denied => Err(("who was denied a write has written nothing", found())),
        _ => Err(("a write is executed as its client was told, and once", found())),
    }
}

impl Bearer {
    /// Whether the log may store a command of this caller with this credential. The cluster's own commands
    /// have none.
    fn matches_credential(&self, stored: Option<Credential>) -> bool {
        match self {
            Self::Everybody => stored.is_some(),
            Self::Nobody => stored == Some(Credential::None),
            Self::Token { id, .. } => stored == Some(Credential::Token(*id)),
        }
    }
}

/// Leaves out the secret.
impl fmt::Debug for Bearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everybody => f.write_str("everybody"),
            Self::Nobody => f.write_str("nobody"),
            Self::Token { id, .. } => write!(f, "token {id}"),
        }
    }
}

/// Whether only the log gives this response. Then every copy of the call gets the same one.
fn comes_from_log(status: StatusCode) -> bool {
    status.is_success() || status == StatusCode::PRECONDITION_FAILED
}

/// The log index in the head of a response.
pub(crate) fn index_of<B>(response: &Response<B>) -> Option<u64> {
    response.headers().get(INDEX_HEADER)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use capstan_model::time::Timestamp;

    use super::*;

    #[test]
    fn a_write_happens_as_it_was_told_and_once() {
        let window = Duration::from_secs(10);
        let holds = |outcome, executions: &[(u64, u64, bool)]| {
            let recorded =
                RecordedWrite { key: "k".into(), what: String::new(), bearer: Bearer::Nobody, outcome };
            let executed = executions.iter().map(|(index, secs, is_done)| Executed {
                index: *index,
                at: Timestamp(secs * 1_000_000_000),
                is_done: *is_done,
                credential: Some(Credential::None),
            });
            check_write(&recorded, &executed.collect::<Vec<_>>(), window).is_ok()
        };
        assert!(holds(Outcome::Done(5), &[(5, 1, true)]) && holds(Outcome::Done(5), &[(4, 1, true)]));
        assert!(!holds(Outcome::Done(5), &[]) && !holds(Outcome::Done(5), &[(6, 1, true)]));
        assert!(!holds(Outcome::Done(5), &[(5, 1, false)]), "it was refused");
        assert!(!holds(Outcome::Done(5), &[(4, 1, true), (5, 2, true)]), "twice");
        assert!(holds(Outcome::Done(5), &[(4, 1, true), (5, 11, true)]), "its key was forgotten");
        for outcome in [Outcome::Refused, Outcome::Denied, Outcome::NotDone] {
            assert!(holds(outcome, &[]) && holds(outcome, &[(4, 1, false)]));
            assert!(!holds(outcome, &[(4, 1, true)]), "{outcome:?}");
        }
        assert!(holds(Outcome::Unknown, &[]) && holds(Outcome::Unknown, &[(4, 1, true)]));
        assert!(!holds(Outcome::Unknown, &[(4, 1, true), (5, 2, true)]), "twice");
    }

    #[test]
    fn a_write_is_stored_as_that_of_who_asked_for_it() {
        let id = TokenId([1; 8]);
        let other = TokenId([2; 8]);
        let bearer = Bearer::Token { id, text: String::new() };
        assert!(
            bearer.matches_credential(Some(Credential::Token(id)))
                && !bearer.matches_credential(Some(Credential::Token(other)))
        );
        assert!(
            !bearer.matches_credential(None) && !Bearer::Everybody.matches_credential(None),
            "the cluster itself asked for nothing"
        );
        assert!(
            Bearer::Nobody.matches_credential(Some(Credential::None))
                && !bearer.matches_credential(Some(Credential::None))
        );
    }
}
