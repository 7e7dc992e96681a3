//! Clients that start, read and stop requests, by HTTP calls to any node.
//!
//! Every request has its own tag in its args, by which [`verdict`] finds it later.

mod archive;
mod calls;
pub mod control;
pub(crate) mod listing;
pub(crate) mod specs;
pub(crate) mod verdict;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use capstan_client::spin_cycle::{JobLogEntry, Request as RequestBody, State};
use capstan_model::sometimes;
use http::{Method, StatusCode};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::task::JoinSet;

use self::{
    calls::{Answer, Freshness, is_specs_conflict},
    control::Decided,
    listing::Listing,
};
use crate::{calls::index_of, net::Net, oracle::Oracle};

/// The longest running time of a process.
const LONG_MAX: Duration = Duration::from_secs(30);
/// The same in a request with many jobs.
const CROWD_RUN_MAX: Duration = Duration::from_millis(400);
/// The longest list over which a request is expanded.
const ITEMS_MAX: u64 = 6;
/// A client chooses among this many of the newest requests, or stops them all at once.
const RECENT_MAX: usize = 8;

/// The kinds of requests in the specs.
const KINDS: [Kind; 7] = [
    Kind { name: "once", has_many_jobs: false, has_items: false },
    Kind { name: "again", has_many_jobs: false, has_items: false },
    Kind { name: "mixed", has_many_jobs: false, has_items: false },
    Kind { name: "nested", has_many_jobs: true, has_items: false },
    Kind { name: "fan", has_many_jobs: true, has_items: true },
    Kind { name: "choice", has_many_jobs: false, has_items: false },
    Kind { name: specs::DRAWN, has_many_jobs: true, has_items: false },
];

struct Kind {
    name: &'static str,
    /// Whether it has so many jobs that they must be short.
    has_many_jobs: bool,
    /// Whether it takes a list of items.
    has_items: bool,
}

/// The load of the clients.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestLoad {
    pub clients: u64,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// The longest running time of most processes.
    #[serde(with = "humantime_serde")]
    pub run_max: Duration,
    /// The probability that the processes of a request run for up to [`LONG_MAX`], so that crashes hit them.
    pub long_odds: f64,
    /// The number of jobs that a node runs at a time.
    pub slots: u32,
}

/// A request, as its client knows it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Asked {
    /// Identifies it before its id is known.
    tag: String,
    /// The outcome of the call that started it.
    start: Start,
    /// The final state, once a response has shown it.
    end: Option<State>,
    /// The finished request that it retries.
    retry_of: Option<String>,
}

impl Asked {
    /// Its tag and id, if it failed or was stopped.
    fn failed(&self) -> Option<(&str, &str)> {
        match (&self.start, self.end) {
            (Start::Done(id), Some(State::Fail | State::Stopped)) => Some((&self.tag, id)),
            _ => None,
        }
    }
}

/// The outcome of the call that starts a request.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Start {
    /// It is stored under this id.
    Done(String),
    /// Nothing was stored.
    NotDone,
    /// The outcome is unknown.
    Unknown,
}

/// The state that all clients of requests share.
#[derive(Clone)]
pub struct Requests {
    net: Arc<Net>,
    oracle: Arc<Oracle>,
    asked: Rc<RefCell<Vec<Asked>>>,
    decided: Rc<RefCell<Vec<Decided>>>,
    calls: Rc<RefCell<u64>>,
    /// The highest log index in any response.
    seen: Rc<Cell<u64>>,
    listings: Rc<RefCell<Vec<Listing>>>,
    is_closed: Rc<Cell<bool>>,
}

impl Requests {
    pub fn new(net: Arc<Net>, oracle: Arc<Oracle>) -> Self {
        let (asked, decided, calls, listings) = Default::default();
        Self { net, oracle, asked, decided, calls, seen: Rc::default(), listings, is_closed: Rc::default() }
    }

    pub fn calls(&self) -> u64 {
        *self.calls.borrow()
    }

    /// Each client stops after its current call.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
    }

    /// A client whose choices follow from the seed.
    pub fn client(&self, id: u64, seed: u64, load: &RequestLoad) -> RequestClient {
        let rng = SmallRng::seed_from_u64(seed);
        RequestClient { id, rng, load: load.clone(), requests: self.clone(), started: 0 }
    }
}

pub struct RequestClient {
    id: u64,
    rng: SmallRng,
    load: RequestLoad,
    requests: Requests,
    /// Counts the requests that it started.
    started: u64,
}

impl RequestClient {
    /// Calls until the workload is closed.
    pub async fn run(mut self) {
        while !self.requests.is_closed.get() {
            tokio::time::sleep(self.rng.random_range(Duration::ZERO..=self.load.think_max)).await;
            match (self.rng.random_range(0..10), self.choose_recent()) {
                (0..4, _) | (_, None) => self.start().await,
                (4, Some(known)) => self.stop(known).await,
                (5, Some(_)) => self.stop_many().await,
                (6, Some(known)) => self.read_log(known).await,
                (7, Some(_)) => self.list().await,
                (_, Some(known)) => self.poll_request(known).await,
            }
        }
    }

    /// Chooses one of the newest stored requests at random. Returns its position in `asked`, and its id.
    fn choose_recent(&mut self) -> Option<(usize, String)> {
        let newest = self.newest();
        let chosen = self.rng.random_range(0..newest.len().max(1));
        newest.into_iter().nth(chosen)
    }

    /// Returns the position in `asked` and the id of each of the newest requests whose creation was acknowledged. Older
    /// requests have mostly ended.
    fn newest(&self) -> Vec<(usize, String)> {
        let asked = self.requests.asked.borrow();
        let stored = asked.iter().enumerate().filter_map(|(position, asked)| match &asked.start {
            Start::Done(id) => Some((position, id.clone())),
            Start::NotDone | Start::Unknown => None,
        });
        stored.rev().take(RECENT_MAX).collect()
    }

    /// Starts a request of a random kind, with a random program, running time and number of failures.
    async fn start(&mut self) {
        let program = match self.rng.random_range(0..24) {
            0 => "missing",
            1..4 => "deaf",
            4..10 => "moody",
            10 => "killed",
            11 => "flood",
            12 => "daemon",
            13 => "forbidden",
            _ => "work",
        };
        let Kind { name, has_many_jobs, has_items } = KINDS[self.rng.random_range(0..KINDS.len())];
        let is_long = self.rng.random_bool(self.load.long_odds);
        let run_max = if has_many_jobs {
            CROWD_RUN_MAX.min(self.load.run_max)
        } else if is_long {
            LONG_MAX
        } else {
            self.load.run_max
        };
        let run_time = self.rng.random_range(Duration::ZERO..run_max);
        let failure_count = if self.rng.random_bool(0.4) { self.rng.random_range(0..4) } else { 0 };
        let item_count = self.rng.random_range(0..=ITEMS_MAX);
        self.start_request(name, program, (run_time, failure_count), has_items.then_some(item_count)).await;
    }

    /// Stops many requests at once, through any nodes.
    async fn stop_many(&mut self) {
        let mut stops = JoinSet::new();
        for known in self.newest() {
            let mut client = self.requests.client(self.id, self.rng.random(), &self.load);
            stops.spawn_local(async move { client.stop(known).await });
        }
        stops.join_all().await;
    }

    /// Starts a request whose processes run for `runs` and fail `fails` times. Returns its id if it is surely
    /// stored.
    pub async fn ask(&mut self, kind: &str, program: &str, runs: Duration, fails: u32) -> Option<String> {
        self.start_request(kind, program, (runs, fails), None).await
    }

    /// Starts a request whose processes run for `runs` and fail `fails` times, and records the outcome in `asked`.
    /// `items` is the length of the list, for the kinds that take one. Returns its id if it is surely stored.
    async fn start_request(
        &mut self,
        kind: &str,
        program: &str,
        (runs, fails): (Duration, u32),
        items: Option<u64>,
    ) -> Option<String> {
        self.started += 1;
        let tag = format!("tag-{}-{}", self.id, self.started);
        let position = {
            let mut asked = self.requests.asked.borrow_mut();
            asked.push(Asked { tag: tag.clone(), start: Start::Unknown, end: None, retry_of: None });
            asked.len() - 1
        };

        let program_args = format!("{} {fails} {tag}", runs.as_millis());
        let mut body = json!({ "type": kind, "args": { "cmd": program, "args": program_args } });
        if let Some(items) = items {
            body["args"]["items"] = (0..items).map(|item| format!("item-{item}")).collect();
        }
        let answer = self.call(Method::POST, "/api/v1/requests".to_owned(), &body.to_string()).await;

        let (start, id) = match answer {
            Answer::Response(response) => {
                let stored: Option<RequestBody> =
                    if response.status() == StatusCode::CREATED { self.parse_body(&response) } else { None };
                match stored {
                    Some(RequestBody { id, .. }) => (Start::Done(id.clone()), Some(id)),
                    // The request may have ended and been deleted before the response. Or the specs changed
                    // each time that the node built it, and an earlier attempt may still be under way.
                    None if self.may_be_trimmed(&response) || is_specs_conflict(&response) => {
                        (Start::Unknown, None)
                    }
                    None => {
                        self.report_unexpected("a start", &response);
                        (Start::Unknown, None)
                    }
                }
            }
            Answer::NotDone => (Start::NotDone, None),
            Answer::Unknown => (Start::Unknown, None),
        };
        self.requests.asked.borrow_mut()[position].start = start;
        id
    }

    /// Reads a request. It must be there, and if it had ended, it must still have the same end. A stale read
    /// may miss both, unless it asks for a later index.
    async fn poll_request(&mut self, (position, id): (usize, String)) {
        let freshness = match self.rng.random_range(0..10) {
            0..6 => Freshness::Newest,
            6..8 => Freshness::Stale,
            _ => Freshness::From(self.requests.seen.get()),
        };
        let ended_before = self.requests.asked.borrow()[position].end;
        let Answer::Response(response) = self.read_request(&id, freshness).await else { return };
        if freshness == Freshness::Stale && response.status() == StatusCode::NOT_FOUND {
            sometimes!("a stale read misses a request that was acknowledged");
            return;
        }
        if self.is_trimmed(&id, &response) {
            return;
        }
        let Some(request) = self.parse_or_report::<RequestBody>("a read of a request", &response) else {
            return;
        };

        let has_ended = matches!(request.state, State::Complete | State::Fail | State::Stopped);
        if !has_ended {
            if freshness == Freshness::Stale {
                sometimes!("a stale read misses the end of a request", ended_before.is_some());
                return;
            }
            if let Some(end) = ended_before {
                let seen = format!("request {id} was {end:?} and is {:?}", request.state);
                self.requests.oracle.violated("a request that has ended stays so", seen);
            }
            return;
        }
        self.note_end(position, request.state);
    }

    /// Records the final state that a response has shown for the request at this position in `asked`. A different
    /// earlier one is a violation.
    fn note_end(&self, position: usize, end: State) {
        let asked = &mut self.requests.asked.borrow_mut()[position];
        let before = asked.end.replace(end);
        if before.is_some_and(|before| before != end) {
            let seen = format!("it ended otherwise before, as {before:?}: {asked:?}");
            self.requests.oracle.violated("a request that has ended stays so", seen);
        }
    }

    async fn stop(&mut self, (_, id): (usize, String)) {
        let answer = self.call(Method::PUT, format!("/api/v1/requests/{id}/stop"), "").await;
        if let Answer::Response(response) = answer
            && response.status() != StatusCode::OK
            && !self.is_trimmed(&id, &response)
        {
            self.report_unexpected("a stop", &response);
        }
    }

    /// Lists all requests, and records the list, which is compared with the log at the end of the run.
    async fn list(&mut self) {
        let Answer::Response(response) = self.call(Method::GET, "/api/v1/requests".to_owned(), "").await
        else {
            return;
        };
        let index = index_of(&response);
        let listed = self.parse_or_report::<Vec<RequestBody>>("a list of requests", &response);
        if let (Some(index), Some(listed)) = (index, listed) {
            let requests =
                listed.into_iter().map(|request| (request.id, request.state.name().to_owned())).collect();
            let upto = self.requests.oracle.committed_state().index();
            self.requests.listings.borrow_mut().push(Listing { index, upto, requests });
        }
    }

    /// Reads the log of a request, and checks that no try is in it twice.
    async fn read_log(&mut self, (_, id): (usize, String)) {
        let answer = self.call(Method::GET, format!("/api/v1/requests/{id}/log"), "").await;
        let Answer::Response(response) = answer else { return };
        if self.is_trimmed(&id, &response) {
            return;
        }
        let Some(log) = self.parse_or_report::<Vec<JobLogEntry>>("a read of a log", &response) else {
            return;
        };
        let mut tries: Vec<_> = log.iter().map(|entry| (&entry.job_id, entry.try_no)).collect();
        tries.sort_unstable();
        if let Some(twice) = tries.windows(2).find(|pair| pair[0] == pair[1]) {
            let found = format!("the log of request {id} has {:?} twice", twice[0]);
            self.requests.oracle.violated("a try is logged once", found);
        }
    }
}
