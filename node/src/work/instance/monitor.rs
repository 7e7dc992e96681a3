//! Checks the health of an instance periodically.

use std::{sync::Arc, time::Duration};

use capstan_model::processes::lrp::{action::Action, checks::PortCall, version::Health};
use capstan_types::receptor::OutputEvent;
use futures::future::try_join_all;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};

use super::{
    actions::{ActionFailure, ActionResult, Scope, perform, run::DEATH_WAIT, scope::HeldOutput},
    driver::{Driver, Process, ProcessEnd, RunningProcess, Signal, Stream},
    go_duration,
    run::bounded,
};
use crate::work::instance::pauses::Pauses;

/// The time from a result to the next check, until the instance is healthy.
pub const UNHEALTHY_INTERVAL: Duration = Duration::from_millis(500);
/// The same for a healthy instance, if the check is an action.
pub const ACTION_INTERVAL: Duration = Duration::from_secs(30);
/// The same for a healthy instance, if the check is a call.
pub const CALL_INTERVAL: Duration = Duration::from_secs(10);
/// The time limit of a call.
pub const CALL_MAX: Duration = Duration::from_secs(1);
/// A healthy instance counts as crashed after this many failed calls in a row.
pub const FAILED_CALLS_MAX: u32 = 3;
/// A new instance may fail this many checks before its output shows the reason. Most need a moment to listen.
const QUIET_FAILURES_MAX: u32 = 3;
/// The most checks at once on a cell.
pub const CHECKS_MAX: usize = 64;

/// The health check of one instance.
#[derive(Debug)]
pub struct Monitor<'a> {
    pub check: Check<'a>,
    /// Whether the instance was healthy when its node restarted. Nothing has checked it since, so the first
    /// check comes at once.
    pub was_healthy: bool,
    /// The time for the first success; zero means no limit.
    pub start_timeout_secs: u32,
    /// All instances of the cell share these [`CHECKS_MAX`] permits.
    pub checks: &'a Semaphore,
    /// A check waits for the pause of a backup, and does not fail because of one.
    pub pauses: &'a Pauses,
}

/// The health check of an instance.
#[derive(Debug, Clone, Copy)]
pub enum Check<'a> {
    /// An action in the instance, as in Diego.
    Action(&'a Action),
    /// A check that the cell itself makes. A command runs as `user`.
    Call { health: &'a Health, user: &'a Arc<str> },
    /// Diego's `check_definition`. All must pass.
    Ports(&'a [PortCall]),
}

impl Monitor<'_> {
    /// Checks until the instance is unhealthy, has not become healthy in time, or `scope` is cancelled. So
    /// this never succeeds. Calls `healthy` after the first successful check. The output of a check goes to
    /// the output of the instance if that check ends the instance, or has a new reason to hold up its start.
    pub async fn watch(&self, driver: &dyn Driver, scope: Scope, healthy: impl FnOnce()) -> ActionResult {
        let start_deadline = self.start_deadline(driver, &scope).await;
        // `None` once the instance has been healthy.
        let mut on_first_success = if self.was_healthy { None } else { Some(healthy) };
        let mut wait = if self.was_healthy { Duration::ZERO } else { UNHEALTHY_INTERVAL };
        let mut failures_in_a_row = 0_u32;
        let mut reported_failure = None;
        scope.say(driver, Stream::Stdout, "Starting health monitoring of container\n", "start");
        loop {
            tokio::select! {
                biased;
                () = scope.cancelled() => return Err(ActionFailure::cancelled()),
                () = sleep(wait) => {}
            }

            let check_started_at = Instant::now();
            let check_output = HeldOutput::default();
            let result = self.check(driver, scope.clone().for_health_check(check_output.clone())).await;
            if scope.is_cancelled() {
                return Err(ActionFailure::cancelled());
            }

            let has_been_healthy = on_first_success.is_none();
            let is_start_overdue = start_deadline.is_some_and(|deadline| check_started_at >= deadline);
            match result {
                Ok(()) => {
                    failures_in_a_row = 0;
                    if let Some(announce) = on_first_success.take() {
                        announce();
                        scope.say(driver, Stream::Stdout, "Container became healthy\n", "healthy");
                    }
                }
                Err(failure) if has_been_healthy => {
                    failures_in_a_row += 1;
                    if failures_in_a_row >= self.check.failures_max() {
                        print_check_output(driver, &scope, &check_output);
                        scope.say(driver, Stream::Stdout, "Container became unhealthy\n", "unhealthy");
                        return Err(failure);
                    }
                }
                Err(failure) if is_start_overdue => {
                    print_check_output(driver, &scope, &check_output);
                    let waited = go_duration::format(i64::from(self.start_timeout_secs) * 1_000_000_000);
                    let text = format!("Timed out after {waited}: health check never passed.\n");
                    scope.say(driver, Stream::Stderr, &text, "late");
                    return Err(failure);
                }
                Err(failure) => {
                    failures_in_a_row = failures_in_a_row.saturating_add(1);
                    let is_new_failure = reported_failure.as_ref() != Some(&failure);
                    if failures_in_a_row > QUIET_FAILURES_MAX && is_new_failure {
                        let output = check_output.text();
                        let reason = if output.is_empty() { failure.text() } else { output.trim_end() };
                        let text = format!("Health check fails: {reason}\n");
                        let reason = bounded(reason.lines().next().unwrap_or_default());
                        scope.report(driver, OutputEvent::CheckFailed { reason }, &text);
                        reported_failure = Some(failure);
                    }
                }
            }
            wait = if on_first_success.is_some() { UNHEALTHY_INTERVAL } else { self.check.interval() };
        }
    }

    /// The time by which a check must have succeeded. It counts from the first start of the monitor, so a
    /// restart of the node does not extend it.
    async fn start_deadline(&self, driver: &dyn Driver, scope: &Scope) -> Option<Instant> {
        if self.start_timeout_secs == 0 {
            return None;
        }
        let passed = scope.since(driver).await;
        let wait = Duration::from_secs(self.start_timeout_secs.into());
        Some(Instant::now() + wait.saturating_sub(passed))
    }

    /// Runs one health check, after waiting until no backup has paused a volume. A pause freezes processes, so a
    /// check that fails is repeated if a pause began while it ran.
    async fn check(&self, driver: &dyn Driver, scope: Scope) -> ActionResult {
        loop {
            let before = tokio::select! {
                biased;
                () = scope.cancelled() => return Err(ActionFailure::cancelled()),
                before = self.pauses.await_no_pause() => before,
            };
            let result = self.check_once(driver, scope.clone()).await;
            if result.is_ok() || !self.pauses.has_paused_since(before) {
                return result;
            }
        }
    }

    /// Runs the health check once, after waiting for one of the cell's permits.
    async fn check_once(&self, driver: &dyn Driver, scope: Scope) -> ActionResult {
        let _permit = tokio::select! {
            biased;
            () = scope.cancelled() => return Err(ActionFailure::cancelled()),
            permit = self.checks.acquire() => permit.expect("the semaphore is never closed"),
        };
        match self.check {
            Check::Action(action) => perform(driver, action, scope).await,
            Check::Call { health: Health::Command { command, timeout_ms, .. }, user } => {
                let process = Process::held(Arc::clone(&command[0]), command[1..].to_vec(), Arc::clone(user));
                run(driver, process, Duration::from_millis(*timeout_ms), &scope).await
            }
            Check::Call { health, .. } => call(driver, health, &scope).await,
            Check::Ports(calls) => call_ports(driver, calls, &scope).await,
        }
    }
}

impl Check<'_> {
    /// The time from a result to the next check of a healthy instance.
    fn interval(self) -> Duration {
        match self {
            Self::Action(_) => ACTION_INTERVAL,
            Self::Call { health: Health::Command { every_ms, .. }, .. } => Duration::from_millis(*every_ms),
            Self::Call { .. } => CALL_INTERVAL,
            Self::Ports(calls) => calls.iter().map(|call| call.interval).min().unwrap_or(ACTION_INTERVAL),
        }
    }

    /// The failures in a row after which a healthy instance counts as crashed.
    fn failures_max(self) -> u32 {
        match self {
            Self::Action(_) | Self::Ports(_) => 1,
            Self::Call { health: Health::Command { retries, .. }, .. } => *retries,
            Self::Call { .. } => FAILED_CALLS_MAX,
        }
    }
}

/// Lets the driver make an HTTP or TCP health check, which fails after [`CALL_MAX`].
async fn call(driver: &dyn Driver, health: &Health, scope: &Scope) -> ActionResult {
    let answered = tokio::select! {
        biased;
        () = scope.cancelled() => return Err(ActionFailure::cancelled()),
        answered = timeout(CALL_MAX, driver.check(health)) => answered,
    };
    match answered {
        Ok(checked) => checked.or_else(|error| fail_as_unhealthy(scope, &error.to_string())),
        Err(_) => fail_as_unhealthy(scope, &format!("no response within {} s", CALL_MAX.as_secs())),
    }
}

async fn call_ports(driver: &dyn Driver, calls: &[PortCall], scope: &Scope) -> ActionResult {
    let checked = tokio::select! {
        biased;
        () = scope.cancelled() => return Err(ActionFailure::cancelled()),
        checked = try_join_all(calls.iter().map(|call| driver.check_port(call))) => checked,
    };
    checked.map(drop).or_else(|error| fail_as_unhealthy(scope, &error.to_string()))
}

/// Runs a health command. After its time limit, it is killed with its process group.
async fn run(driver: &dyn Driver, process: Process, limit: Duration, scope: &Scope) -> ActionResult {
    let path = Arc::clone(&process.path);
    let RunningProcess { process, mut end, .. } = driver.start(process).await?;
    let ended = tokio::select! {
        biased;
        ended = timeout(limit, &mut end) => ended.ok(),
        () = scope.cancelled() => None,
    };
    let failure = match ended {
        Some(ProcessEnd::Exited { status: 0, .. }) => return Ok(()),
        Some(ProcessEnd::Exited { status, held, .. }) => {
            scope.hold(&held);
            format!("{path} exited with status {status}")
        }
        Some(ProcessEnd::Failed(reason)) => reason,
        None => {
            driver.signal(process, Signal::Kill);
            // The next check must not run beside this one.
            let _ = timeout(DEATH_WAIT, end).await;
            format!("{path} timed out after {}", humantime::format_duration(limit))
        }
    };
    fail_as_unhealthy(scope, &failure)
}

fn fail_as_unhealthy(scope: &Scope, reason: &str) -> ActionResult {
    let text = format!("unhealthy: {reason}");
    scope.hold(text.as_bytes());
    Err(ActionFailure::quotable(text))
}

fn print_check_output(driver: &dyn Driver, scope: &Scope, held: &HeldOutput) {
    scope.say(driver, Stream::Stderr, &format!("{}\n", held.text()), "check");
}

/// The permits for the instances of one cell.
pub fn check_permits() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(CHECKS_MAX))
}
