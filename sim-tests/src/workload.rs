//! Clients that read and write variables, by HTTP calls to any node.

mod keys;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use capstan_client::{
    IDEMPOTENCY_HEADER, INDEX_HEADER,
    cluster::{ErrorBody, VariableList, VariablePut},
};
use http::{Method, Request, Response, StatusCode, header};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};

use self::keys::{Answered, ComparableResponse};
use crate::{
    history::{Call, Listed, Operation, Outcome},
    net::{Net, NoResponse, Place},
    oracle::Oracle,
    trace::Trace,
};

/// A client waits this long for a response, which is longer than a node waits for an outcome.
const PATIENCE: Duration = Duration::from_secs(5);
/// A client sends a write at most this often under one idempotency key.
const ATTEMPTS_MAX: u32 = 4;
/// The probability that a client sends a write with a key through two nodes at once.
const TWICE_ODDS: f64 = 0.1;
/// The probability that a client reads its own write at once, through any node.
const READ_BACK_ODDS: f64 = 0.25;

/// The load of the clients.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    pub clients: u64,
    /// The number of variables that the clients share.
    pub keys: u64,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
}

/// The state that all clients share.
#[derive(Clone)]
pub struct Workload {
    net: Arc<Net>,
    oracle: Arc<Oracle>,
    trace: Arc<Trace>,
    history: Rc<RefCell<Vec<Operation>>>,
    /// Calls that got a response under a key.
    answered: Rc<RefCell<Vec<Answered>>>,
    /// The number of clients so far.
    clients: Rc<Cell<u64>>,
    is_closed: Rc<Cell<bool>>,
}

/// The way in which a call is sent.
#[derive(Debug, Clone, Default)]
struct Sending {
    /// With a key, the client may repeat the call.
    idempotency_key: Option<String>,
    /// Whether other calls use this key too.
    is_shared: bool,
}

pub struct Client {
    id: u64,
    /// Unique in the run. Values and keys contain it.
    number: u64,
    rng: SmallRng,
    workload: Workload,
    /// Counts its calls.
    calls: u64,
    /// The highest log index in its responses.
    index: u64,
    /// A revision from a response, for conditions.
    revision: u64,
    /// The probability that a write has an idempotency key, so that the client can repeat it.
    key_odds: f64,
}

impl Workload {
    pub fn new(net: Arc<Net>, oracle: Arc<Oracle>, trace: Arc<Trace>) -> Self {
        let (history, answered, clients, is_closed) = Default::default();
        Self { net, oracle, trace, history, answered, clients, is_closed }
    }

    /// A client whose choices follow from the seed.
    pub fn client(&self, id: u64, seed: u64) -> Client {
        self.clients.set(self.clients.get() + 1);
        Client {
            id,
            number: self.clients.get(),
            rng: SmallRng::seed_from_u64(seed),
            workload: self.clone(),
            calls: 0,
            index: 0,
            revision: 0,
            key_odds: 0.8,
        }
    }

    /// Each client stops after its current call.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
    }

    /// A repeated call must get the first response.
    fn check_same_answer(
        &self,
        call: &Call,
        idempotency_key: &str,
        first: &ComparableResponse,
        again: &ComparableResponse,
    ) {
        if first != again {
            let found =
                format!("{call:?} under {idempotency_key} was answered {first:?}, and then {again:?}");
            self.oracle.violated("a call that is made again under its key has the first answer", found);
        }
    }

    /// All calls. Those that have not ended have an unknown outcome.
    pub fn history(&self) -> Vec<Operation> {
        self.history.borrow().clone()
    }
}

/// The name of a variable.
pub fn key(number: u64) -> String {
    format!("key-{number}")
}

impl Client {
    /// Makes the client send all writes with an idempotency key.
    #[must_use]
    pub fn always_with_key(self) -> Self {
        Self { key_odds: 1.0, ..self }
    }

    /// Makes the client send each write once, to the given node.
    #[must_use]
    pub fn never_with_key(self) -> Self {
        Self { key_odds: 0.0, ..self }
    }

    /// Makes random calls until the workload is closed. One in ten tests idempotency keys, and the others are plain
    /// reads and writes.
    pub async fn run(mut self, load: Load) {
        while !self.workload.is_closed.get() {
            tokio::time::sleep(self.rng.random_range(Duration::ZERO..=load.think_max)).await;
            let key = key(self.rng.random_range(0..load.keys));
            match self.rng.random_range(0..40) {
                0..2 => self.repeat_earlier_call().await,
                2 => self.reuse_earlier_key().await,
                3 => self.race_under_one_key(&key).await,
                _ => {
                    let call = self.choose();
                    let node = self.workload.net.any(&mut self.rng);
                    let outcome = self.call(node, &key, call).await;
                    if matches!(outcome, Outcome::Put { .. }) && self.rng.random_bool(READ_BACK_ODDS) {
                        let node = self.workload.net.any(&mut self.rng);
                        self.call(node, &key, Call::Get).await;
                    }
                }
            }
        }
    }

    /// Makes one call, first through this node, and adds it to the history.
    pub async fn call(&mut self, node: Place, key: &str, call: Call) -> Outcome {
        self.calls += 1;
        let is_write = matches!(call, Call::Put { .. } | Call::Delete);
        let has_key = is_write && self.rng.random_bool(self.key_odds);
        let idempotency_key = has_key.then(|| format!("{}-{}", self.number, self.calls));
        self.call_as(node, key, call, &Sending { idempotency_key, is_shared: false }).await
    }

    /// Writes a unique value.
    pub(crate) async fn put_new(&mut self, node: Place, key: &str) -> Outcome {
        let value = self.new_value();
        self.call(node, key, Call::Put { value, if_revision: None }).await
    }

    /// Makes one call with the idempotency key of `sending`, and adds it to the history. Checks that the cluster
    /// reports a key as reused only if another call shares it.
    async fn call_as(&mut self, node: Place, key: &str, call: Call, sending: &Sending) -> Outcome {
        let history_position = self.begin(key, &call);
        let (outcome, index) = self.attempt(node, key, &call, sending).await;
        if outcome == Outcome::KeyReused && !sending.is_shared {
            let found = format!("{call:?} of {key}, {sending:?}");
            self.workload
                .oracle
                .violated("a key that was used for one call is refused to others only", found);
        }
        self.end(history_position, outcome.clone(), index);
        outcome
    }

    /// Adds a call to the history, with an unknown outcome and no return time yet. Returns its position.
    fn begin(&self, key: &str, call: &Call) -> usize {
        let mut history = self.workload.history.borrow_mut();
        history.push(Operation {
            client: self.id,
            key: key.to_owned(),
            call: call.clone(),
            invoked_us: self.workload.trace.now_us(),
            returned_us: u64::MAX,
            outcome: Outcome::Unknown,
            index: 0,
        });
        history.len() - 1
    }

    /// Records the outcome of the call at `history_position` in the history, the trace and the timeline. Remembers its
    /// log index and revision for later calls.
    fn end(&mut self, history_position: usize, outcome: Outcome, index: u64) {
        self.index = self.index.max(index);
        if let Outcome::Put { revision, .. } | Outcome::Found { revision, .. } = outcome {
            self.revision = revision;
        }

        let mut history = self.workload.history.borrow_mut();
        let operation = &mut history[history_position];
        operation.index = index;
        // A call with an unknown outcome may still take effect later, so it gets no return time.
        if outcome != Outcome::Unknown {
            operation.returned_us = self.workload.trace.now_us();
        }

        let description = format!("{} {:?} {outcome:?}", operation.key, operation.call);
        operation.outcome = outcome;
        self.workload.trace.event(0, "operation", &[self.id, index], description.as_bytes());
        self.workload.oracle.tell_about(&operation.key, || {
            let sent_secs = Duration::from_micros(operation.invoked_us).as_secs_f64();
            format!(
                "client {} gets its response from index {index} to a call of {sent_secs:.3} s: {description:.200}",
                self.id
            )
        });
    }

    fn choose(&mut self) -> Call {
        let value = self.new_value();
        match self.rng.random_range(0..20) {
            0..8 => Call::Put { value, if_revision: None },
            8..11 => Call::Put { value, if_revision: Some(self.revision) },
            11..13 => Call::Delete,
            13..17 => Call::Get,
            17 => Call::List,
            _ => Call::GetStale { at_least: self.index },
        }
    }

    /// Sends a call. Repeats a write with a key until its outcome is known or the attempts are used up. Returns the
    /// outcome, and the log index of the response or 0.
    async fn attempt(
        &mut self,
        first_node: Place,
        key: &str,
        call: &Call,
        sending: &Sending,
    ) -> (Outcome, u64) {
        let log_time_before = self.workload.oracle.committed_state().log_time();
        let idempotency_key = sending.idempotency_key.as_deref();
        let attempts = if idempotency_key.is_some() { ATTEMPTS_MAX } else { 1 };
        let mut node = first_node;
        let mut may_have_happened = false;
        for _ in 0..attempts {
            let uses_two_nodes = idempotency_key.is_some() && self.rng.random_bool(TWICE_ODDS);
            let mut nodes = vec![node];
            if uses_two_nodes {
                nodes.push(self.workload.net.any(&mut self.rng));
            }
            let net = &self.workload.net;
            let requests =
                nodes.into_iter().map(|node| net.http(node, request(key, call, idempotency_key), PATIENCE));

            // Keep the first definite result. If both nodes give one, their responses must be equal.
            let mut definite_result: Option<(Outcome, u64, ComparableResponse)> = None;
            for response in futures::future::join_all(requests).await {
                let (outcome, index) = match &response {
                    Ok(response) => self.outcome_of(call, response),
                    Err(NoResponse::Refused) => (Outcome::NotDone, 0),
                    Err(NoResponse::Silence) => (Outcome::Unknown, 0),
                };
                match (outcome, response) {
                    (Outcome::Unknown, _) => may_have_happened = true,
                    (Outcome::NotDone, _) | (_, Err(_)) => {}
                    (outcome, Ok(response)) => {
                        let comparable = ComparableResponse::new(&response);
                        match (&definite_result, idempotency_key) {
                            (Some((_, _, first_comparable)), Some(name)) => {
                                self.workload.check_same_answer(call, name, first_comparable, &comparable);
                            }
                            _ => definite_result = Some((outcome, index, comparable)),
                        }
                    }
                }
            }

            if let Some((outcome, index, comparable)) = definite_result {
                if outcome != Outcome::KeyReused {
                    self.remember_answer(log_time_before, key, call, sending, comparable);
                }
                return (outcome, index);
            }
            node = self.workload.net.any(&mut self.rng);
        }

        let outcome = if may_have_happened { Outcome::Unknown } else { Outcome::NotDone };
        (outcome, 0)
    }

    /// Returns the outcome that a response shows, and its log index or 0. An unexpected response is a violation, and
    /// its outcome is unknown.
    fn outcome_of(&self, call: &Call, response: &Response<Bytes>) -> (Outcome, u64) {
        let header_number = |name: &str| {
            let text = response.headers().get(name).and_then(|value| value.to_str().ok());
            text.and_then(|text| text.trim_matches('"').parse::<u64>().ok())
        };
        let index = header_number(INDEX_HEADER).unwrap_or(0);
        let is_read = matches!(call, Call::Get | Call::GetStale { .. });
        let list_outcome = |list: VariableList| {
            let variables = list.variables.into_iter();
            let listed = variables.map(|variable| Listed {
                key: variable.name,
                revision: variable.revision,
                size: variable.size,
            });
            let is_complete = list.next.is_none();
            is_complete.then(|| Outcome::Listed(listed.collect()))
        };

        let outcome = match (response.status(), call) {
            (status @ (StatusCode::OK | StatusCode::CREATED), Call::Put { .. }) => {
                let put: Option<VariablePut> = serde_json::from_slice(response.body()).ok();
                put.map(|put| Outcome::Put { revision: put.revision, created: status == StatusCode::CREATED })
            }
            (StatusCode::OK, Call::List) => {
                serde_json::from_slice(response.body()).ok().and_then(list_outcome)
            }
            (StatusCode::OK, _) if is_read => header_number(header::ETAG.as_str())
                .map(|revision| Outcome::Found { value: response.body().clone(), revision }),
            (StatusCode::NO_CONTENT, Call::Delete) => Some(Outcome::Deleted),
            (StatusCode::NOT_FOUND, Call::Delete | Call::Get | Call::GetStale { .. }) => {
                Some(Outcome::Absent)
            }
            (StatusCode::PRECONDITION_FAILED, Call::Put { .. }) => Some(Outcome::Mismatch),
            (StatusCode::UNPROCESSABLE_ENTITY, Call::Put { .. }) => Some(Outcome::KeyReused),
            (StatusCode::CONFLICT, Call::Put { .. }) => {
                let error: Option<ErrorBody> = serde_json::from_slice(response.body()).ok();
                error.filter(|error| error.code == "state_full").map(|_| Outcome::NotDone)
            }
            (StatusCode::GATEWAY_TIMEOUT, _) => Some(Outcome::Unknown),
            (
                StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::TOO_MANY_REQUESTS
                | StatusCode::INSUFFICIENT_STORAGE,
                _,
            ) => Some(Outcome::NotDone),
            _ => None,
        };
        let outcome = outcome.unwrap_or_else(|| {
            let found = format!("{call:?} was answered {} {:?}", response.status(), response.body());
            self.workload.oracle.violated("every answer is one that a client can act on", found);
            Outcome::Unknown
        });
        (outcome, index)
    }
}

/// Builds the HTTP request for a call about the variable `key`.
fn request(key: &str, call: &Call, idempotency_key: Option<&str>) -> Request<Bytes> {
    let (method, query, body) = match call {
        Call::Put { value, .. } => (Method::PUT, "", value.clone()),
        Call::Delete => (Method::DELETE, "", Bytes::new()),
        Call::Get | Call::List => (Method::GET, "", Bytes::new()),
        Call::GetStale { .. } => (Method::GET, "?consistency=stale", Bytes::new()),
    };
    let path = match call {
        Call::List => "/cluster/v1/variables".to_owned(),
        _ => format!("/cluster/v1/variables/{key}{query}"),
    };

    let mut request = Request::builder().method(method).uri(path);
    if let Call::GetStale { at_least } = call {
        request = request.header(INDEX_HEADER, *at_least);
    }
    if let Call::Put { if_revision: Some(revision), .. } = call {
        request = request.header(header::IF_MATCH, format!("\"{revision}\""));
    }
    if let Some(idempotency_key) = idempotency_key
        && !capstan_model::mutant!("idempotency-key-lost")
    {
        request = request.header(IDEMPOTENCY_HEADER, idempotency_key);
    }
    request.body(body).expect("its parts are legal")
}
