//! One call: the client tries one node after the other until one responds or the time is up.
//!
//! A refused connection and the statuses 429 and 503 mean that nothing happened, so the client tries the next
//! node. After a lost connection, a timeout or the statuses 502 and 504 the write may have happened. Then the
//! client continues only if a repetition is harmless.

use std::{error::Error as _, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    Client, Consistency, ReadOptions,
    address::{Node, display_url},
    error::{CallError, Tried},
    tls,
};

/// An HTTP request that the client can send to any node.
#[derive(Debug, Clone)]
pub(super) struct HttpRequest {
    pub(super) method: Method,
    /// Absolute and percent-encoded.
    pub(super) path: String,
    pub(super) query: Vec<(&'static str, String)>,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    pub(super) repeat: Repeat,
    pub(super) target: Target,
    /// The longest wait for the beginning of a streamed response; `None` for that of the client's options.
    pub(super) begins_within: Option<Duration>,
    /// The time that a node may spend waiting for others, such as a registry. It extends each attempt.
    pub(super) extra_time: Duration,
}

/// Whether the client may repeat a call after an attempt that may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    /// A read, or a write that has the same effect when repeated.
    Harmless,
    /// A repetition would have another effect, or get another response.
    Harmful,
}

/// Whether an API call addresses the cluster or one node, which decides whether the client fails over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// The cluster: the client skips a node that cannot serve the call now.
    Cluster,
    /// The called node: its first response counts, whatever the status.
    Node,
}

/// A node's complete HTTP response, with the address of that node.
#[derive(Debug, Clone)]
pub(super) struct HttpResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    pub(super) address: String,
}

/// The result of an API call after all its attempts.
pub(super) struct Outcome {
    pub(super) result: Result<HttpResponse, CallError>,
    /// Whether an earlier attempt may already have taken effect.
    pub(super) repeated: bool,
}

/// The meaning of a status for the next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Final,
    NothingHappened,
    MayHaveHappened,
}

/// The cause of an attempt without a response.
pub(super) enum NoResponse {
    BeforeSending(String),
    AfterSending(String),
}

/// The results of the attempts so far.
#[derive(Default)]
pub(super) struct Attempts {
    tried: Vec<Tried>,
    refusal: Option<CallError>,
    location: Option<String>,
    may_have_taken_effect: bool,
}

/// The shortest and the longest pause between two rounds over the nodes. An election takes about a second, so
/// a longer pause, or the whole second that `Retry-After` must name, would only delay the first write after
/// it.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(25);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(400);

pub(super) const TOO_LATE: &str = "no response in time";

impl HttpRequest {
    pub(super) fn read(path: String, options: ReadOptions) -> Self {
        let mut call = Self::new(Method::GET, path, Repeat::Harmless);
        match options.consistency {
            Consistency::Default => {}
            Consistency::Linearizable => call.query.push(("consistency", "linearizable".to_owned())),
            Consistency::Stale => call.query.push(("consistency", "stale".to_owned())),
        }
        if let Some(index) = options.at_least {
            call.headers.insert(index_header(), HeaderValue::from(index));
        }
        call
    }

    pub(super) fn with_json(mut self, body: &impl Serialize) -> Self {
        let json = HeaderValue::from_static("application/json");
        self.headers.insert(header::CONTENT_TYPE, json);
        self.body = Bytes::from(serde_json::to_vec(body).expect("maps with string keys become JSON"));
        self
    }

    /// Adds `If-Match`, if a revision or version is given. The status is then 412 if the object has another one.
    pub(super) fn if_match(mut self, revision: Option<impl Into<u64>>) -> Self {
        if let Some(revision) = revision {
            let revision: u64 = revision.into();
            let tag = HeaderValue::try_from(format!("\"{revision}\"")).expect("digits in quotes are legal");
            self.headers.insert(header::IF_MATCH, tag);
        }
        self
    }

    pub(super) fn new(method: Method, path: String, repeat: Repeat) -> Self {
        Self {
            method,
            path,
            query: Vec::new(),
            headers: HeaderMap::new(),
            body: Bytes::new(),
            repeat,
            target: Target::Cluster,
            begins_within: None,
            extra_time: Duration::ZERO,
        }
    }
}

impl Client {
    /// Makes the call and returns its response, which has a status of success unless the call is about a node.
    pub(super) async fn call(&self, call: &HttpRequest) -> Result<HttpResponse, CallError> {
        self.call_reporting_retries(call).await.result
    }

    /// As [`Client::call`], and also returns whether an earlier attempt may have taken effect.
    pub(super) async fn call_reporting_retries(&self, call: &HttpRequest) -> Outcome {
        let started = Instant::now();
        let mut attempts = Attempts::default();
        match self.try_nodes(call, started, &mut attempts).await {
            Some(result) => Outcome { result, repeated: attempts.may_have_taken_effect },
            None => Outcome {
                repeated: attempts.may_have_taken_effect,
                result: Err(attempts.into_error(call, started.elapsed())),
            },
        }
    }

    /// Tries the nodes in turn until one responds. Returns `None` when the time is up or a repetition would do
    /// harm.
    async fn try_nodes(
        &self,
        call: &HttpRequest,
        started: Instant,
        attempts: &mut Attempts,
    ) -> Option<Result<HttpResponse, CallError>> {
        let deadline = started + self.options.timeout;
        let mut pause = PAUSE_MIN;
        loop {
            for node in self.nodes.in_order() {
                let time_left = deadline.saturating_duration_since(Instant::now());
                if time_left.is_zero() {
                    return None;
                }
                if let Some(result) = self.attempt(call, node, time_left, attempts).await {
                    return Some(result);
                }
                if attempts.may_have_taken_effect && call.repeat == Repeat::Harmful {
                    return None;
                }
            }
            let patience = if attempts.only_unreachable() {
                self.options.connect_patience
            } else {
                self.options.timeout
            };
            if started.elapsed() + pause >= patience {
                return None;
            }
            tokio::time::sleep(self.jittered(pause)).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Sends the call to one node. `None` means that another node may still respond.
    async fn attempt(
        &self,
        call: &HttpRequest,
        node: Node<'_>,
        time_left: Duration,
        attempts: &mut Attempts,
    ) -> Option<Result<HttpResponse, CallError>> {
        let address = display_url(node.url);
        let response = match self.send_in_time(call, node, time_left).await {
            Ok(response) => response,
            Err(no_response) => {
                attempts.note_no_response(address, no_response);
                return None;
            }
        };
        let verdict = if call.target == Target::Node { Verdict::Final } else { verdict(response.status) };
        if verdict != Verdict::Final {
            attempts.note_refused(response, verdict);
            return None;
        }
        self.nodes.prefer(node);
        let is_accepted = response.status.is_success() || call.target == Target::Node;
        Some(if is_accepted { Ok(response) } else { Err(response.refusal()) })
    }

    /// Sends the call, and waits for as long as one attempt may take. A client that waits for slow calls waits for all
    /// of `time_left`, the rest of the time of the call, as long as the node stays ready.
    async fn send_in_time(
        &self,
        call: &HttpRequest,
        node: Node<'_>,
        time_left: Duration,
    ) -> Result<HttpResponse, NoResponse> {
        let attempt_timeout = self.options.attempt_timeout;
        let may_wait_longer = self.waits_for_slow_calls && time_left > attempt_timeout;
        let time_max = if may_wait_longer { time_left } else { time_left.min(attempt_timeout) };
        // Both futures are large, and would otherwise be part of the future of every call.
        let sending = Box::pin(self.send(call, node, time_max + call.extra_time));
        if !may_wait_longer {
            return sending.await;
        }
        let giving_up = Box::pin(async {
            tokio::time::sleep(call.extra_time).await;
            self.await_unready(node).await;
        });
        tokio::select! {
            biased;
            response = sending => response,
            () = giving_up => Err(NoResponse::AfterSending(TOO_LATE.to_owned())),
        }
    }

    /// Returns once the node fails a readiness check. In each period of `attempt_timeout`, it calls `/ready` at half
    /// time, and evaluates the result at the end of the period.
    async fn await_unready(&self, node: Node<'_>) {
        let ready_check = HttpRequest::read("/ready".to_owned(), ReadOptions::default());
        let half = self.options.attempt_timeout / 2;
        loop {
            tokio::time::sleep(half).await;
            let (response, ()) = tokio::join!(self.send(&ready_check, node, half), tokio::time::sleep(half));
            if !response.is_ok_and(|response| response.status.is_success()) {
                return;
            }
        }
    }

    async fn send(
        &self,
        call: &HttpRequest,
        node: Node<'_>,
        timeout: Duration,
    ) -> Result<HttpResponse, NoResponse> {
        let exchange = async {
            let response = self.begin(call, node).await?;
            let status = response.status();
            let headers = response.headers().clone();
            Ok(HttpResponse { status, headers, body: response.body().await?, address: display_url(node.url) })
        };
        tokio::time::timeout(timeout, exchange).await?
    }

    /// The HTTP request for one node, without a timeout.
    pub(super) fn build_request(&self, call: &HttpRequest, node: Node<'_>) -> reqwest::RequestBuilder {
        let mut url = node.url.clone();
        url.set_path(&call.path);
        let mut headers = call.headers.clone();
        // Only Diego's API takes a user name and a password, and there they win over the token.
        let credentials = if call.path.starts_with("/v1/") { self.credentials.as_ref() } else { None };
        if let Some(credentials) = credentials.or(self.token.as_ref()) {
            headers.insert(header::AUTHORIZATION, credentials.clone());
        }
        let mut request = self.http.request(call.method.clone(), url);
        if let Some(project) = &self.project {
            request = request.header(capstan_types::PROJECT_HEADER, project.as_str());
        }
        request.query(&call.query).headers(headers).body(call.body.clone())
    }

    /// A write with an `Idempotency-Key`, which makes it safe to repeat. [`super::ClientOptions`] can turn
    /// keys off.
    pub(super) fn idempotent_write(&self, method: Method, path: String) -> HttpRequest {
        let mut call = HttpRequest::new(method, path, Repeat::Harmful);
        if self.options.idempotency_keys {
            let key = format!("{:032x}", self.random());
            let key = HeaderValue::try_from(key).expect("hexadecimal digits are legal");
            call.headers.insert(HeaderName::from_static("idempotency-key"), key);
            call.repeat = Repeat::Harmless;
        }
        call
    }

    /// Makes a read, and decodes the JSON of its response.
    pub(super) async fn read_json<T: DeserializeOwned>(
        &self,
        path: String,
        query: Vec<(&'static str, String)>,
        options: ReadOptions,
    ) -> Result<T, CallError> {
        let mut call = HttpRequest::read(path, options);
        call.query.extend(query);
        self.call(&call).await?.json()
    }
}

impl Attempts {
    pub(super) fn note_no_response(&mut self, address: String, no_response: NoResponse) {
        let failure = match no_response {
            NoResponse::BeforeSending(failure) => failure,
            NoResponse::AfterSending(failure) => {
                self.may_have_taken_effect = true;
                failure
            }
        };
        self.tried.push(Tried { address, failure });
    }

    /// Records an attempt that got an error response. If the call may have taken effect anyway, it also keeps the
    /// latest `Location` header, at which the caller can check that.
    pub(super) fn note_refused(&mut self, response: HttpResponse, verdict: Verdict) {
        if verdict == Verdict::MayHaveHappened {
            self.may_have_taken_effect = true;
            self.location = response.header(&header::LOCATION).or(self.location.take());
        }
        let (message, _) = response.message();
        let failure = format!("{message} (HTTP {})", response.status.as_u16());
        self.tried.push(Tried { address: response.address.clone(), failure });
        self.refusal = Some(response.refusal());
    }

    pub(super) fn only_unreachable(&self) -> bool {
        self.refusal.is_none() && !self.may_have_taken_effect
    }

    /// Returns the error of a call for which no attempt got a final response. A write that may have taken effect has
    /// an unknown outcome. Otherwise the last refusal counts, if there was one.
    pub(super) fn into_error(self, call: &HttpRequest, waited: Duration) -> CallError {
        let Self { tried, refusal, location, may_have_taken_effect } = self;
        if may_have_taken_effect && call.method != Method::GET {
            return CallError::UnknownOutcome { waited, location, tried };
        }
        match refusal {
            Some(refusal) => refusal,
            None if may_have_taken_effect || tried.is_empty() => CallError::Timeout { waited, tried },
            None => CallError::Unreachable { tried },
        }
    }
}

impl HttpResponse {
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, CallError> {
        serde_json::from_slice(&self.body).map_err(|source| CallError::Unreadable {
            status: self.status.as_u16(),
            address: self.address.clone(),
            source,
        })
    }

    /// The log index of the state that the response shows.
    pub(super) fn index(&self) -> Option<u64> {
        self.header(&index_header())?.parse().ok()
    }

    pub(super) fn header(&self, name: &HeaderName) -> Option<String> {
        Some(self.headers.get(name)?.to_str().ok()?.to_owned())
    }

    pub(super) fn refusal(&self) -> CallError {
        let (message, code) = self.message();
        CallError::Refused { status: self.status.as_u16(), code, message, address: self.address.clone() }
    }

    /// The message of an error in any shape of the three APIs, and its code if it has one.
    pub(super) fn message(&self) -> (String, Option<String>) {
        #[derive(Deserialize)]
        struct AnyError {
            message: String,
            #[serde(default)]
            code: Option<String>,
        }
        if let Ok(error) = serde_json::from_slice::<AnyError>(&self.body) {
            let code = error.code.or_else(|| self.header(&HeaderName::from_static("x-capstan-code")));
            return (error.message, code);
        }

        // Of any other body, the start of the first line serves as the message.
        let text = String::from_utf8_lossy(&self.body);
        let line = text.lines().next().unwrap_or_default().trim();
        let reason =
            if line.is_empty() { self.status.canonical_reason().unwrap_or("no reason given") } else { line };
        (reason.chars().take(300).collect(), None)
    }
}

pub(super) fn verdict(status: StatusCode) -> Verdict {
    match status {
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => Verdict::NothingHappened,
        StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => Verdict::MayHaveHappened,
        _ => Verdict::Final,
    }
}

/// Describes a failed attempt, and decides whether the HTTP request may have been sent.
pub(super) fn no_response(error: &reqwest::Error) -> NoResponse {
    let failure =
        if error.is_timeout() && !error.is_connect() { TOO_LATE.to_owned() } else { root_cause(error) };
    if error.is_connect() || error.is_builder() {
        NoResponse::BeforeSending(failure)
    } else {
        NoResponse::AfterSending(failure)
    }
}

/// The innermost cause, such as `connection refused`.
fn root_cause(error: &reqwest::Error) -> String {
    let mut cause = error.source();
    let mut text = error.to_string();
    while let Some(inner) = cause {
        text = tls::explained(inner).unwrap_or_else(|| inner.to_string());
        cause = inner.source();
    }
    text
}

pub(super) fn index_header() -> HeaderName {
    HeaderName::from_static("x-capstan-index")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_refusals_before_the_log_count_as_nothing_happened() {
        let cases = [
            (200, Verdict::Final),
            (404, Verdict::Final),
            (412, Verdict::Final),
            (429, Verdict::NothingHappened),
            (500, Verdict::Final),
            (502, Verdict::MayHaveHappened),
            (503, Verdict::NothingHappened),
            (504, Verdict::MayHaveHappened),
            (507, Verdict::Final),
        ];
        for (status, expected) in cases {
            assert_eq!(verdict(StatusCode::from_u16(status).expect("a status")), expected, "{status}");
        }
    }

    #[test]
    fn the_message_is_found_in_every_shape_of_error() {
        let cases: [(&str, &str, Option<&str>); 4] = [
            (r#"{"code":"not_found","message":"no variable a"}"#, "no variable a", Some("not_found")),
            (
                r#"{"message":"request x not found","requestId":"","httpStatus":404}"#,
                "request x not found",
                None,
            ),
            ("404 page not found\n", "404 page not found", None),
            ("", "Not Found", None),
        ];
        for (body, message, code) in cases {
            let response = HttpResponse {
                status: StatusCode::NOT_FOUND,
                headers: HeaderMap::new(),
                body: Bytes::from_static(body.as_bytes()),
                address: String::new(),
            };
            assert_eq!(response.message(), (message.to_owned(), code.map(str::to_owned)), "{body:?}");
        }
    }
}
