//! Starts the user's request, decides its approvals, and waits for its end.
//!
//! `history` records what its steps did, and `findings` turns that into advice.

mod findings;
mod history;

use std::{collections::BTreeMap, time::Duration};

use capstan_invariants::claims::Try;
use capstan_model::{ids::RequestId, machine::state::State, requests::job::JobPhase};
use http::Method;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::history::SharedHistory;
use super::{
    api::ApiCall,
    fault::FaultInjector,
    input::Pipeline,
    seed::{RunContext, RunOutcome},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Without faults, a step for which no machine qualifies for this long will never start.
const NO_HOST_TIME_MAX: Duration = Duration::from_secs(10);

/// A request that has started.
pub(super) struct RequestTrial<'a> {
    context: RunContext<'a>,
    id: RequestId,
    history: SharedHistory,
    approvers_seed: u64,
}

/// What an approver will do.
struct Decision {
    at: Instant,
    verb: &'static str,
}

impl<'a> RequestTrial<'a> {
    /// Pushes the specs, and starts the request. The error is the message with which the cluster has rejected them.
    pub(super) async fn start(mut context: RunContext<'a>, pipeline: &Pipeline) -> Result<Self, String> {
        let world = context.world;
        let history = SharedHistory::default();
        world.machines.oracle.add(Box::new(history.clone()));
        let server = world.machines.net.any(&mut context.rng);

        let files: Value =
            pipeline.files.iter().map(|(path, text)| json!({ "path": path, "text": text })).collect();
        let push = ApiCall::new(Method::PUT, "/cluster/v1/specs").only_creating();
        push.with_body(&json!({ "files": files })).send(world, server).await?;

        let body = json!({ "type": pipeline.request_type, "args": pipeline.args });
        let created =
            ApiCall::new(Method::POST, "/api/v1/requests").with_body(&body).send(world, server).await?;
        let id = created["id"].as_str().and_then(|id| id.parse().ok()).expect("a new request has an id");
        let approvers_seed = context.rng.random();
        Ok(Self { context, id, history, approvers_seed })
    }

    /// Injects the fault and decides approvals until the request ends or the trial gives up. Returns what the request
    /// did.
    pub(super) async fn observe(self) -> RunOutcome {
        let injector = FaultInjector::starting_now();
        let obstacle = tokio::select! {
            biased;
            never = self.context.disturb_then_wait_forever(&injector) => never,
            never = self.decide_approvals() => never,
            obstacle = self.await_end(&injector) => obstacle,
        };
        let fault = injector.injected();
        let outcome =
            findings::outcome(&self.history.lock(), self.id, fault.map(|fault| fault.kind), obstacle);
        RunOutcome { fault, duration: injector.elapsed(), ..outcome }
    }

    /// Waits for the end of the request, and returns `None` then. If the trial gives up before, it returns the reason.
    async fn await_end(&self, injector: &FaultInjector) -> Option<String> {
        let time_max = self.context.run.time_max();
        let is_faultless = self.context.run.baseline().is_none();
        let mut had_hosts_at = Instant::now();
        loop {
            let state = self.context.world.machines.oracle.committed_state();
            let has_ended = state.requests.get(&self.id).is_none();
            if has_ended {
                return None;
            }
            let lack_of_host = self.lack_of_host(&state);
            if lack_of_host.is_none() {
                had_hosts_at = Instant::now();
            }
            let is_hopeless = is_faultless && had_hosts_at.elapsed() > NO_HOST_TIME_MAX;
            if is_hopeless || injector.elapsed() > time_max {
                let limit = humantime::format_duration(Duration::from_secs(time_max.as_secs()));
                return lack_of_host.or_else(|| Some(format!("it has not ended after {limit}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Why no machine can run one of the steps that are due.
    fn lack_of_host(&self, state: &State) -> Option<String> {
        let mut root_and_descendants = state.requests.iter().filter(|request| request.root() == self.id);
        root_and_descendants.find_map(|request| {
            let mut ready_jobs =
                request.chain().places().filter(|job| request.job_at(*job).phase == JobPhase::Ready);
            ready_jobs.find_map(|job| {
                let reason = state.why_no_host(&request.policy.part(job)?.needs)?;
                Some(format!("step {} waits: {reason}", request.chain().job(job).name))
            })
        })
    }

    /// Decides each approval after the duration of its stand-in. A stand-in that fails rejects it.
    async fn decide_approvals<T>(&self) -> T {
        let world = self.context.world;
        let mut rng = SmallRng::seed_from_u64(self.approvers_seed);
        let mut decisions: BTreeMap<Try, Decision> = BTreeMap::new();
        loop {
            let state = world.machines.oracle.committed_state();
            for live in state.requests.iter() {
                for approval in live.awaiting() {
                    let request = live.id();
                    let job = approval.spec.id;
                    let decision = decisions.entry((request, job, approval.try_no));
                    let decision = decision.or_insert_with(|| self.decide(&approval.spec.name, &mut rng));
                    if decision.at <= Instant::now() {
                        let path = format!("/cluster/v1/requests/{request}/jobs/{job}/{}", decision.verb);
                        ApiCall::new(Method::POST, path).send_to_leader(world).await;
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn decide(&self, step: &str, rng: &mut SmallRng) -> Decision {
        let stand_ins = &self.context.run.stand_ins;
        let stand_in = stand_ins.programs.steps.get(step).cloned().unwrap_or_default();
        let verb = if stand_ins.fails(stand_in.failure_rate, rng) { "reject" } else { "approve" };
        Decision { at: Instant::now() + stand_in.takes, verb }
    }
}
