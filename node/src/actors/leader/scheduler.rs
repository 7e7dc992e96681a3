//! The leader's scheduler: copies the triggers of the current specs into the state, and starts their requests.
//!
//! It keeps nothing that matters. Each command names the due time or the end that it serves, so apply refuses
//! the repeats of another leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_api::{SpecsError, build_request, generate_request_id};
use capstan_model::{
    failpoint,
    machine::{command::Command, rejection::Rejection, state::State, versions},
    requests::{
        build::graph::{BuildError, BuiltRequest},
        command::CreateWithTerms,
        json::JsonText,
        spec::Specs,
        spec_store::SpecsId,
        steps::{Scope, url_of_request},
        triggers::{
            self, Cause, DeclaredTrigger, Fire, Overlap, PendingStart, Schedule, TriggerCommand,
            TriggerSource,
        },
    },
    time::Timestamp,
};
use capstan_raft_store::{
    handle::{ProposeError, ProposeOptions, View},
    runtime,
};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{liveness::is_server_missing, proposals};
use crate::actors::{Tools, log_clock::LogClock};

/// The most starts of each kind that are proposed at a time.
const BATCH: usize = 256;
/// A request that cannot be built for this long is recorded as missed.
const BUILD_RETRY_TIME_MAX: Duration = Duration::from_secs(5 * 60);
/// The time for one attempt. Other starts of its batch wait for it.
const BUILD_MAX: Duration = Duration::from_secs(3);
const BUILD_AGAIN: Duration = Duration::from_secs(10);
const PROPOSE_AGAIN: Duration = Duration::from_millis(200);
/// The estimate of log time lags by a fiftieth of the time since the last entry. Near a due time, an entry
/// this old is followed by an empty one. So a start is at most 0.4 s late.
const STAMP_AGE_MAX: Duration = Duration::from_secs(20);

/// A start that is due: its trigger, and the number of its pending end.
type StartKey = (Arc<str>, Option<u64>);

/// The leader's loop that starts requests when their triggers are due.
struct Scheduler {
    tools: Tools,
    clock: LogClock,
    /// The newest specs that need no declaration.
    declared: Option<SpecsId>,
    /// The starts whose last attempt has failed.
    failing: BTreeMap<StartKey, Backoff>,
}

struct Backoff {
    first_failure: Instant,
    next_attempt: Instant,
}

/// Why the request of a trigger cannot be built.
struct BuildFailure {
    reason: String,
    /// Whether another attempt may succeed.
    is_transient: bool,
}

/// The result of an attempt to start.
enum Attempt {
    Served,
    /// The state or the leader has changed.
    NotCommitted,
    Failed,
}

pub(super) async fn run(tools: Tools) {
    let clock = LogClock::new(tools.clock.monotonic());
    Scheduler { tools, clock, declared: None, failing: BTreeMap::new() }.run().await;
}

impl Scheduler {
    async fn run(mut self) {
        let mut changes = self.tools.cluster.watch_nodes();
        loop {
            changes.mark_unchanged();
            let wait = self.round().await;
            if let Ok(Err(_)) = timeout(wait, changes.changed()).await {
                return;
            }
        }
    }

    /// Declares new triggers, or starts the requests that are due. Returns the time until the next round.
    async fn round(&mut self) -> Duration {
        let view = self.tools.cluster.view();
        let state = view.state();
        if !state.allows(versions::V4) || state.is_held() {
            return STAMP_AGE_MAX;
        }
        if self.declare_triggers(state).await {
            return PROPOSE_AGAIN;
        }
        let now = self.clock.at(&view, self.tools.clock.monotonic());
        let is_backing_off = |key: &StartKey| {
            self.failing.get(key).is_some_and(|backoff| Instant::now() < backoff.next_attempt)
        };
        // Each start is its key and, unless it comes from a schedule, the pending event that has caused it.
        let due = state
            .triggers
            .scheduled()
            .take_while(|(at, _)| *at <= now)
            .map(|(_, name)| ((name.clone(), None), None));
        let ended = state
            .triggers
            .pending()
            .map(|(number, pending)| ((pending.trigger.clone(), Some(number)), Some(&**pending)));
        let is_ready = |(key, _): &(StartKey, _)| !is_backing_off(key);
        let starts: Vec<_> =
            due.filter(is_ready).take(BATCH).chain(ended.filter(is_ready).take(BATCH)).collect();
        if starts.is_empty() {
            self.failing.retain(|_, backoff| Instant::now() < backoff.next_attempt);
            return self.idle_time(&view, now).await;
        }
        if is_server_missing(state, &self.tools.cluster.heartbeats()) {
            return PROPOSE_AGAIN;
        }

        let specs = self.tools.specs.version(state, None).await;
        let attempts =
            join_all(starts.iter().map(|(key, pending)| self.attempt(state, &specs, key, *pending, now)))
                .await;
        let mut pause = Duration::ZERO;
        for ((key, _), attempt) in starts.into_iter().zip(attempts) {
            match attempt {
                Attempt::Served => drop(self.failing.remove(&key)),
                Attempt::NotCommitted => pause = PROPOSE_AGAIN,
                Attempt::Failed => {
                    let first = Backoff { first_failure: Instant::now(), next_attempt: Instant::now() };
                    self.failing.entry(key).or_insert(first).next_attempt = Instant::now() + BUILD_AGAIN;
                }
            }
        }
        sleep(pause).await;
        Duration::ZERO
    }

    /// Returns the time to sleep. Before a schedule or the deadline of a request is due, it commits an entry if the
    /// last one is old, so that the estimate of log time stays good.
    async fn idle_time(&self, view: &View, now: Timestamp) -> Duration {
        let state = view.state();
        let scheduled = state.triggers.scheduled().map(|(at, _)| *at).find(|at| *at > now);
        // The estimate `now` is a lower bound, so the horizon allows for its lag.
        let horizon = now.after(view.age() / 20).max(self.tools.clock.wall()).after(STAMP_AGE_MAX);
        let is_near = |at: Timestamp| at <= horizon;
        let is_stamp_old = view.age() >= STAMP_AGE_MAX;
        if is_stamp_old
            && (scheduled.is_some_and(is_near) || state.requests.next_deadline().is_some_and(is_near))
        {
            // `TakeOver` serves as an empty entry: it changes nothing unless requests need an owner.
            proposals::commit(&self.tools.cluster, vec![Command::TakeOver], "a new stamp of log time").await;
        }
        let until = scheduled.map_or(Duration::MAX, |at| at.since(now) + Duration::from_millis(1));
        until.min(STAMP_AGE_MAX / 4)
    }

    /// Proposes the triggers of new specs. Returns `true` if the state has changed or may still change, so that the
    /// caller must read it again. Specs whose triggers cannot be read or are too many are logged, and count as
    /// declared.
    async fn declare_triggers(&mut self, state: &State) -> bool {
        let is_known = [self.declared, state.triggers.specs()].contains(&state.specs.current_id());
        if is_known {
            return false;
        }
        let Some(version) = state.specs.current() else { return false };
        self.declared = None;
        // Parsing takes time, and most specs have no triggers.
        let may_have_triggers = state
            .specs
            .files(version)
            .any(|(_, text)| text.contains("triggers") || text.contains("schedule"));
        let specs =
            if may_have_triggers { self.tools.specs.version(state, None).await } else { Ok(Arc::default()) };
        let now = self.tools.clock.wall().max(state.log_time());
        // Schedules count from the push, so a change of the leader since then skips no start.
        let schedules_from = version.pushed_at.max(now.before(BUILD_RETRY_TIME_MAX));
        let triggers = specs.map(|specs| declared(state, &specs, schedules_from));
        let refusal = match triggers {
            Ok(triggers) if triggers.is_empty() && state.triggers.is_empty() => None,
            Ok(triggers) => match self.propose(TriggerCommand::Declare { specs: version.id, triggers }).await
            {
                Ok(Err(refusal @ Rejection::TooMany { .. })) => Some(refusal.to_string()),
                Err(error @ ProposeError::TooLarge { .. }) => Some(error.to_string()),
                Ok(_) | Err(_) => return true,
            },
            Err(error) => Some(error.to_string()),
        };
        if let Some(reason) = &refusal {
            tracing::error!(reason, "the triggers of the new specs are not in effect");
        }
        self.declared = Some(version.id);
        false
    }

    /// Builds the request of one due start, and proposes `Fire` with it. If the start is too late, or its request
    /// cannot be built or stored for good, proposes `Fire` with the reason instead, which records the start as missed.
    async fn attempt(
        &self,
        state: &State,
        specs: &Result<Arc<Specs>, SpecsError>,
        key @ (name, number): &StartKey,
        pending: Option<&PendingStart>,
        now: Timestamp,
    ) -> Attempt {
        let (cause, reason_to_miss) = match *number {
            Some(number) => (Cause::End(number), None),
            None => due(state, name, now),
        };
        let may_retry = self
            .failing
            .get(key)
            .is_none_or(|backoff| backoff.first_failure.elapsed() < BUILD_RETRY_TIME_MAX);
        let request = match reason_to_miss {
            Some(reason) => Err(reason),
            None => match self.build(state, specs, name, pending).await {
                Err(BuildFailure { reason, is_transient: true }) if may_retry => {
                    tracing::warn!(trigger = &**name, reason, "cannot build the request of a trigger yet");
                    return Attempt::Failed;
                }
                built => built.map_err(|failure| failure.reason),
            },
        };
        let fire = |request: Result<_, String>| {
            TriggerCommand::Fire(Box::new(Fire {
                trigger: name.clone(),
                cause,
                request: request.map_err(Arc::from),
            }))
        };
        failpoint!("trigger: built, not fired");
        let refusal = match self.propose(fire(request)).await {
            Ok(Ok(())) => return Attempt::Served,
            Ok(Err(Rejection::StateFull(_))) if may_retry => return Attempt::Failed,
            Ok(Err(refusal @ Rejection::StateFull(_))) => {
                refusal.message(&self.tools.cluster.view().state().names())
            }
            Err(error @ ProposeError::TooLarge { .. }) => error.to_string(),
            Ok(Err(_)) | Err(_) => return Attempt::NotCommitted,
        };
        if let Ok(Ok(())) = self.propose(fire(Err(refusal))).await {
            Attempt::Served
        } else {
            Attempt::NotCommitted
        }
    }

    /// Builds the request of a trigger.
    async fn build(
        &self,
        state: &State,
        specs: &Result<Arc<Specs>, SpecsError>,
        name: &str,
        pending: Option<&PendingStart>,
    ) -> Result<CreateWithTerms, BuildFailure> {
        let transient = |reason: String| BuildFailure { reason, is_transient: true };
        let specs = specs.as_ref().map_err(|error| transient(error.to_string()))?;
        let trigger = specs
            .trigger(name)
            .ok_or_else(|| transient("the specs no longer have the trigger".to_owned()))?;
        let scope = pending.map(|pending| scope_of(state, pending)).unwrap_or_default();
        let args = trigger.args.clone();
        let args = runtime::compute(move || args.render_fields(&scope))
            .await
            .map_err(|error| BuildFailure { reason: error.to_string(), is_transient: false })?;
        let Tools { jobs, entropy, clock, .. } = &self.tools;
        let built = build_request(jobs, entropy, specs.clone(), (triggers::request_type(name), &args), state);
        let built = timeout(BUILD_MAX, built)
            .await
            .map_err(|_| transient("its job types did not respond in time".to_owned()))?;
        let built = built.map_err(|error| {
            let is_transient = matches!(error, BuildError::NotCreated { .. });
            BuildFailure { reason: error.to_string(), is_transient }
        })?;
        let built = BuiltRequest { specs: state.specs.current_id(), ..built };
        Ok(built.with_policy(generate_request_id(&**clock, &**entropy), format!("trigger {name}").into()))
    }

    async fn propose(&self, command: TriggerCommand) -> Result<Result<(), Rejection>, ProposeError> {
        let committed =
            self.tools.cluster.propose(Command::Trigger(command), ProposeOptions::progress()).await?;
        Ok(committed.reply.map(drop))
    }
}

/// Lists the triggers of all specs, each schedule with its first due time after `from`.
fn declared(state: &State, specs: &Specs, from: Timestamp) -> Vec<DeclaredTrigger> {
    let declared = specs.sequences().flat_map(|sequence| {
        let is_of_cluster = sequence.project.is_none() && state.allows(versions::V6);
        sequence.options.triggers.iter().map(move |trigger| {
            let next = trigger.when.schedule().and_then(|schedule| schedule.after(from));
            DeclaredTrigger { name: trigger.name.clone(), when: trigger.when.clone(), next, is_of_cluster }
        })
    });
    declared.collect()
}

/// The due times of a schedule, and the reason if even the newest one is too late.
fn due(state: &State, name: &str, now: Timestamp) -> (Cause, Option<String>) {
    let trigger = state.triggers.get(name).expect("the index has only triggers of the state");
    let (TriggerSource::Cron { cron, zone, overlap, late }, Some(first)) = (&trigger.when, trigger.next)
    else {
        unreachable!("the index has only schedules")
    };
    let cause = match Schedule::new(cron, zone) {
        Ok(schedule) => schedule.due(first, now),
        // This node lacks the time zone. Try again in an hour, when another node may lead.
        Err(reason) => {
            let next = Some(now.after(Duration::from_secs(3_600)));
            let cause = Cause::Due { first, newest: first, passed: 0, next };
            return (cause, Some(reason.to_string()));
        }
    };
    let Cause::Due { newest, .. } = cause else { unreachable!("a schedule has due times") };
    // A start that has waited for the last request is not late.
    let startable_at = match trigger.last.and_then(|last| last.ended) {
        Some((_, ended_at)) if *overlap == Overlap::Wait => newest.max(ended_at),
        _ => newest,
    };
    let is_late = now.since(startable_at) > late.duration();
    let reason = is_late
        .then(|| format!("the cluster could not start it within {late} of {}", triggers::rfc3339(newest)));
    (cause, reason)
}

/// The variables for the expressions of a trigger: `args`, and `event` with the URL of its request, if it has one.
fn scope_of(state: &State, pending: &PendingStart) -> Scope {
    let mut event: serde_json::Map<_, _> =
        pending.event.iter().map(|(name, value)| (name.to_string(), value.to_value())).collect();
    let request = event.get("id").and_then(|id| id.as_str()?.parse().ok());
    let url = request.map(|request| url_of_request(state, request)).unwrap_or_default();
    event.insert("url".to_owned(), url.into());
    Scope {
        args: pending.args.clone(),
        others: [("event".into(), JsonText::from(&serde_json::Value::from(event)))].into(),
        ..Scope::default()
    }
}
