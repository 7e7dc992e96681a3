//! One run of an instance, from its first process to its last.

use std::{sync::Arc, time::Duration};

use capstan_model::processes::lrp::{
    checks::{self, PortCall},
    definition::{Definition, RestartPolicy},
    version::Health,
};
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::{
    actions::{ActionFailure, ActionResult, Scope, perform, user_of},
    driver::{Driver, OpenError, OutputEvent, Secrets, StepId, Stream},
    monitor::{Check, Monitor},
    observation::Observation,
    readiness::Readiness,
    stop::{StopRules, cancel_on_stop},
};
use crate::work::instance::pauses::Pauses;

/// Longer crash reasons are truncated.
pub const REASON_BYTES_MAX: usize = 1024;
/// The name of a source without a name.
pub(crate) const LOG_SOURCE: &str = "LOG";

/// Ready when the cluster allows an instance or a task to start, with its secrets.
pub type StartPermission = BoxFuture<'static, Result<Secrets, OpenError>>;

/// The inputs for running one instance, from its first process to its last.
#[derive(Clone)]
pub struct InstanceRun {
    pub definition: Arc<Definition>,
    /// Replaces the monitor of the definition.
    pub health: Option<Health>,
    /// `None` for an LRP without versions, whose output stays as in Diego.
    pub version: Option<u32>,
    pub driver: Arc<dyn Driver>,
    /// Whether an earlier incarnation of the node started the instance, and the guardian has kept it.
    pub continues: bool,
    /// Whether the instance was healthy before the node restarted, and the cluster knows that.
    pub was_healthy: bool,
    /// The permits for health checks, which all instances of the cell share:
    /// [`super::monitor::check_permits`].
    pub checks: Arc<Semaphore>,
    pub pauses: Pauses,
    /// Cancelling it ends the instance.
    pub stop: CancellationToken,
    pub stop_rules: StopRules,
    /// If the receiver is gone, the instance keeps running.
    pub observations: mpsc::UnboundedSender<Observation>,
}

impl InstanceRun {
    /// Runs the instance until nothing of it is left.
    ///
    /// Dropping this early ends nothing, so that the next incarnation of the node can continue the instance.
    /// Other callers have to call [`Driver::close`] then.
    pub async fn finish(self, permission: StartPermission) {
        let scope = scope_of(&self.definition.log_source, self.continues)
            .with_grace(self.stop_rules.within)
            .with_version(self.version);
        if !self.continues {
            say_creating(&*self.driver, &self.definition.log_source);
        }
        self.driver.keep_stop_rules(self.stop_rules);
        if let Some(health) = &self.health {
            self.driver.expect_health(health);
        }

        let observation = match open(&*self.driver, permission).await {
            Err(OpenError::Refused(reason)) => Observation::Refused { reason },
            Err(OpenError::NoKey(reason)) => Observation::NoKey { reason },
            Err(OpenError::Failed(reason)) => {
                scope.say(&*self.driver, Stream::Stderr, "Failed to create container\n", "failed");
                self.driver.close().await;
                self.final_observation(Err(ActionFailure::plain(format!(
                    "failed to initialize container: {reason}"
                ))))
            }
            Ok(()) => {
                let ended = self.run(&scope).await;
                self.driver.close().await;
                self.final_observation(ended)
            }
        };
        // The receiver may be gone.
        let _ = self.observations.send(observation);
    }

    /// Runs all steps, and passes on the request to stop.
    async fn run(&self, scope: &Scope) -> ActionResult {
        scope.report(&*self.driver, OutputEvent::Created, "Successfully created container\n");
        let readiness = Arc::new(Readiness::new(self.was_healthy, self.observations.clone()));
        // Only an instance that may have callers waits for them to leave before it gets SIGTERM.
        let drain_delay = || {
            let has_callers = self.definition.has_endpoints() || self.definition.sandbox.network.is_some();
            if readiness.is_reached() && has_callers { self.stop_rules.after } else { Duration::ZERO }
        };
        tokio::select! {
            biased;
            never = cancel_on_stop(&self.stop, scope, drain_delay) => match never {},
            ended = self.run_steps(scope, &readiness) => ended,
        }
    }

    /// Runs the setup, and then the action and the monitor side by side.
    async fn run_steps(&self, scope: &Scope, readiness: &Arc<Readiness>) -> ActionResult {
        let image_health = prepare(&*self.driver, scope).await?;
        if let Some(setup) = &self.definition.setup {
            perform(&*self.driver, setup, scope.at(StepId::ROOT.named("setup"))).await?;
        }
        if scope.is_cancelled() {
            return Err(ActionFailure::cancelled());
        }

        let action_scope = scope.at(StepId::ROOT.named("action")).with_readiness(Arc::clone(readiness));
        let user = user_of(&self.definition.action);
        let check_definition = self.definition.sandbox.to_extras().check_definition;
        let port_checks: Vec<PortCall> = match &check_definition {
            Some(check_definition) => check_definition.checks.iter().filter_map(PortCall::of).collect(),
            None => Vec::new(),
        };
        // Diego's `check_definition` replaces all other checks.
        let check = if check_definition.is_some() {
            Some(Check::Ports(&port_checks))
        } else {
            self.choose_check(image_health.as_ref(), &user)
        };

        match check {
            None => {
                readiness.note_healthy();
                perform(&*self.driver, &self.definition.action, action_scope).await
            }
            Some(check) => {
                let monitor = Monitor {
                    check,
                    was_healthy: self.was_healthy,
                    start_timeout_secs: self.definition.start_timeout_secs,
                    checks: &self.checks,
                    pauses: &self.pauses,
                };
                let mut monitor_scope = scope.at(StepId::ROOT.named("monitor")).child();
                if let Some(check_definition) = &check_definition {
                    // The log source of the definition replaces the default one, unless it is empty.
                    monitor_scope = monitor_scope
                        .with_log_source(&checks::LOG_SOURCE.into())
                        .with_log_source(&check_definition.log_source.as_str().into());
                }
                self.run_with_monitor(&monitor, monitor_scope, action_scope.child(), readiness).await
            }
        }
    }

    /// Runs the action and the monitor side by side. If either fails, it ends the other. An action that succeeds
    /// may have become a daemon, so the monitor then continues alone.
    async fn run_with_monitor(
        &self,
        monitor: &Monitor<'_>,
        monitor_scope: Scope,
        action_scope: Scope,
        readiness: &Readiness,
    ) -> ActionResult {
        let reports_all_failures = matches!(monitor.check, Check::Action(_));
        let mut action = perform(&*self.driver, &self.definition.action, action_scope.clone());
        let mut monitor =
            Box::pin(monitor.watch(&*self.driver, monitor_scope.clone(), || readiness.note_healthy()));
        let mut failures = Vec::new();
        tokio::select! {
            biased;
            ended = &mut action => {
                match &ended {
                    // A container ends with its process 1, so that leaves no daemon.
                    Ok(()) if self.idles_after_success() || self.definition.action.is_image_command() => {
                        monitor_scope.cancel();
                        // The cancelled monitor always fails, which does not count.
                        return monitor.await.or(Ok(()));
                    }
                    Ok(()) => {
                        // The action may have left a daemon, which the monitor continues to check.
                        readiness.note_executed();
                        action_scope.end_replay();
                    }
                    Err(_) => monitor_scope.cancel(),
                }
                failures.extend(ended.err());
                failures.extend(monitor.await.err());
            }
            ended = &mut monitor => {
                action_scope.cancel();
                failures.extend(ended.err());
                failures.extend(action.await.err());
            }
        }
        // The first failure is the cause. The other step was only cancelled, but Diego lists both.
        Err(if reports_all_failures { ActionFailure::all(&failures) } else { failures.swap_remove(0) })
    }

    fn idles_after_success(&self) -> bool {
        self.definition.restart == RestartPolicy::OnFailure
    }

    /// Chooses the health check: the manifest's `health`, else its monitor, else the check of the image. An empty
    /// command counts as no check.
    fn choose_check<'a>(&'a self, of_image: Option<&'a Health>, user: &'a Arc<str>) -> Option<Check<'a>> {
        let monitor = self.definition.monitor.as_ref();
        let image_health = if monitor.is_none() { of_image } else { None };
        match self.health.as_ref().or(image_health) {
            Some(Health::Command { command, .. }) if command.is_empty() => monitor.map(Check::Action),
            Some(health) => Some(Check::Call { health, user }),
            None => monitor.map(Check::Action),
        }
    }

    /// Returns the last observation of the run. After a stop it is never a crash, even if a step has failed.
    fn final_observation(&self, ended: ActionResult) -> Observation {
        if self.stop.is_cancelled() {
            return Observation::Stopped;
        }
        if ended.is_ok() && self.idles_after_success() {
            return Observation::Idle;
        }
        Observation::Crashed { reason: ended.err().map(|failure| bounded(failure.text())) }
    }
}

pub(super) async fn open(driver: &dyn Driver, permission: StartPermission) -> Result<(), OpenError> {
    driver.open(permission.await?).await
}

/// Waits for [`Driver::prepare`], unless the scope is cancelled. No time limit counts meanwhile.
pub(super) async fn prepare(driver: &dyn Driver, scope: &Scope) -> Result<Option<Health>, ActionFailure> {
    tokio::select! {
        biased;
        prepared = driver.prepare(scope) => Ok(prepared?),
        () = scope.cancelled() => Err(ActionFailure::cancelled()),
    }
}

/// The scope of a whole instance or task.
pub(super) fn scope_of(log_source: &Arc<str>, continues: bool) -> Scope {
    let scope = Scope::new(source(log_source), CancellationToken::new()).at(StepId::ROOT);
    if continues { scope.replaying() } else { scope }
}

/// Writes the first line of the output of an instance or a task. The line has no step id, because the guardian does
/// not know the instance yet.
pub(super) fn say_creating(driver: &dyn Driver, log_source: &Arc<str>) {
    driver.say(
        &source(log_source),
        Stream::Stdout,
        "Creating container\n",
        None,
        Some(OutputEvent::Creating),
    );
}

/// The name of a source, or the default.
fn source(given: &Arc<str>) -> Arc<str> {
    match &**given {
        "" => LOG_SOURCE.into(),
        _ => Arc::clone(given),
    }
}

/// Cuts a reason to [`REASON_BYTES_MAX`].
pub(super) fn bounded(text: &str) -> String {
    text[..text.floor_char_boundary(REASON_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod container_tests;
#[cfg(test)]
mod replay_tests;
#[cfg(test)]
mod tests;
