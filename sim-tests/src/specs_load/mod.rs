//! Clients that push, revert and read specs, and start requests from them, through any node.
//!
//! [`Calls::judge`] compares the responses to writes with the log at the end. Responses to reads are compared at
//! once with the state at their index. `history/spec_versions.rs` has the model of versions, and
//! `invariants/requests_keep_their_specs.rs` checks which specs a request was built from.

mod directories;
pub(crate) mod marked;
mod projects;

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_client::{
    cluster::{SpecText, SpecsList, SpecsPush, SpecsPushed},
    spin_cycle::Request as RequestBody,
};
use capstan_model::sometimes;
use http::{Method, Response, StatusCode, header};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use serde_json::json;

pub use self::directories::Directories;
use crate::{
    calls::{Answer, Bearer, Call, Calls, index_of},
    net::Net,
    oracle::{Observation, Oracle},
};

const PATH: &str = "/cluster/v1/specs";
/// The header with the version from which a request was built.
const SPECS_HEADER: &str = "x-capstan-specs";
/// The probability that a push has a mark that others use too. Its content may then be that of an older
/// version.
const COMMON_MARK_ODDS: f64 = 0.2;
/// The number of such marks.
const COMMON_MARKS: u64 = 3;
/// The probability that a push has wrong specs.
const WRONG_ODDS: f64 = 0.05;
/// The probability that a client reads the current version before it replaces it.
const LIST_FIRST_ODDS: f64 = 0.7;
/// The longest running time of a job in a marked request, in milliseconds.
const RUN_MS_MAX: u64 = 3_000;

/// The load of the clients that change specs, and whether nodes give their specs to a new cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SpecLoad {
    /// Whether each node has its own directory, and gives it to a new cluster, as real nodes do.
    pub is_seeded: bool,
    /// The number of clients. In a cluster without seeding, the first push brings the first specs.
    pub clients: u64,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// Whether two projects push too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_projects: bool,
}

impl SpecLoad {
    /// Generates the load of a run. In a fifth of the runs, nodes do not give their specs to a new cluster. Half of the
    /// runs have no clients that push specs.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let has_clients = rng.random_bool(0.5);
        Self {
            is_seeded: rng.random_bool(0.8),
            clients: if has_clients { rng.random_range(1..=3) } else { 0 },
            // Every node parses every version, which takes more CPU time than most other things.
            think_max: Duration::from_millis(2_000 << rng.random_range(0..4)),
            has_projects: has_clients && rng.random_bool(0.3),
        }
    }
}

/// The state that all these clients share.
#[derive(Clone)]
pub(crate) struct SpecClients {
    calls: Calls,
    specs_seed: u64,
    is_closed: Rc<Cell<bool>>,
}

impl SpecClients {
    pub(crate) fn new(net: Arc<Net>, oracle: Arc<Oracle>, specs_seed: u64) -> Self {
        Self { calls: Calls::new(net, oracle, "specs"), specs_seed, is_closed: Rc::default() }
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

    /// A client whose choices follow from the seed.
    pub(crate) fn client(&self, id: u64, seed: u64) -> SpecClient {
        let rng = SmallRng::seed_from_u64(seed);
        SpecClient { id, rng, shared: self.clone(), current: None, kept: Vec::new(), marks: 0 }
    }
}

pub(crate) struct SpecClient {
    id: u64,
    rng: SmallRng,
    shared: SpecClients,
    /// The newest version that it knows.
    current: Option<String>,
    /// The versions in the last list that it read.
    kept: Vec<String>,
    /// Counts its pushes and starts.
    marks: u64,
}

impl SpecClient {
    /// Calls until the workload is closed.
    pub(crate) async fn run(mut self, think_max: Duration) {
        while !self.shared.is_closed.get() {
            tokio::time::sleep(self.rng.random_range(Duration::ZERO..=think_max)).await;
            match self.rng.random_range(0..10) {
                0..3 => self.push().await,
                3 => self.revert().await,
                4..6 => self.list_versions().await,
                _ => self.start().await,
            }
        }
    }

    /// Pushes a version of the specs, on the condition that the version which this client knows is still current. A
    /// few pushes have a syntax error, and exactly those must get a 400.
    async fn push(&mut self) {
        if self.rng.random_bool(LIST_FIRST_ODDS) {
            self.list_versions().await;
        }
        self.marks += 1;
        let mark = match self.rng.random_bool(COMMON_MARK_ODDS) {
            true => format!("common-{}", self.rng.random_range(0..COMMON_MARKS)),
            false => format!("{}x{}", self.id, self.marks),
        };
        let files = marked::files(self.shared.specs_seed, &mark).into_iter();
        let mut files: Vec<SpecText> =
            files.map(|file| SpecText { path: file.path.to_string(), text: file.text.to_string() }).collect();
        let has_syntax_error = self.rng.random_bool(WRONG_ODDS);
        if has_syntax_error {
            files.push(SpecText { path: "wrong.yaml".to_owned(), text: "sequences: [".to_owned() });
        }

        let body = serde_json::to_string(&SpecsPush { files }).expect("wire types are plain data");
        let call = self.conditional(Call::new(Method::PUT, PATH).with_body(body));
        let Answer::Response(response) =
            self.shared.calls.write(&mut self.rng, &call, &Bearer::Everybody).await
        else {
            return;
        };
        if has_syntax_error != (response.status() == StatusCode::BAD_REQUEST) {
            self.shared.calls.misunderstood("a push", &response);
        }
        self.handle_push_response("a push", &response);
    }

    /// Reverts the specs to a random version from the last list that this client has read.
    async fn revert(&mut self) {
        if self.rng.random_bool(LIST_FIRST_ODDS) {
            self.list_versions().await;
        }
        let chosen = self.rng.random_range(0..self.kept.len().max(1));
        let Some(version) = self.kept.get(chosen).cloned() else { return };
        let call = self.conditional(Call::new(Method::POST, format!("{PATH}/{version}/revert")));
        let Answer::Response(response) =
            self.shared.calls.write(&mut self.rng, &call, &Bearer::Everybody).await
        else {
            return;
        };
        self.handle_push_response("a revert", &response);
    }

    /// Makes a call conditional on the version that this client regards as current.
    fn conditional(&self, call: Call) -> Call {
        match &self.current {
            Some(current) => call.with(header::IF_MATCH, &format!("\"{current}\"")),
            None => call.with(header::IF_NONE_MATCH, "*"),
        }
    }

    /// Remembers the new version after a push or a revert, and reports an unexpected status. `what` names the call.
    fn handle_push_response(&mut self, what: &str, response: &Response<Bytes>) {
        match response.status() {
            StatusCode::OK => match serde_json::from_slice::<SpecsPushed>(response.body()) {
                Ok(pushed) => self.current = Some(pushed.version),
                Err(_) => self.shared.calls.misunderstood(what, response),
            },
            StatusCode::PRECONDITION_FAILED => {
                sometimes!("a push finds newer specs than its sender knew");
            }
            // The version may be gone, or the node may not know it yet.
            StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST => {}
            _ => self.shared.calls.misunderstood(what, response),
        }
    }

    /// Lists the versions, and compares them with the state at the index in the response.
    async fn list_versions(&mut self) {
        let highest_seen_index = self.shared.calls.seen();
        let call = Call::new(Method::GET, PATH);
        let Answer::Response(response) = self.shared.calls.read(&mut self.rng, &call).await else { return };
        let list = serde_json::from_slice::<SpecsList>(response.body()).ok();
        let (Some(index), Some(list)) = (index_of(&response), list) else {
            return self.shared.calls.misunderstood("a list of specs", &response);
        };
        let oracle = self.shared.calls.oracle();
        if index < highest_seen_index {
            let found = format!("index {highest_seen_index} had been answered before, and then {index}");
            oracle.violated("an acknowledged push is seen by every later read", found);
        }

        let shown: Vec<(u64, String)> =
            list.versions.iter().map(|version| (version.number, version.version.clone())).collect();
        let stored = oracle.state_at(index).map(|state| {
            let versions = state.specs.versions().rev();
            versions.map(|version| (version.number.0, version.id.to_string())).collect::<Vec<_>>()
        });
        let newest_id = shown.first().map(|(_, id)| id);
        if stored.as_ref() != Some(&shown) || list.current.as_ref() != newest_id {
            let found = format!("index {index} has {stored:?}, and {list:?} was shown");
            oracle.violated("a list of specs is the state at its index", found);
        }

        self.current = list.current;
        self.kept = shown.into_iter().map(|(_, id)| id).collect();
    }

    /// Starts a marked request, and tells the oracle from which version of the specs the response says it was built.
    async fn start(&mut self) {
        self.marks += 1;
        let program_args =
            format!("{} 0 mark-{}-{}", self.rng.random_range(0..RUN_MS_MAX), self.id, self.marks);
        let body = json!({ "type": marked::MARKED, "args": { "cmd": "work", "args": program_args } });
        let call = Call::new(Method::POST, "/api/v1/requests").with_body(body.to_string());
        let Answer::Response(response) =
            self.shared.calls.write(&mut self.rng, &call, &Bearer::Everybody).await
        else {
            return;
        };
        match response.status() {
            StatusCode::CREATED => {
                let Ok(started) = serde_json::from_slice::<RequestBody>(response.body()) else {
                    return self.shared.calls.misunderstood("a start", &response);
                };
                let specs = response.headers().get(SPECS_HEADER).and_then(|value| value.to_str().ok());
                let oracle = self.shared.calls.oracle();
                oracle.observe(&Observation::StartTold { request: &started.id, specs });
            }
            // Without seeding, the cluster lacks this request until the first push. Otherwise the specs may
            // change too fast.
            StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND | StatusCode::CONFLICT => {}
            _ => self.shared.calls.misunderstood("a start", &response),
        }
    }
}
