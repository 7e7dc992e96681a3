//! The clients of pipelines. They push specs with newer features, start requests from them, and stop, pause,
//! approve and retry these. Each load adds its specs and its own calls.

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{ids::RequestId, machine::state::State, requests::request::LiveRequest};
use http::{Method, Response, StatusCode, header};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    calls::{Answer, Bearer, Call, Calls},
    lock_load, secret_load,
    specs_load::marked,
    steps_load, trigger_load,
    worker_load::WorkerLoad,
    world::World,
};

/// Clients start nothing while this many requests are live, children included. So all of them end in time.
const LIVE_MAX: usize = 30;
/// The pause between two attempts to set up the cluster, or to settle it.
pub(crate) const AGAIN: Duration = Duration::from_millis(300);
/// The mark of the pushed specs. The clients of tokens start a marked request.
const MARK: &str = "of-pipelines";

/// The number of clients of each load.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PipelineLoad {
    pub steps: u64,
    pub locks: u64,
    pub secrets: u64,
    pub triggers: u64,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Steps,
    Locks,
    Secrets,
    Triggers,
}

impl PipelineLoad {
    /// Generates the numbers of clients. The kind `focus` gets two or three. Each other kind gets one in a quarter of
    /// the runs, and otherwise none.
    pub(crate) fn draw(rng: &mut SmallRng, focus: Kind) -> Self {
        let think_max = Duration::from_millis(700 << rng.random_range(0..3));
        let [steps, locks, secrets, triggers] = [Kind::Steps, Kind::Locks, Kind::Secrets, Kind::Triggers]
            .map(|kind| if kind == focus { rng.random_range(2..=3) } else { rng.random_bool(0.25).into() });
        Self { steps, locks, secrets, triggers, think_max }
    }

    pub fn is_on(&self) -> bool {
        self.clients().next().is_some()
    }

    fn clients(&self) -> impl Iterator<Item = Kind> + use<> {
        let counts = [
            (Kind::Steps, self.steps),
            (Kind::Locks, self.locks),
            (Kind::Secrets, self.secrets),
            (Kind::Triggers, self.triggers),
        ];
        counts.into_iter().flat_map(|(kind, count)| (0..count).map(move |_| kind))
    }
}

/// The state that all these clients share.
#[derive(Clone)]
pub(crate) struct Pipelines {
    pub(crate) world: World,
    pub(crate) calls: Calls,
    load: PipelineLoad,
    workers: WorkerLoad,
    specs_seed: u64,
    is_closed: Rc<Cell<bool>>,
}

pub(crate) struct PipelineClient {
    pub(crate) shared: Pipelines,
    pub(crate) rng: SmallRng,
    /// The requests that it has started.
    started: Vec<RequestId>,
}

impl Pipelines {
    /// Creates the shared state without any clients, for the calls at the end of a run.
    pub(crate) fn idle(world: World) -> Self {
        Self::new(world, PipelineLoad::default(), WorkerLoad::default(), 0)
    }

    pub(crate) fn new(world: World, load: PipelineLoad, workers: WorkerLoad, specs_seed: u64) -> Self {
        let calls =
            Calls::new(Arc::clone(&world.machines.net), Arc::clone(&world.machines.oracle), "pipelines");
        Self { world, calls, load, workers, specs_seed, is_closed: Rc::default() }
    }

    /// Pushes the specs, and runs all clients until they are closed.
    pub(crate) async fn run(self, seed: u64) {
        let mut first = self.client(seed);
        while !has_specs(&first.state()) && !self.is_closed.get() {
            tokio::time::sleep(AGAIN).await;
            if self.load.triggers > 0 {
                trigger_load::set_up(&mut first).await;
            }
            first.push().await;
        }
        let clients = self.load.clients().map(|kind| self.client(first.rng.random()).run(kind));
        futures::future::join_all(clients).await;
    }

    /// Each client stops after its current call.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
    }

    pub(crate) fn client(&self, seed: u64) -> PipelineClient {
        PipelineClient { shared: self.clone(), rng: SmallRng::seed_from_u64(seed), started: Vec::new() }
    }
}

impl PipelineClient {
    /// Makes random calls of this kind of load, with pauses between them, until the clients are closed.
    async fn run(mut self, kind: Kind) {
        while !self.shared.is_closed.get() {
            tokio::time::sleep(self.rng.random_range(Duration::ZERO..=self.shared.load.think_max)).await;
            let uses_existing_request = self.rng.random_bool(0.35) || self.state().requests.len() >= LIVE_MAX;
            match kind {
                _ if uses_existing_request => self.control_or_read_request().await,
                Kind::Steps => steps_load::act(&mut self).await,
                Kind::Locks => lock_load::act(&mut self).await,
                Kind::Secrets => secret_load::act(&mut self).await,
                Kind::Triggers => trigger_load::act(&mut self).await,
            }
        }
    }

    /// The newest state. Clients choose their calls by it, so that most calls have an effect.
    pub(crate) fn state(&self) -> State {
        self.shared.world.machines.oracle.committed_state()
    }

    /// Pushes the specs of the run, and those of its loads.
    pub(crate) async fn push(&mut self) {
        let Pipelines { load, workers, specs_seed, .. } = &self.shared;
        let mut files = marked::files(*specs_seed, MARK)
            .into_iter()
            .map(|file| (file.path.to_string(), file.text.to_string()))
            .collect::<Vec<_>>();
        files.extend(workers.specs());
        if load.steps > 0 {
            files.extend(steps_load::files(*specs_seed));
        }
        if load.locks > 0 {
            files.extend(lock_load::files());
        }
        if load.triggers > 0 {
            files.extend(trigger_load::files(&mut self.rng));
        }

        let files: Vec<Value> =
            files.iter().map(|(path, text)| json!({ "path": path, "text": text })).collect();
        let call =
            Call::new(Method::PUT, "/cluster/v1/specs").with_body(json!({ "files": files }).to_string());
        let call = match self.state().specs.current_id() {
            Some(current) => call.with(header::IF_MATCH, &format!("\"{current}\"")),
            None => call.with(header::IF_NONE_MATCH, "*"),
        };
        self.write(&call).await;
    }

    /// Starts a request with a `POST`.
    pub(crate) async fn start(&mut self, path: &str, body: &Value) {
        let response = self.write(&Call::new(Method::POST, path).with_body(body.to_string())).await;
        self.started.extend(response.and_then(|response| created(&response)));
    }

    /// Makes one random call about a request that this client has started: reads, retries, stops, pauses or resumes
    /// it, or decides on one of its approvals. It prefers live requests to the five newest of those that have ended.
    async fn control_or_read_request(&mut self) {
        let state = self.state();
        let (live, ended): (Vec<RequestId>, Vec<RequestId>) =
            self.started.iter().partition(|id| state.requests.get(id).is_some());
        let picks_live = !live.is_empty() && self.rng.random_bool(0.7);
        let candidates = if picks_live { &live } else { &ended[ended.len().saturating_sub(5)..] };
        let Some(id) = candidates.choose(&mut self.rng).copied() else { return };

        let path = format!("/cluster/v1/requests/{id}");
        let mut awaiting_approval = state.requests.family(id).flat_map(LiveRequest::awaiting);
        let is_paused = state.requests.get(&id).is_some_and(|live| live.control.paused.is_some());
        let (method, path) = match (self.rng.random_range(0..12), awaiting_approval.next()) {
            (0, _) => (Method::GET, path),
            (1, _) => (Method::GET, format!("{path}/outline")),
            (2, _) => (Method::GET, format!("{path}/tries")),
            _ if !picks_live => return self.start(&format!("{path}/retry"), &json!({})).await,
            (3, _) => (Method::PUT, format!("{path}/force-stop")),
            (4..6, _) => (Method::PUT, format!("/api/v1/requests/{id}/stop")),
            _ if is_paused => (Method::PUT, format!("{path}/resume")),
            (6..8, _) => (Method::PUT, format!("{path}/pause")),
            (8, Some(awaited)) => (Method::POST, format!("{path}/jobs/{}/reject", awaited.spec.id)),
            (_, Some(awaited)) => (Method::POST, format!("{path}/jobs/{}/approve", awaited.spec.id)),
            (_, None) => (Method::GET, format!("/api/v1/requests/{id}/log")),
        };
        self.send(&Call::new(method, path)).await;
    }

    /// Sends a call under an idempotency key until its outcome is known. The log must agree with the response.
    pub(crate) async fn write(&mut self, call: &Call) -> Option<Response<Bytes>> {
        let response = self.shared.calls.write(&mut self.rng, call, &Bearer::Everybody).await;
        self.check_response_status(call, response)
    }

    /// Sends a call once.
    pub(crate) async fn send(&mut self, call: &Call) -> Option<Response<Bytes>> {
        let response = self.shared.calls.read(&mut self.rng, call).await;
        self.check_response_status(call, response)
    }

    /// Returns the response, if there is one. A 400 or a server error is a violation, because these clients send only
    /// valid calls. But a node may lag, and so lack a request type or a secret.
    fn check_response_status(&self, call: &Call, answer: Answer) -> Option<Response<Bytes>> {
        let Answer::Response(response) = answer else { return None };
        let text = String::from_utf8_lossy(response.body());
        let is_missing = ["secret_missing", "no request type", "cannot find specs"]
            .iter()
            .any(|words| text.contains(words));
        let may_lag = is_missing && !text.contains("invalid_specs");
        let is_invalid = response.status() == StatusCode::BAD_REQUEST && !may_lag;
        if is_invalid || response.status().is_server_error() {
            self.shared.calls.misunderstood(&format!("{call:?}"), &response);
        }
        secret_load::check_response(self.shared.calls.oracle(), &response);
        Some(response)
    }
}

/// Whether the cluster has the pushed specs, and not only those of its first node.
fn has_specs(state: &State) -> bool {
    state
        .specs
        .current()
        .is_some_and(|version| state.specs.files(version).any(|(_, text)| text.contains(MARK)))
}

/// The id of the request that a call has created.
pub(crate) fn created(response: &Response<Bytes>) -> Option<RequestId> {
    if response.status() != StatusCode::CREATED {
        return None;
    }
    let body: Value = serde_json::from_slice(response.body()).ok()?;
    body["id"].as_str()?.parse().ok()
}
