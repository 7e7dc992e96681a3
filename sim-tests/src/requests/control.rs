//! Clients that control requests. They start requests with timeouts, growing waits and approvals. Then they
//! decide, pause, resume and retry them, and ask for dry runs.

pub(crate) mod cleaner;
pub(super) mod verdict;

use std::time::Duration;

use capstan_client::{
    cluster::{Decide, RequestDetail, RequestPlan},
    spin_cycle::State,
};
use capstan_model::sometimes;
use http::{Method, StatusCode};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Answer, Asked, RequestClient, RequestLoad, Requests, Start, specs};

/// The first number of such a client. Those of [`super`] have smaller ones. Tags contain these numbers, and
/// must be unique.
const FIRST_CLIENT: u64 = 500;
/// Added to the seed for their choices.
const CLIENTS: u64 = 0xc0de;
/// The longest running time of a process whose request has timeouts for everything.
const LONG_MAX: Duration = Duration::from_secs(60);
/// The kinds in which everything has a timeout.
const TIMED: [&str; 3] = ["release", "bounded", "signed"];
/// The kinds of requests that these clients start.
const KINDS: [&str; 7] =
    ["release", "bounded", "growing", "signed", "disputed", "spread", specs::DRAWN_CONTROL];
/// The kind that takes a list of items, and its longest list.
const WITH_ITEMS: &str = "spread";
const ITEMS_MAX: u64 = 5;
/// The probability that a decision names the try that its client saw.
const NAMES_TRY_ODDS: f64 = 0.5;
/// The probability of a pause before a decision, and the longest one. The try may have ended by then.
const THINKS_ODDS: f64 = 0.3;
const THOUGHT_MAX: Duration = Duration::from_secs(4);

/// The load of the clients.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ControlLoad {
    pub clients: u64,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// The probability that the processes of a request with timeouts run for up to a minute, so that a
    /// timeout ends them.
    pub long_odds: f64,
    pub mix: Mix,
}

/// The relative frequency of each kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mix {
    /// Starts a request.
    pub start: u32,
    /// Decides an approval.
    pub decide: u32,
    /// Pauses a request.
    pub pause: u32,
    /// Resumes a request.
    pub resume: u32,
    /// Retries a finished request. In files it has an older name.
    #[serde(rename = "go_on")]
    pub retry: u32,
    /// Asks for a dry run.
    pub plan: u32,
    /// Stops a request.
    pub stop: u32,
}

/// Old plans have no such clients.
impl Default for ControlLoad {
    fn default() -> Self {
        let mix = Mix { start: 1, decide: 1, pause: 1, resume: 1, retry: 1, plan: 1, stop: 1 };
        Self { clients: 0, think_max: Duration::from_secs(1), long_odds: 0.0, mix }
    }
}

impl ControlLoad {
    /// Four runs in ten have no such clients.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        if rng.random_bool(0.4) {
            return Self::default();
        }
        let mut weight = |odds_of_use, weight_max| {
            if rng.random_bool(odds_of_use) { rng.random_range(1..=weight_max) } else { 0 }
        };
        let mix = Mix {
            start: 6,
            decide: weight(0.8, 8),
            pause: weight(0.6, 3),
            resume: weight(0.6, 4),
            retry: weight(0.7, 4),
            plan: weight(0.3, 2),
            stop: weight(0.4, 2),
        };
        Self {
            clients: rng.random_range(1..=3),
            think_max: Duration::from_millis(1_000 << rng.random_range(0..3)),
            long_odds: if rng.random_bool(0.5) { 0.0 } else { rng.random_range(0.1..0.6) },
            mix,
        }
    }
}

/// A decision, as its client knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Decided {
    request: String,
    job: String,
    /// The try, if the decision names one.
    try_no: Option<u32>,
    approved: bool,
    /// Identifies the decision.
    comment: String,
    /// Whether it succeeded; `None` if the outcome is unknown.
    is_done: Option<bool>,
}

pub struct ControlClient {
    load: ControlLoad,
    caller: RequestClient,
    /// Counts its decisions.
    decided: u64,
}

impl Requests {
    /// All such clients of a run. Their choices follow from the seed.
    pub fn control_clients(&self, load: &ControlLoad, seed: u64, run_max: Duration) -> Vec<ControlClient> {
        let mut rng = SmallRng::seed_from_u64(seed ^ CLIENTS);
        let caller_load = RequestLoad {
            clients: load.clients,
            think_max: load.think_max,
            run_max,
            long_odds: load.long_odds,
            slots: 0,
        };
        let numbers = FIRST_CLIENT..FIRST_CLIENT + load.clients;
        numbers
            .map(|id| {
                let caller = self.client(id, rng.random(), &caller_load);
                ControlClient { load: load.clone(), caller, decided: 0 }
            })
            .collect()
    }
}

impl ControlClient {
    /// Calls until the workload is closed.
    pub async fn run(mut self) {
        let Mix { start, decide, pause, resume, retry, plan, stop } = self.load.mix;
        let weights = [start, decide, pause, resume, retry, plan, stop];
        while !self.caller.requests.is_closed.get() {
            let think = self.caller.rng.random_range(Duration::ZERO..=self.load.think_max);
            tokio::time::sleep(think).await;
            // Chooses the kind of call at random, in proportion to its weight.
            let mut draw: u32 = self.caller.rng.random_range(0..weights.iter().sum());
            let mut kind = 0;
            while draw >= weights[kind] {
                draw -= weights[kind];
                kind += 1;
            }
            match (kind, self.caller.choose_recent()) {
                (0, _) | (_, None) => self.start().await,
                (1, Some((place, id))) => self.decide(place, &id).await,
                (2, Some((_, id))) => self.pause_or_resume(&id, "pause").await,
                (3, Some((_, id))) => self.pause_or_resume(&id, "resume").await,
                (4, _) => self.retry().await,
                (5, _) => self.dry_run().await,
                (_, Some(known)) => self.caller.stop(known).await,
            }
        }
    }

    /// Starts a request of a random kind. Only a kind with timeouts gets processes that run for long.
    async fn start(&mut self) {
        let rng = &mut self.caller.rng;
        let program = match rng.random_range(0..8) {
            0 => "deaf",
            1..4 => "moody",
            _ => "work",
        };
        let kind = KINDS[rng.random_range(0..KINDS.len())];
        let is_long = rng.random_bool(self.load.long_odds) && TIMED.contains(&kind);
        let run_max = if is_long { LONG_MAX } else { self.caller.load.run_max };
        let run_time = rng.random_range(Duration::ZERO..run_max);
        let failure_count = if rng.random_bool(0.5) { rng.random_range(0..4) } else { 0 };
        let item_count = (kind == WITH_ITEMS).then(|| self.caller.rng.random_range(2..=ITEMS_MAX));
        self.caller.start_request(kind, program, (run_time, failure_count), item_count).await;
    }

    /// Approves or rejects the first waiting approval of a request, if there is one. Records the decision and its
    /// outcome in `decided`, for the checks at the end. `position` is the position of the request in `asked`.
    async fn decide(&mut self, position: usize, id: &str) {
        let Some(detail) = self.poll_request(position, id).await else { return };
        let Some(awaited) = detail.awaiting.first() else { return };
        let try_no = self.caller.rng.random_bool(NAMES_TRY_ODDS).then_some(awaited.try_no);
        if self.caller.rng.random_bool(THINKS_ODDS) {
            let thought = self.caller.rng.random_range(Duration::ZERO..=THOUGHT_MAX);
            tokio::time::sleep(thought).await;
        }

        self.decided += 1;
        let approved = self.caller.rng.random_bool(0.6);
        let comment = format!("word-{}-{}", self.caller.id, self.decided);
        let verb = if approved { "approve" } else { "reject" };
        let path = format!("/cluster/v1/requests/{id}/jobs/{}/{verb}", awaited.job_id);
        let decision_position = {
            let mut decided = self.caller.requests.decided.borrow_mut();
            let request = id.to_owned();
            let job = awaited.job_id.clone();
            let comment = comment.clone();
            decided.push(Decided { request, job, try_no, approved, comment, is_done: None });
            decided.len() - 1
        };

        let body = Decide { comment, try_no };
        let body = serde_json::to_string(&body).expect("wire types are plain data");
        let answer = self.caller.call(Method::POST, path, &body).await;
        let is_done = match answer {
            // The request was deleted, so the response does not tell whether the decision was stored.
            Answer::Response(response) if self.caller.is_trimmed(id, &response) => None,
            Answer::Response(response) => match response.status() {
                StatusCode::OK => Some(true),
                StatusCode::CONFLICT => {
                    sometimes!("a decision comes too late");
                    Some(false)
                }
                _ => {
                    self.caller.report_unexpected("a decision", &response);
                    None
                }
            },
            Answer::NotDone => Some(false),
            Answer::Unknown => None,
        };
        self.caller.requests.decided.borrow_mut()[decision_position].is_done = is_done;
    }

    /// Pauses or resumes a request.
    async fn pause_or_resume(&mut self, id: &str, verb: &str) {
        let answer = self.caller.call(Method::PUT, format!("/cluster/v1/requests/{id}/{verb}"), "").await;
        if let Answer::Response(response) = answer
            && !matches!(response.status(), StatusCode::OK | StatusCode::CONFLICT)
            && !self.caller.is_trimmed(id, &response)
        {
            self.caller.report_unexpected("a pause or its end", &response);
        }
    }

    /// Retries a request that has failed or was stopped, and records the new request in `asked`. One call in five
    /// only asks for a preview.
    async fn retry(&mut self) {
        let Some((tag, id)) = self.choose_failed() else { return };
        let path = format!("/cluster/v1/requests/{id}/retry");
        let rng = &mut self.caller.rng;
        let is_preview = rng.random_bool(0.2);
        // The running time of the last job of a `release`. Other kinds have no such arg.
        let args = match rng.random_bool(0.3) {
            true => json!({ "late": format!("{} 0 {tag}", rng.random_range(0..300)) }),
            false => json!({}),
        };
        let has_args = args != json!({});
        let body = json!({ "args": args, "preview": is_preview }).to_string();

        if is_preview {
            if let Answer::Response(response) = self.caller.call(Method::POST, path, &body).await
                && !(has_args && are_args_refused(response.status()))
                && !self.caller.is_trimmed(&id, &response)
            {
                self.caller.parse_or_report::<RequestPlan>("a preview of a retry", &response);
            }
            return;
        }

        let position = {
            let mut asked = self.caller.requests.asked.borrow_mut();
            asked.push(Asked { tag, start: Start::Unknown, end: None, retry_of: Some(id.clone()) });
            asked.len() - 1
        };
        let start = match self.caller.call(Method::POST, path, &body).await {
            Answer::Response(response) if has_args && are_args_refused(response.status()) => Start::NotDone,
            // The failed request may be deleted, or the new one, before the response.
            Answer::Response(response) if self.caller.may_be_trimmed(&response) => Start::Unknown,
            Answer::Response(response) => {
                let new_request = self.caller.parse_body::<RequestDetail>(&response);
                match new_request {
                    Some(new_request) if response.status() == StatusCode::CREATED => {
                        sometimes!(
                            "a retry keeps complete jobs",
                            new_request.jobs.iter().any(|job| job.kept)
                        );
                        Start::Done(new_request.id)
                    }
                    _ => {
                        self.caller.report_unexpected("a retry", &response);
                        Start::Unknown
                    }
                }
            }
            Answer::NotDone => Start::NotDone,
            Answer::Unknown => Start::Unknown,
        };
        self.caller.requests.asked.borrow_mut()[position].start = start;
    }

    async fn dry_run(&mut self) {
        let kind = KINDS[self.caller.rng.random_range(0..KINDS.len())];
        let mut body = json!({ "type": kind, "args": { "cmd": "work", "args": "0 0 planned" } });
        if kind == WITH_ITEMS {
            body["args"]["items"] = json!(["one", "two"]);
        }
        let path = "/cluster/v1/requests?dry_run".to_owned();
        let answer = self.caller.call(Method::POST, path, &body.to_string()).await;
        if let Answer::Response(response) = answer {
            self.caller.parse_or_report::<RequestPlan>("a dry run", &response);
        }
    }

    /// Reads a request, which must be there unless it was deleted. If it has ended, records its final state at
    /// `position` in `asked`.
    async fn poll_request(&mut self, position: usize, id: &str) -> Option<RequestDetail> {
        let answer = self.caller.call(Method::GET, format!("/cluster/v1/requests/{id}"), "").await;
        let Answer::Response(response) = answer else { return None };
        if self.caller.is_trimmed(id, &response) {
            return None;
        }
        let detail: RequestDetail = self.caller.parse_or_report("a read of a request", &response)?;
        let ends = [State::Complete, State::Fail, State::Stopped];
        if let Some(end) = ends.into_iter().find(|end| end.name() == detail.state) {
            self.caller.note_end(position, end);
        }
        Some(detail)
    }

    /// The tag and id of one of the newest requests that have failed or were stopped.
    fn choose_failed(&mut self) -> Option<(String, String)> {
        let asked = self.caller.requests.asked.borrow();
        let failed: Vec<_> = asked.iter().rev().filter_map(Asked::failed).take(super::RECENT_MAX).collect();
        let chosen = self.caller.rng.random_range(0..failed.len().max(1));
        failed.get(chosen).map(|(tag, id)| ((*tag).to_owned(), (*id).to_owned()))
    }
}

/// Whether the retry refuses its args, because no remaining job uses them or the request has no such args.
fn are_args_refused(status: StatusCode) -> bool {
    matches!(status, StatusCode::CONFLICT | StatusCode::BAD_REQUEST)
}
