//! Follows the start of one LRP, and puts its state into words.

use std::time::{Duration, UNIX_EPOCH};

use capstan_client::{
    CallError, Client, LogQuery, Stream,
    cluster::{Course, ExplainedRecord, LrpUpdate, LrpVersions},
    receptor::{ActualLrpState, OutputEvent, OutputLine},
};
use tokio::time::{Instant, timeout};

use super::{convert::Condition, due::Activity};
use crate::{
    failure::{Exit, Failure},
    lrp::{
        settle::{check_system_cells, is_settled, poll},
        words,
    },
    text::escape,
};

/// A service may crash for this long, because another one may not be ready yet.
const CRASHES_FOR_MAX: Duration = Duration::from_secs(60);
/// If nothing else has started, this many crashes end the wait.
const CRASHES_ALONE_MAX: u32 = 5;
/// A container with its image counts as started after this time, even if its health check hangs.
const START_MAX: Duration = Duration::from_secs(10);
/// A task has only one try, so it waits this long for the health check of a service that need only have started.
const WARM_UP_MAX: Duration = Duration::from_secs(20);
/// After a crash, an instance must run for this long to count as healthy.
const RECOVERY: Duration = Duration::from_secs(10);
const READ_MAX: Duration = Duration::from_secs(3);
const LINES_MAX: usize = 64;

/// The progress of one service.
#[derive(Debug, Default)]
pub(super) struct Watch {
    pub(super) version: u32,
    /// `Completed` means that the wait is over.
    pub(super) reached: Option<Condition>,
    pub(super) reason: String,
    /// Its last crash, unless it has recovered.
    pub(super) crash: Option<Failure>,
    /// Whether it has failed, and does not restart.
    pub(super) has_ended: bool,
    /// Whether all its instances have exited with 0.
    pub(super) has_exited: bool,
    pub(super) crashes_since: Option<Instant>,
    starts_since: Option<Instant>,
}

pub(super) fn has_given_up(record: &ExplainedRecord) -> bool {
    record.state == ActualLrpState::Crashed && record.restart_at.is_none()
}

/// A wrong clock of this machine can hide a restart, but cannot make one last.
pub(super) fn has_just_restarted(record: &ExplainedRecord) -> bool {
    let age =
        UNIX_EPOCH.elapsed().unwrap_or_default().abs_diff(Duration::from_nanos(record.since.unsigned_abs()));
    record.crash_count > 0 && record.state == ActualLrpState::Running && !record.idle && age < RECOVERY
}

pub(super) fn activity(records: &[ExplainedRecord]) -> Activity {
    match records {
        _ if records.iter().all(has_given_up) => Activity::Stopped,
        _ if records.iter().all(|record| record.idle) => Activity::Exited,
        _ => Activity::Runs,
    }
}

/// The failure of the loser of two concurrent deployments.
pub(super) fn overtaken(guid: &str, change: &str) -> Failure {
    let text = format!(
        "another deployment has changed {guid} at the same time: {change}\n  \
         this command has stopped and reverts nothing, so the project may have services of both"
    );
    let next = "let the other one finish; then capstan compose plan shows how your files differ, \
                and capstan compose up overwrites its changes with yours";
    Failure::new(Exit::Refused, text, next)
}

impl Watch {
    pub(super) fn of_version(version: u32) -> Self {
        Self { version, reason: "it is starting".to_owned(), ..Self::default() }
    }

    pub(super) fn is_warming_up(&self) -> bool {
        !self.has_ended && self.starts_since.is_some_and(|since| since.elapsed() < WARM_UP_MAX)
    }

    /// Whether a dependant that does not require it should wait no longer.
    pub(super) fn is_late(&self) -> bool {
        self.crash.is_some() || self.starts_since.is_some_and(|since| since.elapsed() > CRASHES_FOR_MAX)
    }

    pub(super) fn is_over(&self) -> bool {
        self.has_ended || self.reached == Some(Condition::Completed)
    }

    pub(super) async fn poll(&mut self, client: &Client, guid: &str, is_alone: bool) -> Result<(), Failure> {
        let (version, LrpVersions { update, versions, .. }) =
            (self.version, client.lrp_versions(guid, Some(1)).await?);
        if matches!(update.course_of(version), Course::Replaced) {
            let winner = versions.iter().find(|it| it.version == update.version && !it.by.is_empty());
            let by = winner.map(|it| format!(" by {}", escape::line(&it.by))).unwrap_or_default();
            let change = format!("version {}{by} has replaced your version {version}", update.version);
            return Err(overtaken(guid, &change));
        }
        let mut records = client.explain_lrp(guid).await?.records;
        records.retain(|record| record.version == version && !record.stopping);
        self.has_exited = activity(&records) == Activity::Exited;
        let is_shaky = |record: &ExplainedRecord| {
            has_just_restarted(record) || record.crash_count > 0 && record.state != ActualLrpState::Running
        };
        if is_settled(&update, version) && !records.iter().any(is_shaky) {
            if update.instances == 0 {
                check_system_cells(client, guid).await?;
            }
            (self.reached, self.crash) = (Some(Condition::Completed), None);
            return Ok(());
        }
        let has_failed = matches!(update.course_of(version), Course::Failed { .. });
        let crashed = records.iter().find(|record| record.state == ActualLrpState::Crashed);
        if (has_failed || crashed.is_some())
            && let Err(failure) = poll(client, guid, version).await
        {
            let is_hopeless = self.crashes_since.get_or_insert_with(Instant::now).elapsed() > CRASHES_FOR_MAX
                || (is_alone && crashed.is_some_and(|record| record.crash_count >= CRASHES_ALONE_MAX));
            self.has_ended = !failure.is_unavailable() && records.iter().any(has_given_up);
            if failure.is_unavailable() || (!self.has_ended && (has_failed || is_hopeless)) {
                return Err(failure);
            }
            (self.reached, self.crash) = (Some(Condition::Started), Some(failure));
        }
        if update.version == version && update.updated >= update.instances {
            self.reached = Some(Condition::Healthy);
        }
        self.reason = self.explain(client, guid, &update, &records).await;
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
                self.reached = Some(Condition::Started);
                let output =
                    failed.map_or_else(|| "has not passed yet".to_owned(), |text| format!("fails: {text}"));
                return format!("its health check {output}");
            }
        }
        match late.crash_reason.as_str() {
            "" => "it is starting".to_owned(),
            reason => format!("starts again after: {reason}"),
        }
    }
}

/// The last results of `pick` for the lines in the standard error of an instance.
/// They only explain, so an error leaves them out.
pub(super) async fn find_in_stderr(
    pick: fn(OutputLine) -> Option<String>,
    client: &Client,
    guid: &str,
    index: u32,
    version: Option<u32>,
) -> Vec<String> {
    let mut found = Vec::new();
    let read = async {
        let query = LogQuery { stream: Some(Stream::Err), version, ..LogQuery::default() };
        let mut lines = client.instance_logs(guid, index, query).await?;
        while let Some(line) = lines.next().await? {
            found.extend(serde_json::from_str(&line).ok().and_then(pick));
            found.drain(..found.len().saturating_sub(LINES_MAX));
        }
        Ok::<(), CallError>(())
    };
    let _ = timeout(READ_MAX, read).await;
    found
}
