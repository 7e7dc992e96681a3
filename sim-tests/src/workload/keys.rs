//! Calls that repeat an earlier one under its idempotency key, at once or much later, and calls that use its
//! key for something else.
//!
//! A repeated call must get the first response, through any node and after any failover, for as long as the key
//! is remembered in log time.

use bytes::Bytes;
use capstan_model::time::Timestamp;
use http::{HeaderValue, Response, StatusCode, header};
use rand::RngExt;

use super::{Client, PATIENCE, Sending, request};
use crate::history::{Call, Outcome};

/// A call that got a response under a key.
#[derive(Debug, Clone)]
pub(super) struct Answered {
    /// The log time before the call.
    at: Timestamp,
    /// The variable.
    name: String,
    call: Call,
    idempotency_key: String,
    answer: ComparableResponse,
}

/// The part of a response that repeats must share. The index may differ, because it is that of the visible
/// state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ComparableResponse {
    status: StatusCode,
    etag: Option<HeaderValue>,
    body: Bytes,
}

impl ComparableResponse {
    pub(super) fn new(response: &Response<Bytes>) -> Self {
        Self {
            status: response.status(),
            etag: response.headers().get(header::ETAG).cloned(),
            body: response.body().clone(),
        }
    }
}

impl Client {
    /// Keeps a completed call for later repeats.
    pub(super) fn remember_answer(
        &self,
        at: Timestamp,
        name: &str,
        call: &Call,
        sending: &Sending,
        answer: ComparableResponse,
    ) {
        let Some(idempotency_key) = sending.idempotency_key.clone() else { return };
        let name = name.to_owned();
        let call = call.clone();
        let answered = Answered { at, name, call, idempotency_key, answer };
        self.workload.answered.borrow_mut().push(answered);
    }

    /// Repeats an earlier call of any client. It must get the same response, and have no effect.
    pub(super) async fn repeat_earlier_call(&mut self) {
        let Some(first) = self.random_answered_call() else { return };
        let node = self.workload.net.any(&mut self.rng);
        let again = request(&first.name, &first.call, Some(&first.idempotency_key));
        let Ok(response) = self.workload.net.http(node, again, PATIENCE).await else { return };
        let is_unavailable = matches!(
            response.status(),
            StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::INSUFFICIENT_STORAGE
                | StatusCode::TOO_MANY_REQUESTS
                | StatusCode::GATEWAY_TIMEOUT
        );
        if is_unavailable || !self.is_key_remembered(&first) {
            return;
        }
        self.workload.check_same_answer(
            &first.call,
            &first.idempotency_key,
            &first.answer,
            &ComparableResponse::new(&response),
        );
    }

    /// Writes another value under a used key. The cluster must refuse it, so it has no effect even if the
    /// response is lost.
    pub(super) async fn reuse_earlier_key(&mut self) {
        let Some(first) =
            self.random_answered_call().filter(|answered| matches!(answered.call, Call::Put { .. }))
        else {
            return;
        };
        let node = self.workload.net.any(&mut self.rng);
        let call = Call::Put { value: self.new_value(), if_revision: None };
        let sending = Sending { idempotency_key: Some(first.idempotency_key.clone()), is_shared: true };
        let history_position = self.begin(&first.name, &call);
        let (mut outcome, index) = self.attempt(node, &first.name, &call, &sending).await;

        if self.is_key_remembered(&first) {
            match outcome {
                Outcome::KeyReused | Outcome::NotDone => {}
                // The response was lost. The call has no effect in any case.
                Outcome::Unknown => outcome = Outcome::KeyReused,
                ref done => {
                    let found = format!("{call:?} under the key of {first:?} was answered {done:?}");
                    self.workload
                        .oracle
                        .violated("a key that was used for one call is refused to others", found);
                }
            }
        }
        self.end(history_position, outcome, index);
    }

    /// Writes two values under one key at the same time, through two nodes. At most one may have an effect.
    pub(super) async fn race_under_one_key(&mut self, name: &str) {
        let values = [self.new_value(), self.new_value()];
        let nodes = [0, 1].map(|_| self.workload.net.any(&mut self.rng));
        let idempotency_key = format!("race-{}-{}", self.number, self.calls);
        let sending = Sending { idempotency_key: Some(idempotency_key), is_shared: true };
        let mut clients = [0, 1].map(|_| self.workload.client(self.id, self.rng.random()));
        let [first, second] = &mut clients;
        let [first_call, second_call] = values.map(|value| Call::Put { value, if_revision: None });
        let outcomes = futures::join!(
            first.call_as(nodes[0], name, first_call.clone(), &sending),
            second.call_as(nodes[1], name, second_call.clone(), &sending)
        );
        if let (Outcome::Put { .. }, Outcome::Put { .. }) = outcomes {
            let found = format!("{first_call:?} and {second_call:?} have {outcomes:?}");
            self.workload.oracle.violated("of two calls under one key one has an effect", found);
        }
    }

    /// A unique value.
    pub(super) fn new_value(&mut self) -> Bytes {
        self.calls += 1;
        format!("{}-{}", self.number, self.calls).into()
    }

    /// A random earlier call with a response. `None` if there is none, or if its key may be forgotten.
    fn random_answered_call(&mut self) -> Option<Answered> {
        let answered = self.workload.answered.borrow();
        if answered.is_empty() {
            return None;
        }
        // Half of the calls are among the newest, which may still be in flight. The others are from any time.
        let newest = answered.len() - 1;
        let oldest = if self.rng.random_bool(0.5) { newest.saturating_sub(8) } else { 0 };
        let chosen = &answered[self.rng.random_range(oldest..=newest)];
        if self.is_key_remembered(chosen) { Some(chosen.clone()) } else { None }
    }

    /// Whether the key of this call cannot be forgotten yet.
    fn is_key_remembered(&self, first: &Answered) -> bool {
        let state = self.workload.oracle.committed_state();
        state.log_time().since(first.at) < state.settings.idempotency_window()
    }
}
