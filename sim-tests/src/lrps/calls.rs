//! The HTTP calls of a client of LRPs. It repeats a call with a key at other nodes while the outcome is
//! unknown.

use bytes::Bytes;
use capstan_client::IDEMPOTENCY_HEADER;
use capstan_model::sometimes;
use futures::future::join;
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, IF_MATCH},
};
use rand::RngExt;

use super::{LrpClient, Outcome};
use crate::{
    calls::index_of,
    net::{NoResponse, Place},
};

/// A client waits this long for a response.
const RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
/// A client sends a call at most this often under one idempotency key.
const ATTEMPTS_MAX: u32 = 4;
/// The probability that a call that changes something has a key.
const KEY_ODDS: f64 = 0.7;
/// The probability that a client sends a call with a key through two nodes at once.
const TWICE_ODDS: f64 = 0.1;

pub(super) struct Call {
    method: Method,
    path: String,
    body: String,
    /// The tag that the LRP must have.
    pub(super) if_match: Option<HeaderValue>,
    /// The time for which a domain stays fresh, in seconds.
    pub(super) max_age: Option<u64>,
}

pub(super) enum Answer {
    /// The response says what happened.
    Response(Response<Bytes>),
    /// Nothing happened.
    NotDone,
    /// The outcome is unknown.
    Unknown,
}

impl Call {
    pub(super) fn new(method: Method, path: String) -> Self {
        Self { method, path, body: String::new(), if_match: None, max_age: None }
    }

    pub(super) fn with_body(self, body: String) -> Self {
        Self { body, ..self }
    }

    fn request(&self, key: Option<&str>) -> Request<Bytes> {
        let mut request = Request::builder().method(&self.method).uri(&self.path);
        if !self.body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if let Some(key) = key {
            request = request.header(IDEMPOTENCY_HEADER, key);
        }
        if let Some(tag) = &self.if_match {
            request = request.header(IF_MATCH, tag);
        }
        if let Some(ttl) = self.max_age {
            request = request.header(CACHE_CONTROL, format!("max-age={ttl}"));
        }
        request.body(Bytes::copy_from_slice(self.body.as_bytes())).expect("its parts are legal")
    }
}

impl LrpClient {
    /// Reads once, through any node.
    pub(super) async fn read(&self, path: String) -> Answer {
        self.lrps.calls.set(self.lrps.calls.get() + 1);
        self.attempt(self.random_node(), Call::new(Method::GET, path).request(None)).await
    }

    /// Makes a call. Repeats it through other nodes while the outcome is unknown, if it has a key. Also
    /// returns whether it was sent only once.
    pub(super) async fn call(&self, call: &Call) -> (Answer, bool) {
        self.lrps.calls.set(self.lrps.calls.get() + 1);
        let has_key = self.rng.borrow_mut().random_bool(KEY_ODDS);
        let key = has_key.then(|| format!("lrp-{}-{}", self.id, self.lrps.calls.get()));
        let mut may_have_happened = false;
        for attempt in 1..=ATTEMPTS_MAX {
            let is_twice = has_key && self.rng.borrow_mut().random_bool(TWICE_ODDS);
            let new_request = || call.request(key.as_deref());
            let response = if is_twice {
                let first_copy = self.attempt(self.random_node(), new_request());
                let second_copy = self.attempt(self.random_node(), new_request());
                match join(first_copy, second_copy).await {
                    (Answer::Response(one), Answer::Response(other)) => {
                        self.compare(&one, &other);
                        Answer::Response(one)
                    }
                    (Answer::Response(one), _) | (_, Answer::Response(one)) => Answer::Response(one),
                    (Answer::NotDone, Answer::NotDone) => Answer::NotDone,
                    _ => Answer::Unknown,
                }
            } else {
                self.attempt(self.random_node(), new_request()).await
            };
            match response {
                Answer::Response(_) => {
                    sometimes!(
                        "a repeated call about an LRP gets an answer after an unknown outcome",
                        may_have_happened
                    );
                    let is_sent_once = attempt == 1 && !is_twice;
                    return (response, is_sent_once);
                }
                Answer::Unknown if !has_key => return (response, true),
                Answer::Unknown => may_have_happened = true,
                Answer::NotDone => {}
            }
        }
        let answer = if may_have_happened { Answer::Unknown } else { Answer::NotDone };
        (answer, false)
    }

    fn random_node(&self) -> Place {
        self.lrps.net.any(&mut self.rng.borrow_mut())
    }

    async fn attempt(&self, node: Place, request: Request<Bytes>) -> Answer {
        match self.lrps.net.http(node, request, RESPONSE_TIMEOUT).await {
            Ok(response) => match response.status() {
                StatusCode::GATEWAY_TIMEOUT => Answer::Unknown,
                StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::TOO_MANY_REQUESTS
                | StatusCode::INSUFFICIENT_STORAGE => Answer::NotDone,
                _ => Answer::Response(response),
            },
            Err(NoResponse::Refused) => Answer::NotDone,
            Err(NoResponse::Silence) => Answer::Unknown,
        }
    }

    /// Reports a violation if two copies of one call got different responses.
    fn compare(&self, one: &Response<Bytes>, other: &Response<Bytes>) {
        if (one.status(), one.body()) != (other.status(), other.body()) {
            let found =
                format!("{} {:?}, and {} {:?}", one.status(), one.body(), other.status(), other.body());
            self.lrps.oracle.violated("copies of a call have one answer", found);
        }
    }

    /// The outcome that a response shows.
    pub(super) fn outcome(&self, call: &Call, response: &Response<Bytes>) -> Outcome {
        match response.status() {
            StatusCode::OK | StatusCode::CREATED | StatusCode::NO_CONTENT => match index_of(response) {
                Some(index) => Outcome::Done(index),
                None => {
                    self.misunderstood(&call.path, response);
                    Outcome::Unknown
                }
            },
            StatusCode::NOT_FOUND | StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => {
                Outcome::Refused
            }
            _ => {
                self.misunderstood(&call.path, response);
                Outcome::Unknown
            }
        }
    }

    /// Reports a response that does not tell the client what to do.
    pub(super) fn misunderstood(&self, what: &str, response: &Response<Bytes>) {
        let found = format!("{what} was answered {} {:?}", response.status(), response.body());
        self.lrps.oracle.violated("every answer is one that a client can act on", found);
    }
}
