//! Owners that update LRPs through any node: they apply, restart, promote, revert, scale and kill. Some
//! versions crash, and some find no room.
//!
//! `manifests.rs` generates the versions. `polls.rs` compares lists of endpoints and versions with the state at
//! their index, and `planned.rs` compares plans with the updates that follow in a calm cluster. [`Calls`]
//! compares the responses to writes with the log.
//!
//! `newest_apply_wins.rs`, `updates_keep_copies.rs`, `updates_end.rs` and `last_copies_are_kept.rs` in
//! `invariants/` check the updates themselves.

mod manifests;
mod planned;
mod polls;

use std::{cell::Cell, collections::BTreeMap, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_client::cluster::LrpApplied;
use capstan_model::{
    machine::state::State,
    processes::lrp::{desired::DesiredRecord, rollout},
};
use http::{Method, Response, StatusCode, header::IF_MATCH};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    calls::{Answer, Bearer, Call, Calls},
    net::Net,
    oracle::Oracle,
};

/// The probability that a change has a condition on the version that the client knows. Other clients may have
/// changed it meanwhile.
const IF_MATCH_ODDS: f64 = 0.3;
/// The probability that a client applies the same manifest again.
const AGAIN_ODDS: f64 = 0.15;

/// The load of the clients that update LRPs. The cells are those of [`crate::lrps::LrpLoad`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RolloutLoad {
    pub clients: u64,
    /// The number of LRPs that the clients share.
    pub names: u64,
    /// The most instances of an LRP.
    pub instances_max: u32,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// The most memory of an instance.
    pub memory_mb_max: u32,
    /// Whether nothing else happens in the cluster. Then one client compares each plan with the update that
    /// follows.
    pub is_calm: bool,
}

/// Old plans have no such clients.
impl Default for RolloutLoad {
    fn default() -> Self {
        Self {
            clients: 0,
            names: 1,
            instances_max: 1,
            think_max: Duration::from_secs(1),
            memory_mb_max: 0,
            is_calm: false,
        }
    }
}

impl RolloutLoad {
    /// A quarter of the runs has such clients.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        if rng.random_bool(0.25) { Self::draw_some(&mut rng) } else { Self::default() }
    }

    pub(crate) fn draw_some(rng: &mut SmallRng) -> Self {
        Self {
            clients: rng.random_range(1..=2),
            names: rng.random_range(1..=3),
            instances_max: rng.random_range(1..=4),
            think_max: Duration::from_millis(1_000 << rng.random_range(0..3)),
            memory_mb_max: 1 << rng.random_range(5..10),
            is_calm: false,
        }
    }
}

/// Whether an update waits for a promotion.
pub(crate) fn waits(state: &State, desired: &DesiredRecord) -> bool {
    rollout::status(state, desired, state.log_time()).is_some_and(|status| status.waits_for_promotion)
}

/// The state that these clients share.
#[derive(Clone)]
pub(crate) struct Rollouts {
    net: Arc<Net>,
    calls: Calls,
    is_closed: Rc<Cell<bool>>,
}

impl Rollouts {
    pub(crate) fn new(net: Arc<Net>, oracle: Arc<Oracle>) -> Self {
        Self { calls: Calls::new(Arc::clone(&net), oracle, "rollout"), net, is_closed: Rc::default() }
    }

    pub(crate) fn count(&self) -> u64 {
        self.calls.count()
    }

    /// Each client stops after its current call.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
    }

    /// Compares the responses with the log.
    pub(crate) fn judge(&self) {
        self.calls.judge();
    }

    /// The clients of a run. Their choices follow from the seed.
    pub(crate) fn clients(&self, load: &RolloutLoad, seed: u64) -> Vec<RolloutClient> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let client = |id| RolloutClient {
            id,
            rng: SmallRng::seed_from_u64(rng.random()),
            load: load.clone(),
            shared: self.clone(),
            marks: 0,
            known: BTreeMap::new(),
        };
        (1..=load.clients).map(client).collect()
    }
}

pub(crate) struct RolloutClient {
    id: u64,
    rng: SmallRng,
    load: RolloutLoad,
    shared: Rollouts,
    /// Counts its manifests.
    marks: u64,
    /// The version of each LRP in the last response, and the manifest that the client applied last.
    known: BTreeMap<String, (u32, Value)>,
}

impl RolloutClient {
    /// Makes random calls about random LRPs until the workload is closed. In a calm cluster it compares plans with
    /// their updates instead.
    pub(crate) async fn run(mut self) {
        if self.load.is_calm {
            return self.follow_plans().await;
        }
        while !self.shared.is_closed.get() {
            self.think().await;
            let guid = self.random_guid();
            match self.rng.random_range(0..24) {
                0..8 => self.apply_something(&guid).await,
                8 => self.change(&guid, "restart", &Value::Null).await,
                9..12 => self.change(&guid, "promote", &Value::Null).await,
                12..14 => {
                    let previous_version =
                        self.known.get(&guid).map(|(version, _)| version.saturating_sub(1));
                    let body = match previous_version {
                        Some(version) if version > 0 && self.rng.random_bool(0.5) => json!({ "to": version }),
                        _ => Value::Null,
                    };
                    self.change(&guid, "revert", &body).await;
                }
                14..17 => {
                    let instances = self.rng.random_range(0..=self.load.instances_max);
                    let body = json!({ "instances": instances }).to_string();
                    let call = Call::new(Method::PUT, format!("/v1/desired_lrps/{guid}")).with_body(body);
                    self.write(call).await;
                }
                17..19 => {
                    let index = self.rng.random_range(0..self.load.instances_max.max(1));
                    self.write(Call::new(Method::DELETE, format!("/v1/actual_lrps/{guid}/index/{index}")))
                        .await;
                }
                19 => {
                    self.write(Call::new(Method::DELETE, format!("/v1/desired_lrps/{guid}"))).await;
                }
                20 => self.poll_versions(&guid).await,
                _ => self.poll_endpoints(&guid).await,
            }
        }
    }

    async fn think(&mut self) {
        let pause = self.rng.random_range(Duration::ZERO..=self.load.think_max);
        tokio::time::sleep(pause).await;
    }

    fn random_guid(&mut self) -> String {
        format!("web-{}", self.rng.random_range(0..self.load.names.max(1)))
    }

    /// A string that no other manifest has.
    fn next_mark(&mut self) -> String {
        self.marks += 1;
        format!("v-{}-{}", self.id, self.marks)
    }

    /// Applies a manifest, mostly a new one.
    async fn apply_something(&mut self, guid: &str) {
        let is_again = self.rng.random_bool(AGAIN_ODDS);
        let mark = self.next_mark();
        let manifest = match self.known.get(guid) {
            Some((_, last_manifest)) if is_again => last_manifest.clone(),
            _ => manifests::draw(&mut self.rng, guid, &mark, &self.load),
        };
        self.apply(guid, manifest).await;
    }

    /// Applies a manifest, and returns the response if it was accepted.
    async fn apply(&mut self, guid: &str, manifest: Value) -> Option<LrpApplied> {
        let call = Call::new(Method::PUT, path(guid, "")).with_body(manifest.to_string());
        let call = self.maybe_conditional(guid, call);
        let applied = self.write_version(call).await?;
        self.known.insert(guid.to_owned(), (applied.version, manifest));
        Some(applied)
    }

    /// Restarts, promotes or reverts an LRP, as `how` says, and remembers the version in the response.
    async fn change(&mut self, guid: &str, how: &str, body: &Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let call = Call::new(Method::POST, path(guid, how)).with_body(body);
        let call = self.maybe_conditional(guid, call);
        if let Some(changed) = self.write_version(call).await
            && let Some((version, _)) = self.known.get_mut(guid)
        {
            *version = changed.version;
        }
    }

    /// Sometimes makes a call conditional on the version of the LRP that this client has seen last. Calm runs never do.
    fn maybe_conditional(&mut self, guid: &str, call: Call) -> Call {
        let has_condition = !self.load.is_calm && self.rng.random_bool(IF_MATCH_ODDS);
        match self.known.get(guid) {
            Some((version, _)) if has_condition => call.with(IF_MATCH, &format!("\"{version}\"")),
            _ => call,
        }
    }

    async fn write_version(&mut self, call: Call) -> Option<LrpApplied> {
        let response = self.write(call).await?;
        let applied = serde_json::from_slice(response.body()).ok();
        if applied.is_none() {
            self.shared.calls.misunderstood("a change of a version", &response);
        }
        applied
    }

    /// Writes, and returns the response if the call has succeeded.
    async fn write(&mut self, call: Call) -> Option<Response<Bytes>> {
        match self.shared.calls.write(&mut self.rng, &call, &Bearer::Everybody).await {
            Answer::Response(response) if response.status().is_success() => Some(response),
            _ => None,
        }
    }

    /// Reads through any node; `None` without a response, and for the status 404.
    async fn read(&mut self, path: String) -> Option<Response<Bytes>> {
        let call = Call::new(Method::GET, path);
        let Answer::Response(response) = self.shared.calls.read(&mut self.rng, &call).await else {
            return None;
        };
        match response.status() {
            StatusCode::OK => Some(response),
            StatusCode::NOT_FOUND => None,
            _ => {
                self.shared.calls.misunderstood("a read about an LRP", &response);
                None
            }
        }
    }
}

/// The path of an LRP, or of a change of it.
fn path(guid: &str, change: &str) -> String {
    match change {
        "" => format!("/cluster/v1/lrps/{guid}"),
        _ => format!("/cluster/v1/lrps/{guid}/{change}"),
    }
}
