//! Executes the running releases of compose stacks (ADR 76).
//!
//! Each release runs in attempts. An attempt claims the release, calls the API of this node with the rights of the
//! release's caller, and reports its log and its result. After a failover the next leader claims it.

use std::{cell::RefCell, collections::BTreeSet, future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_api::{Api, ReleaseAttempt};
use capstan_client::{Client, Transport, TransportBody, TransportError, cluster::ReleaseFailure};
use capstan_compose::release::attempt::{self, Journal};
use capstan_model::{
    machine::command::Command,
    processes::compose::command::{Report, StackAction, StackCommand},
};
use capstan_raft_store::{handle::ProposeOptions, ports::Entropy};
use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream::FuturesUnordered};
use http::{Request, Response};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use crate::actors::Tools;

/// The longest time from news to its report, and from a cancellation to the end of the attempt.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after an attempt that could not continue.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A release fails if the calls of all its attempts have failed for so long.
const RETRY_TIME_MAX: Duration = Duration::from_secs(10 * 60);
/// An attempt that has lasted so long has worked, so the next error begins a new series.
const WORKING_TIME: Duration = Duration::from_secs(60);

/// Runs one driver for each stack that has a running release, for one term. Returns when the store has stopped.
pub(super) async fn run(term: u64, tools: Tools) {
    let mut applied = tools.cluster.watch();
    let mut stacks_with_driver = BTreeSet::new();
    let mut drivers = FuturesUnordered::new();
    loop {
        for (stack, _) in tools.cluster.view().state().compose.runs() {
            if stacks_with_driver.insert(Arc::clone(stack)) {
                drivers.push(Driver { term, tools: &tools, stack: Arc::clone(stack) }.run());
            }
        }
        tokio::select! {
            biased;
            Some(stack) = drivers.next() => drop(stacks_with_driver.remove(&stack)),
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}

/// Executes the releases of one stack.
struct Driver<'a> {
    term: u64,
    tools: &'a Tools,
    stack: Arc<str>,
}

/// Why an attempt has ended without an error of its own.
enum AttemptEnd {
    /// Its stage has a result, or has changed.
    StageOver,
    /// A call has failed, and may work later.
    Interrupted,
}

impl Driver<'_> {
    /// Makes attempts until the stack has no running release, and then returns its name. After [`RETRY_TIME_MAX`] of
    /// failures, a transient error fails the release.
    async fn run(self) -> Arc<str> {
        let mut failing_since: Option<Instant> = None;
        while self.tools.cluster.view().state().compose.runs().any(|(name, _)| *name == self.stack) {
            let began = Instant::now();
            let is_last_attempt = failing_since.is_some_and(|since| since.elapsed() > RETRY_TIME_MAX);
            if let AttemptEnd::StageOver = self.attempt(is_last_attempt).await {
                failing_since = None;
                continue;
            }
            if failing_since.is_none() || began.elapsed() > WORKING_TIME {
                failing_since = Some(Instant::now());
            }
            sleep(RETRY_PAUSE).await;
        }
        self.stack
    }

    /// Claims the release, and executes it while [`Self::report`] commits its log and its result. A transient error
    /// only interrupts the attempt, unless it `is_last_attempt`.
    async fn attempt(&self, is_last_attempt: bool) -> AttemptEnd {
        let Tools { cluster, api, entropy, .. } = self.tools;
        let id = random(&**entropy);
        let Some(api) = api.get() else { return AttemptEnd::Interrupted };
        if cluster.view().state().is_held() {
            return AttemptEnd::Interrupted;
        }
        if !self.commit(StackAction::Claim { attempt: id, term: self.term }).await {
            return AttemptEnd::Interrupted;
        }
        let Some(claimed) = attempt::Attempt::of(cluster.view().state(), id) else {
            return AttemptEnd::StageOver;
        };
        tracing::info!(stack = %self.stack, release = claimed.number(), "executing a release");

        let client = client_of_attempt(api, id, entropy);
        let journal = claimed.journal();
        let result = RefCell::new(None);
        let has_ended = Notify::new();
        let work = async {
            let outcome = match Box::pin(claimed.execute(&client, &journal)).await {
                Err(error) if error.is_transient() && !is_last_attempt => {
                    tracing::info!(stack = %self.stack, %error, "a release continues after an error");
                    None
                }
                ended => Some(ended.map_err(|error| error.to_failure())),
            };
            result.replace(Some(outcome));
            has_ended.notify_one();
            // `report` ends the attempt, after it has committed the result.
            pending().await
        };
        tokio::select! {
            biased;
            end = self.report(id, &journal, &result, &has_ended) => end,
            end = work => end,
        }
    }

    /// Commits the new log lines periodically, until the attempt has ended or has lost its claim. `result` is `None`
    /// while the attempt runs, and `Some(None)` after a transient error.
    async fn report(
        &self,
        attempt: u128,
        journal: &Journal,
        result: &RefCell<Option<Outcome>>,
        has_ended: &Notify,
    ) -> AttemptEnd {
        loop {
            let _ = timeout(REPORT_INTERVAL, has_ended.notified()).await;
            if self.tools.cluster.view().state().compose.run_of(attempt).is_none() {
                return AttemptEnd::StageOver;
            }
            let result = result.take();
            let has_attempt_ended = result.is_some();
            let outcome = result.flatten();
            let is_stage_over = outcome.is_some();
            let is_reported = match journal.take_news(is_stage_over) {
                Some((lines, status)) => {
                    self.commit(StackAction::Report(Report { attempt, lines, status, outcome })).await
                }
                None => true,
            };
            if has_attempt_ended {
                return if is_stage_over && is_reported {
                    AttemptEnd::StageOver
                } else {
                    AttemptEnd::Interrupted
                };
            }
        }
    }

    async fn commit(&self, action: StackAction) -> bool {
        let command = Command::Stack(Box::new(StackCommand { stack: Arc::clone(&self.stack), action }));
        let proposed = self.tools.cluster.propose(command, ProposeOptions::progress()).await;
        proposed.is_ok_and(|committed| committed.reply.is_ok())
    }
}

/// The result of a stage; `None` after a transient error.
type Outcome = Option<Result<(), ReleaseFailure>>;

/// Returns a client for this node's own API that has the rights of the user who started a release or a restore. The
/// rights last as long as `attempt` may execute it.
pub(super) fn client_of_attempt(api: &Api, attempt: u128, entropy: &Arc<dyn Entropy>) -> Client {
    Client::over(Arc::new(OwnApi {
        api: api.clone(),
        attempt: ReleaseAttempt(attempt),
        entropy: Arc::clone(entropy),
    }))
}

/// Calls the API of this node as an attempt.
struct OwnApi {
    api: Api,
    attempt: ReleaseAttempt,
    entropy: Arc<dyn Entropy>,
}

impl Transport for OwnApi {
    fn send(
        &self,
        mut request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<TransportBody>, TransportError>> {
        request.extensions_mut().insert(self.attempt);
        let api = self.api.clone();
        async move { Ok(api.open(request).await.map(|body| body.map_err(|error| error.to_string()).boxed())) }
            .boxed()
    }

    fn random(&self) -> u128 {
        random(&*self.entropy)
    }
}

fn random(entropy: &dyn Entropy) -> u128 {
    u128::from(entropy.u64()) << 64 | u128::from(entropy.u64())
}
