//! The HTTP calls of one client, repeated at other nodes while their outcome is unknown.

use std::time::Duration;

use bytes::Bytes;
use capstan_client::{IDEMPOTENCY_HEADER, INDEX_HEADER};
use capstan_model::{sometimes, time::Timestamp};
use futures::future::join;
use http::{Method, Request, Response, StatusCode, header};
use rand::RngExt;
use serde::de::DeserializeOwned;

use super::{RequestClient, listing::Lifetimes};
use crate::{
    calls::index_of,
    net::{NoResponse, Place},
};

/// A client waits this long for a response. A stopped request needs less to end.
const PATIENCE: Duration = Duration::from_secs(5);
/// A client sends a call at most this often under one idempotency key.
const ATTEMPTS_MAX: u32 = 4;
/// The probability that a client sends a call with a key through two nodes at once.
const TWICE_ODDS: f64 = 0.1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    /// A linearizable read, as the setting says.
    Newest,
    /// The state of the node.
    Stale,
    /// The state of the node, once it has this index.
    From(u64),
}

impl RequestClient {
    /// Whether the response says that a request does not exist, because it was deleted.
    pub(super) fn is_trimmed(&self, id: &str, response: &Response<Bytes>) -> bool {
        let is_trimmed = response.status() == StatusCode::NOT_FOUND
            && self.requests.oracle.with_lifetimes(|lifetimes| lifetimes.is_trimmed(id));
        sometimes!("a client reads a deleted request", is_trimmed);
        is_trimmed
    }

    /// Whether the response says that a request does not exist, and some were deleted.
    pub(super) fn may_be_trimmed(&self, response: &Response<Bytes>) -> bool {
        response.status() == StatusCode::NOT_FOUND
            && self.requests.oracle.with_lifetimes(Lifetimes::any_trimmed)
    }

    /// Reads a request once, through any node. Checks that the response has at least the index that `freshness` asks
    /// for.
    pub(super) async fn read_request(&mut self, id: &str, freshness: Freshness) -> Answer {
        *self.requests.calls.borrow_mut() += 1;
        let node = self.requests.net.any(&mut self.rng);
        let query = if freshness == Freshness::Newest { "" } else { "?consistency=stale" };
        let mut call = request(&Method::GET, &format!("/api/v1/requests/{id}{query}"), None, "");
        if let Freshness::From(index) = freshness {
            call.headers_mut().insert(INDEX_HEADER, index.into());
        }
        let answer = self.attempt(node, call).await;
        if let (Answer::Response(response), Freshness::From(min_index)) = (&answer, freshness)
            && index_of(response) < Some(min_index)
        {
            let found = format!("index {min_index} was asked for, and {:?} answered", index_of(response));
            self.requests.oracle.violated("an answer is as fresh as it was asked for", found);
        }
        answer
    }

    /// Makes a call. Repeats it through other nodes while the outcome is unknown, if it has a key.
    pub(super) async fn call(&mut self, method: Method, path: String, body: &str) -> Answer {
        *self.requests.calls.borrow_mut() += 1;
        let key = (method != Method::GET).then(|| format!("{}-{}", self.id, self.requests.calls()));
        let mut may_have_happened = false;
        let started_at = self.requests.oracle.committed_state().log_time();
        for _ in 0..ATTEMPTS_MAX {
            let node = self.requests.net.any(&mut self.rng);
            let build_request = || request(&method, &path, key.as_deref(), body);
            let answer = if key.is_some() && self.rng.random_bool(TWICE_ODDS) {
                let second_node = self.requests.net.any(&mut self.rng);
                let both =
                    join(self.attempt(node, build_request()), self.attempt(second_node, build_request()))
                        .await;
                self.merge_duplicate_answers(both)
            } else {
                self.attempt(node, build_request()).await
            };
            match answer {
                Answer::Unknown => may_have_happened = true,
                Answer::NotDone => {}
                // If log time jumps, the cluster forgets the idempotency key. It then executes the repeat as a new
                // call, which conflicts with the effect of an earlier attempt.
                Answer::Response(response)
                    if may_have_happened
                        && response.status() == StatusCode::CONFLICT
                        && self.is_key_forgotten(started_at) =>
                {
                    return Answer::Unknown;
                }
                Answer::Response(response) => {
                    sometimes!("a repeated call gets an answer after an unknown outcome", may_have_happened);
                    return Answer::Response(response);
                }
            }
        }
        if may_have_happened { Answer::Unknown } else { Answer::NotDone }
    }

    fn is_key_forgotten(&self, begun: Timestamp) -> bool {
        let state = self.requests.oracle.committed_state();
        state.log_time().since(begun) >= state.settings.idempotency_window()
    }

    /// Merges the outcomes of two copies of one call. If both have a response, these must have the same status and
    /// id, so that the copies have not started two requests.
    fn merge_duplicate_answers(&self, both: (Answer, Answer)) -> Answer {
        match both {
            (Answer::Response(one), Answer::Response(other)) => {
                sometimes!("a call through two nodes at once is answered by both");
                let id = |response| self.parse_body::<serde_json::Value>(response)?.get("id").cloned();
                // The request may have been deleted between the two responses.
                let is_gone = self.may_be_trimmed(&one) || self.may_be_trimmed(&other);
                let differ = || one.status() != other.status() || id(&one) != id(&other);
                if !is_gone && differ() {
                    let found = format!(
                        "{} {:?}, and {} {:?}",
                        one.status(),
                        one.body(),
                        other.status(),
                        other.body()
                    );
                    self.requests.oracle.violated("copies of a call have one answer", found);
                }
                Answer::Response(one)
            }
            (Answer::Response(response), _) | (_, Answer::Response(response)) => Answer::Response(response),
            (Answer::NotDone, Answer::NotDone) => Answer::NotDone,
            (Answer::Unknown | Answer::NotDone, Answer::Unknown | Answer::NotDone) => Answer::Unknown,
        }
    }

    /// Sends a request to one node, and classifies the outcome. Also records the highest log index in any response.
    async fn attempt(&self, node: Place, request: Request<Bytes>) -> Answer {
        match self.requests.net.http(node, request, PATIENCE).await {
            Ok(response) => {
                let seen = &self.requests.seen;
                seen.set(seen.get().max(index_of(&response).unwrap_or(0)));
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

    /// Parses the body of a 200 response. Any other response is a violation, and returns `None`.
    pub(super) fn parse_or_report<T: DeserializeOwned>(
        &self,
        what: &str,
        response: &Response<Bytes>,
    ) -> Option<T> {
        if response.status() == StatusCode::OK
            && let Some(read) = self.parse_body(response)
        {
            return Some(read);
        }
        self.report_unexpected(what, response);
        None
    }

    pub(super) fn parse_body<T: DeserializeOwned>(&self, response: &Response<Bytes>) -> Option<T> {
        serde_json::from_slice(response.body()).ok()
    }

    pub(super) fn report_unexpected(&self, what: &str, response: &Response<Bytes>) {
        let found = format!("{what} was answered {} {:?}", response.status(), response.body());
        self.requests.oracle.violated("every answer is one that a client can act on", found);
    }
}

pub(super) enum Answer {
    /// The response says what happened.
    Response(Response<Bytes>),
    /// Nothing happened.
    NotDone,
    /// The outcome is unknown.
    Unknown,
}

/// Whether the node gave up a start, because other specs became current each time that it built the request.
pub(super) fn is_specs_conflict(response: &Response<Bytes>) -> bool {
    let says = |words: &[u8]| response.body().windows(words.len()).any(|part| part == words);
    response.status() == StatusCode::CONFLICT && says(b"built from other specs")
}

fn request(method: &Method, path: &str, key: Option<&str>, body: &str) -> Request<Bytes> {
    let mut request = Request::builder().method(method).uri(path);
    if !body.is_empty() {
        request = request.header(header::CONTENT_TYPE, "application/json");
    }
    if let Some(key) = key {
        request = request.header(IDEMPOTENCY_HEADER, key);
    }
    request.body(Bytes::copy_from_slice(body.as_bytes())).expect("its parts are legal")
}
