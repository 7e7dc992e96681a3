//! Follows the start of one LRP, and puts its state into words.

use std::time::Duration;

use capstan_client::{
    Client,
    cluster::{Course, Deployment, DeploymentFailure, ExplainedRecord, LrpUpdate},
    receptor::{ActualLrpState, OutputEvent, OutputLine},
    words::{self, escape},
};
use tokio::time::Instant;

use crate::{
    Error,
    convert::StartCondition,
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
#[derive(Debug, Default)]
pub(crate) struct Watch {
    pub(crate) version: u32,
    /// `Completed` means that the wait is over.
    pub(crate) reached: Option<StartCondition>,
    pub(crate) reason: String,
    /// The cell of a task, which the API names only while that runs.
    pub(crate) cell_id: String,
    /// Its last crash, unless it has recovered.
    pub(crate) crash: Option<Error>,
    /// Whether it has failed, and does not restart.
    pub(crate) has_ended: bool,
    /// Whether all its instances have exited with 0.
    pub(crate) has_exited: bool,
    pub(crate) crashes_since: Option<Instant>,
    starts_since: Option<Instant>,
    /// Whether the update has stopped all instances of a version that was healthy.
    is_down: bool,
    /// An instance that runs after a crash.
    pub(crate) recovered: Option<ExplainedRecord>,
}

impl Watch {
    pub(crate) fn of_version(version: u32) -> Self {
        Self { version, reason: "it is starting".to_owned(), ..Self::default() }
    }

    pub(crate) fn is_warming_up(&self) -> bool {
        !self.has_ended && self.starts_since.is_some_and(|since| since.elapsed() < WARM_UP_MAX)
    }

    /// Whether a dependant that does not require it should wait no longer.
    pub(crate) fn is_late(&self) -> bool {
        self.crash.is_some() || self.starts_since.is_some_and(|since| since.elapsed() > CRASHES_FOR_MAX)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.has_ended || self.reached == Some(StartCondition::Completed)
    }

    pub(crate) async fn poll(&mut self, client: &Client, guid: &str, is_alone: bool) -> Result<(), Error> {
        let version = self.version;
        let deployment = client.deployment(guid, version).await?;
        let Deployment { update, records, failure, .. } = &deployment;
        self.is_down = deployment.is_down && update.good.is_some_and(|good| good != version);
        self.has_exited = activity(records) == Activity::Exited;
        if deployment.has_succeeded || update.course_of(version) == Course::Waits {
            self.recovered = records.iter().find(|record| record.crash_count > 0).cloned();
            (self.reached, self.crash) = (Some(StartCondition::Completed), None);
            return Ok(());
        } else if *failure == Some(DeploymentFailure::Replaced) {
            let versions = client.lrp_versions(guid, Some(1)).await?.versions;
            let winner = versions.iter().find(|it| it.version == update.version && !it.by.is_empty());
            let by = winner.map(|it| format!(" by {}", escape::line(&it.by))).unwrap_or_default();
            return Err(Error::overtaken(
                guid,
                &format!("version {}{by} has replaced your version {version}", update.version),
            ));
        }
        if let Some(text) = client.describe_failure(&deployment, guid, version).await {
            let error = Error::refused(text, deployment.next_step(guid, version));
            // Unlike a single LRP, a service may crash because another one is not ready yet.
            let is_tolerated = |crashes| !is_alone || crashes < CRASHES_ALONE_MAX;
            let has_crashed =
                matches!(failure, Some(DeploymentFailure::Crashed(it)) if is_tolerated(it.crash_count));
            let may_recover = has_crashed
                && self.crashes_since.get_or_insert_with(Instant::now).elapsed() <= CRASHES_FOR_MAX;
            self.has_ended = records.iter().any(has_given_up);
            if !self.has_ended && !may_recover {
                return Err(error);
            }
            (self.reached, self.crash) = (Some(StartCondition::Started), Some(error));
        }
        if update.version == version && update.updated >= update.instances {
            self.reached = Some(StartCondition::Healthy);
        }
        self.reason = self.explain(client, guid, update, records).await;
        Ok(())
    }

    async fn explain(
        &mut self,
        client: &Client,
        guid: &str,
        update: &LrpUpdate,
        records: &[ExplainedRecord],
    ) -> String {
        let Some(late) = records.iter().find(|record| record.state != ActualLrpState::Running) else {
            let runs = update.updated >= update.instances;
            return if runs { "it runs, and must stay healthy".to_owned() } else { update.to_string() };
        };
        if !late.placement_error.is_empty() {
            return format!("no cell: {}", late.placement_error);
        }
        if let Some(pull) = &late.pull {
            self.starts_since = None;
            return format!("{guid}/{} {}", late.index, words::pull_progress(pull));
        }
        if late.state == ActualLrpState::Claimed {
            let reason = |line: OutputLine| match line.event_or_inferred() {
                Some(OutputEvent::CheckFailed { reason }) => Some(reason),
                _ => None,
            };
            let failed = find_in_stderr(reason, client, guid, late.index, Some(self.version)).await.pop();
            let is_slow = self.starts_since.get_or_insert_with(Instant::now).elapsed() > START_MAX;
            if failed.is_some() || is_slow {
                self.reached = Some(StartCondition::Started);
                let output =
                    failed.map_or_else(|| "has not passed yet".to_owned(), |text| format!("fails: {text}"));
                let advice = if self.is_down && is_slow { DOWN_ADVICE } else { "" };
                return format!("its health check {output}{advice}");
            }
        }
        match late.crash_reason.as_str() {
            "" => "it is starting".to_owned(),
            reason => format!("starts again after: {reason}"),
        }
    }
}
