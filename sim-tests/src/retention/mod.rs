//! Deletes finished requests early, while clients change settings, and read lists by pages or as an export.
//!
//! `invariants/what_is_kept_stays.rs` checks the order of the deletions, and `trimmed_leave_nothing.rs` in
//! the model that they leave no rows. `requests/listing.rs` decides what lists must show.

mod keeper;

use std::{cell::Cell, collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};

use capstan_client::{NEXT_HEADER, cluster::ExportedRequest, spin_cycle::Request as RequestBody};
use capstan_model::sometimes;
use http::{Method, StatusCode};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};

pub(crate) use self::keeper::keep_few;
use crate::{
    calls::{Answer, Bearer, Call, Calls, index_of},
    net::Net,
    oracle::Oracle,
    requests::listing::{Lifetimes, Listing},
};

/// The longest page that a client asks for.
const PAGE_MAX: u64 = 7;
/// A client gives up after it has asked for a page this often.
const ATTEMPTS_MAX: u32 = 4;

/// The limits for finished requests, and the load of the clients that list them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetentionLoad {
    /// The run deletes requests beyond this number; `None` leaves it to the settings.
    pub kept: Option<u64>,
    /// The run deletes requests that are older; `None` leaves it to the settings.
    #[serde(with = "humantime_serde")]
    pub age: Option<Duration>,
    /// The number of clients that read lists and change settings.
    pub clients: u64,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
}

impl RetentionLoad {
    /// Generates the limits on the number and the age of finished requests, and the clients. At least half of the runs
    /// have no limits.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let is_on = rng.random_bool(0.5);
        let by_count = rng.random_bool(0.7);
        let by_age = rng.random_bool(0.5);
        let kept = 3 << rng.random_range(0..5);
        let age = Duration::from_secs(5 << rng.random_range(0..4));
        Self {
            kept: (is_on && by_count).then_some(kept),
            age: (is_on && by_age).then_some(age),
            clients: if rng.random_bool(0.5) { rng.random_range(1..=2) } else { 0 },
            think_max: Duration::from_millis(500 << rng.random_range(0..4)),
        }
    }

    /// Whether the run deletes requests before the settings would.
    pub(crate) fn keeps_few(&self) -> bool {
        self.kept.is_some() || self.age.is_some()
    }
}

/// The state that all these clients share.
#[derive(Clone)]
pub(crate) struct Readers {
    calls: Calls,
    is_closed: Rc<Cell<bool>>,
}

impl Readers {
    pub(crate) fn new(net: Arc<Net>, oracle: Arc<Oracle>) -> Self {
        Self { calls: Calls::new(net, oracle, "retention"), is_closed: Rc::default() }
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
    pub(crate) fn client(&self, seed: u64) -> Reader {
        Reader { rng: SmallRng::seed_from_u64(seed), shared: self.clone() }
    }
}

pub(crate) struct Reader {
    rng: SmallRng,
    shared: Readers,
}

impl Reader {
    /// Calls until the workload is closed.
    pub(crate) async fn run(mut self, think_max: Duration) {
        while !self.shared.is_closed.get() {
            tokio::time::sleep(self.rng.random_range(Duration::ZERO..=think_max)).await;
            match self.rng.random_range(0..8) {
                0 => self.change_setting().await,
                1..3 => self.export().await,
                _ => self.read_all_pages().await,
            }
        }
    }

    /// Changes the age limit or the size limit of the archive. The new limit is so high that no run reaches it.
    async fn change_setting(&mut self) {
        let (name, value) = match self.rng.random() {
            true => ("archive_days", self.rng.random_range(1..=30)),
            false => ("archive_requests_max", self.rng.random_range(1_000..=1_000_000)),
        };
        let call =
            Call::new(Method::PUT, format!("/cluster/v1/settings/{name}")).with_body(value.to_string());
        let answer = self.shared.calls.write(&mut self.rng, &call, &Bearer::Everybody).await;
        if let Answer::Response(response) = answer
            && response.status() != StatusCode::OK
        {
            self.shared.calls.misunderstood("a change of a setting", &response);
        }
    }

    /// Exports all requests, and compares them with the state at the index in the response.
    async fn export(&mut self) {
        let call = Call::new(Method::GET, "/cluster/v1/requests/export");
        let Some((index, bytes)) = self.shared.calls.stream(&mut self.rng, &call).await else { return };
        let lines = bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let parsed: Result<Vec<ExportedRequest>, _> = lines.map(serde_json::from_slice).collect();
        let oracle = self.shared.calls.oracle();
        match parsed {
            Ok(lines) => {
                let requests = lines
                    .into_iter()
                    .map(|exported| (exported.request.id, exported.request.state.name().to_owned()));
                let upto = oracle.committed_state().index();
                let listing = Listing { index, upto, requests: requests.collect() };
                if let Err(found) = oracle.with_lifetimes(|lifetimes| lifetimes.check(&listing)) {
                    oracle.violated("an export is the state at its index", found);
                }
            }
            Err(error) => oracle.violated("every line of an export can be read", error.to_string()),
        }
    }

    /// Reads the list by pages, each through any node. A request that exists all the time must be there, and
    /// none twice.
    async fn read_all_pages(&mut self) {
        let limit = self.rng.random_range(1..=PAGE_MAX);
        let mut listed_ids: Vec<String> = Vec::new();
        let mut first_index = None;
        let mut after = None;
        loop {
            let query = after.as_ref().map(|after| format!("&after={after}")).unwrap_or_default();
            let call = Call::new(Method::GET, format!("/api/v1/requests?limit={limit}{query}"));
            let Some((index, requests, next)) = self.page(&call).await else { return };
            first_index.get_or_insert(index);
            listed_ids.extend(requests);
            match next {
                Some(next) => after = Some(next),
                None => break,
            }
        }

        let oracle = self.shared.calls.oracle();
        let upto = oracle.committed_state().index();
        let any_trimmed = oracle.with_lifetimes(Lifetimes::any_trimmed);
        sometimes!(
            "a client reads a list by pages while requests are deleted",
            any_trimmed && listed_ids.len() > 7
        );
        let distinct_ids: BTreeSet<&str> = listed_ids.iter().map(String::as_str).collect();
        if distinct_ids.len() != listed_ids.len() {
            return oracle.violated("a list read by pages shows nothing twice", format!("{listed_ids:?}"));
        }

        let first = first_index.expect("a walk that ends has read a page");
        let missed = oracle.with_lifetimes(|lifetimes| {
            lifetimes.existing_throughout(first, upto).find(|id| !distinct_ids.contains(id.as_str()))
        });
        if let Some(missed) = missed {
            let found =
                format!("{missed} was there from index {first} to {upto}, and shown was {listed_ids:?}");
            oracle.violated("a list read by pages shows what is there all the time", found);
        }
    }

    /// Reads one page of the list, in up to `ATTEMPTS_MAX` attempts. Returns its log index, the ids of its requests,
    /// and the cursor of the next page, if there is one.
    async fn page(&mut self, call: &Call) -> Option<(u64, Vec<String>, Option<String>)> {
        for _ in 0..ATTEMPTS_MAX {
            let Answer::Response(response) = self.shared.calls.read(&mut self.rng, call).await else {
                continue;
            };
            let requests: Option<Vec<RequestBody>> = serde_json::from_slice(response.body()).ok();
            let (Some(index), Some(requests)) = (index_of(&response), requests) else {
                self.shared.calls.misunderstood("a page of requests", &response);
                return None;
            };
            let next = response.headers().get(NEXT_HEADER).and_then(|value| value.to_str().ok());
            let next = next.map(str::to_owned);
            return Some((index, requests.into_iter().map(|request| request.id).collect(), next));
        }
        None
    }
}
