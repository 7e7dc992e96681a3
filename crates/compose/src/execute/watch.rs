//! Follows the start of one LRP, and puts its state into words.

use std::time::Duration;

use capstan_client::{
    Client,
    cluster::{
        Course, Deployment, DeploymentFailure, ExplainedRecord, LrpUpdate, ReleaseFailure,
        ReleaseFailureKind, ReleaseStep, StartCondition, UpdateStage,
    },
    last_lines,
    receptor::{ActualLrpState, OutputEvent, OutputLine},
    words::{self, escape},
};
use capstan_model::processes::lrp::rollout::Rules;
use tokio::time::Instant;

use super::Execution;
use crate::{
    Error, NEWEST_ONLY,
    deployed::{activity, has_given_up},
    due::Activity,
    output::find_in_stderr,
};

/// A service may crash for this long, because another one may not be ready yet.
const CRASHES_FOR_MAX: Duration = Duration::from_secs(60);
/// If nothing else has started, this many crashes end the wait.
const CRASHES_ALONE_MAX: u32 = 5;
/// A container with its image counts as started after this time, even if its health check hangs.
const START_MAX: Duration = Duration::from_secs(10);
/// A task has only one try, so it waits this long for the health check of a service that need only have started.
const WARM_UP_MAX: Duration = Duration::from_secs(20);

const DOWN_ADVICE: &str =
    "; the service is down meanwhile, and x-capstan.healthy_within sets when the old version returns";

/// Tracks the startup progress of one compose service.
#[derive(Debug)]
pub(crate) struct Watch {
    pub(crate) version: u32,
    /// `Completed` means that the wait is over.
    pub(crate) reached: Option<StartCondition>,
    pub(crate) reason: String,
    /// The cell of a task, which the API names only while that runs.
    pub(crate) cell_id: String,
    /// Its last crash, unless it has recovered.
    pub(crate) crash: Option<ReleaseFailure>,
    /// Whether it has failed, and does not restart.
    has_ended: bool,
    /// Whether all its instances have exited with 0.
    pub(crate) has_exited: bool,
    pub(crate) crashes_since: Option<Instant>,
    starts_since: Option<Instant>,
    /// Whether the update has stopped all instances of a version that was healthy.
    is_down: bool,
    /// An instance that runs after a crash.
    pub(crate) recovered: Option<ExplainedRecord>,
    /// The longest time without progress.
    pub(crate) deadline: Duration,
    progress_at: Instant,
    /// The most instances that were healthy at a time.
    healthy_max: u32,
    /// Whether it waits for an image or for the stop of an old instance.
    is_preparing: bool,
}

impl Watch {
    /// The `version` for a step that deploys no LRP.
    pub(crate) const NO_VERSION: u32 = 0;

    /// Starts to watch a step. The deadline counts from now, so a new leader grants the whole time again, as it does
    /// for updates.
    pub(crate) fn new(step: &ReleaseStep, version: u32) -> Self {
        Self {
            version,
            reached: None,
            reason: "it is starting".to_owned(),
            cell_id: String::new(),
            crash: None,
            has_ended: false,
            has_exited: false,
            crashes_since: None,
            starts_since: None,
            is_down: false,
            recovered: None,
            deadline: Duration::from_secs(step.deadline_secs),
            progress_at: Instant::now(),
            healthy_max: 0,
            is_preparing: false,
        }
    }

    pub(crate) fn note_progress(&mut self) {
        self.progress_at = Instant::now();
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.progress_at.elapsed() > self.deadline
    }

    pub(crate) fn is_warming_up(&self) -> bool {
        !self.has_ended && self.starts_since.is_some_and(|since| since.elapsed() < WARM_UP_MAX)
    }

    /// Whether it has crashed or started so slowly that dependants with `required: false` stop waiting for it.
    pub(crate) fn is_crashed_or_slow(&self) -> bool {
        self.crash.is_some() || self.starts_since.is_some_and(|since| since.elapsed() > CRASHES_FOR_MAX)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.has_ended || self.reached == Some(StartCondition::Completed)
    }

    /// Reads the deployment of the LRP, and updates the reached condition and the reason of the wait. Fails if the
    /// deployment has failed, was overtaken or is overdue. `is_alone` says that no other step starts anything.
    pub(crate) async fn poll(
        &mut self,
        execution: &Execution<'_>,
        step: &ReleaseStep,
        is_alone: bool,
    ) -> Result<(), Error> {
        let client = execution.client;
        let version = self.version;
        let deployment = match client.deployment(&step.guid, version).await {
            Err(error) if error.is_not_found() => {
                return Err(Error::overtaken(&step.service, "it was removed"));
            }
            read => read?,
        };

        let Deployment { update, records, failure, .. } = &deployment;
        let replaces_good_version = update.good.is_some_and(|good| good != version);
        self.is_down = deployment.is_down && replaces_good_version;
        self.has_exited = activity(records) == Activity::Exited;
        let awaits_promotion = update.course_of(version) == Course::Waits;
        if deployment.has_succeeded || awaits_promotion {
            self.recovered = records.iter().find(|record| record.crash_count > 0).cloned();
            self.reached = Some(StartCondition::Completed);
            self.crash = None;
            return Ok(());
        }

        match failure {
            Some(DeploymentFailure::Replaced) => return Err(overtaken_error(client, step, update).await?),
            Some(failure) => {
                let described = describe(execution, step, &deployment, version).await;
                if !self.tolerate(failure, records, is_alone) {
                    return Err(Error::Release(described));
                }
                self.reached = Some(StartCondition::Started);
                self.crash = Some(described);
            }
            None => {}
        }
        let are_all_updated = update.version == version && update.updated >= update.instances;
        if are_all_updated {
            self.reached = Some(StartCondition::Healthy);
        }
        if records.iter().any(|record| !record.placement_error.is_empty()) {
            check_pin(execution, step).await?;
        }

        let reason = self.wait_reason(client, step, update, records).await;
        let is_overdue = self.misses_deadline(update, records, reason != self.reason);
        self.reason = reason;
        if !is_overdue {
            return Ok(());
        }
        let deadline = humantime::format_duration(self.deadline);
        let text = format!(
            "{} did not become healthy within {deadline} (healthy_within): {}",
            step.service,
            escape::line(&self.reason)
        );
        Err(Error::Release(self.crash.take().unwrap_or_else(|| execution.slow_failure(&step.service, text))))
    }

    /// Returns whether the release continues despite a failure, and sets `has_ended`. A service may crash for a while,
    /// because another one may not be ready yet. One that has given up fails the release only after all other steps are
    /// over.
    fn tolerate(&mut self, failure: &DeploymentFailure, records: &[ExplainedRecord], is_alone: bool) -> bool {
        let is_tolerated = |crashes| !is_alone || crashes < CRASHES_ALONE_MAX;
        let is_tolerated_crash =
            matches!(failure, DeploymentFailure::Crashed(record) if is_tolerated(record.crash_count));
        let may_recover = is_tolerated_crash
            && self.crashes_since.get_or_insert_with(Instant::now).elapsed() <= CRASHES_FOR_MAX;
        self.has_ended = records.iter().any(has_given_up);
        self.has_ended || may_recover
    }

    /// Records any progress of the step, and returns whether it has made none for too long. An active update that has a
    /// good version to revert to never misses the deadline, because the cluster itself ends that update.
    fn misses_deadline(
        &mut self,
        update: &LrpUpdate,
        records: &[ExplainedRecord],
        has_new_reason: bool,
    ) -> bool {
        let is_active = !matches!(update.stage, UpdateStage::Complete | UpdateStage::Halted);
        let is_pulling = records.iter().any(|record| record.pull.is_some());
        let is_preparing = is_pulling || records.is_empty();
        let has_pull_advanced = is_pulling && has_new_reason;
        let has_progress =
            update.updated > self.healthy_max || is_preparing != self.is_preparing || has_pull_advanced;
        let cluster_may_revert = is_active && update.good.is_some();
        if has_progress || cluster_may_revert {
            self.note_progress();
        }
        self.healthy_max = self.healthy_max.max(update.updated);
        self.is_preparing = is_preparing;
        let time_limit = if is_preparing {
            self.deadline.max(Rules::default().within())
        } else if update.updated >= update.instances {
            self.deadline.saturating_add(CRASHES_FOR_MAX)
        } else {
            self.deadline
        };
        capstan_model::mutant!("first-start-has-no-deadline", return false);
        !self.has_ended && self.progress_at.elapsed() > time_limit
    }

    /// Returns the reason why the service is not ready. It also counts the service as started once its health check has
    /// failed or is slow.
    async fn wait_reason(
        &mut self,
        client: &Client,
        step: &ReleaseStep,
        update: &LrpUpdate,
        records: &[ExplainedRecord],
    ) -> String {
        let Some(pending) = records.iter().find(|record| record.state != ActualLrpState::Running) else {
            return match update.stage {
                UpdateStage::Reverting => "it has failed, and returns to its earlier version".to_owned(),
                _ if update.updated >= update.instances => "it runs, and must stay healthy".to_owned(),
                _ => format!("{} of {} instances are new", update.updated, update.instances),
            };
        };
        if !pending.placement_error.is_empty() {
            return format!("no node: {}", pending.placement_error);
        }
        if let Some(pull) = &pending.pull {
            self.starts_since = None;
            return format!("{}/{} {}", step.service, pending.index, words::pull_progress(pull));
        }
        if pending.state == ActualLrpState::Claimed {
            let check_failure = |line: OutputLine| match line.event_or_inferred() {
                Some(OutputEvent::CheckFailed { reason }) => Some(reason),
                _ => None,
            };
            let last_failure =
                find_in_stderr(check_failure, client, &step.guid, pending.index, Some(self.version))
                    .await
                    .pop();
            let is_slow = self.starts_since.get_or_insert_with(Instant::now).elapsed() > START_MAX;
            if last_failure.is_some() || is_slow {
                self.reached = Some(StartCondition::Started);
                let check_result = last_failure
                    .map_or_else(|| "has not passed yet".to_owned(), |text| format!("fails: {text}"));
                let advice = if self.is_down && is_slow { DOWN_ADVICE } else { "" };
                return format!(
                    "its health check {check_result}{}{advice}",
                    earlier_crashes(&step.service, pending)
                );
            }
        }
        match pending.crash_reason.as_str() {
            "" => "it is starting".to_owned(),
            reason => format!("starts again after: {reason}"),
        }
    }
}

/// Returns a suffix for a message that describes the crashes of an instance, or an empty string if it has not crashed.
/// Crashes explain a failure better than the health check does.
fn earlier_crashes(service: &str, record: &ExplainedRecord) -> String {
    if record.crash_count == 0 {
        return String::new();
    }
    format!("; {}", words::crashes(service, record.index, record.crash_count, &record.crash_reason))
}

/// Fails if the node to which a service is pinned has been removed, because no wait would help.
async fn check_pin(execution: &Execution<'_>, step: &ReleaseStep) -> Result<(), Error> {
    let Some(manifest) = execution.manifest(step) else { return Ok(()) };
    if manifest.lrp.cell.is_empty() {
        return Ok(());
    }
    match execution.client.machine(&manifest.lrp.cell).await {
        Ok(_) => Ok(()),
        Err(error) if error.is_not_found() => {
            let text = format!("{} is pinned to a node that has been removed", step.service);
            let next = "change its x-capstan.node, and run capstan compose up";
            Err(Error::Release(ReleaseFailure::new(ReleaseFailureKind::Failed, text, next).of(&step.service)))
        }
        Err(error) => Err(error.into()),
    }
}

/// Builds the error for a step whose version another command has replaced. `Err` means that the lookup of the author
/// has failed.
async fn overtaken_error(client: &Client, step: &ReleaseStep, update: &LrpUpdate) -> Result<Error, Error> {
    let versions = client.lrp_versions(&step.guid, NEWEST_ONLY).await?.versions;
    let winner = versions.iter().find(|entry| entry.version == update.version && !entry.by.is_empty());
    let winner = winner.map_or_else(|| "it".to_owned(), |entry| escape::line(&entry.by));
    Ok(Error::overtaken(&step.service, &format!("{winner} has replaced your version")))
}

/// Builds the release failure for a failed deployment. Its message names the service instead of the LRP, and ends with
/// the last output of the instance that caused it.
async fn describe(
    execution: &Execution<'_>,
    step: &ReleaseStep,
    deployment: &Deployment,
    version: u32,
) -> ReleaseFailure {
    let ReleaseStep { service, guid, .. } = step;
    let (lrp_message, index) = deployment.describe_failure(service, version).unwrap_or_default();
    let mut text = match &deployment.failure {
        Some(DeploymentFailure::Update(reason)) if deployment.update.version == version => {
            format!("{service} has failed, and its instances stay: {reason}")
        }
        Some(DeploymentFailure::Update(reason)) => {
            format!("{service} is back at its earlier version: {reason}")
        }
        _ => lrp_message,
    };
    let Some(index) = index else {
        let next = deployment.next_step(guid, version);
        return ReleaseFailure::new(ReleaseFailureKind::Failed, text, next).of(service);
    };
    // After a failed update, the index may run another version again.
    let failed_version = matches!(deployment.failure, Some(DeploymentFailure::Update(_))).then_some(version);
    let output = execution.client.instance_logs(guid, index, last_lines::query(failed_version));
    last_lines::append(&mut text, output).await;
    let next = format!("capstan compose -p {} logs {service}", execution.stack);
    ReleaseFailure::new(ReleaseFailureKind::Failed, text, next).of(service)
}
