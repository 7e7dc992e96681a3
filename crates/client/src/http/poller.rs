//! The waiting loop of all commands and jobs that follow instances.

use std::time::{Duration, UNIX_EPOCH};

use capstan_types::{
    cluster::{Deployment, DeploymentFailure},
    spin_cycle::UtcTime,
};
use tokio::time::{Instant, sleep, timeout};

use super::{CallError, Client};
use crate::{last_lines, receptor::DesiredLrpCreate, words};

/// The pause between two polls doubles from the first value to the second.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Repeats a read with backoff until a deadline, and waits through failovers.
#[derive(Debug)]
pub struct Poller {
    started: Instant,
    wait_max: Duration,
    /// Zero before the first poll.
    pause: Duration,
}

impl Poller {
    /// The time limit begins now.
    pub fn new(wait_max: Duration) -> Self {
        Self { started: Instant::now(), wait_max, pause: Duration::ZERO }
    }

    /// Waits until the next poll is due. Returns `false` after the deadline, but never before the first poll.
    pub async fn tick(&mut self) -> bool {
        let is_first = self.pause.is_zero();
        sleep(self.pause.min(self.time_left())).await;
        self.pause = (self.pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE);
        is_first || !self.time_left().is_zero()
    }

    /// Awaits one API call until the deadline, but gives it at least the longest pause between polls. Returns `None` if
    /// the call times out or the cluster is unavailable, so that the caller polls again.
    pub async fn read<T>(
        &self,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<Option<T>, CallError> {
        match timeout(self.time_left().max(LONGEST_PAUSE), call).await {
            Ok(Ok(response)) => Ok(Some(response)),
            Ok(Err(error)) if !error.is_unavailable() => Err(error),
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    fn time_left(&self) -> Duration {
        self.wait_max.saturating_sub(self.started.elapsed())
    }
}

impl Client {
    /// Returns the message for a failed deployment, with the last output of the instance that caused the failure.
    /// Returns `None` if the deployment has not failed.
    pub async fn describe_failure(
        &self,
        deployment: &Deployment,
        guid: &str,
        version: u32,
    ) -> Option<String> {
        let (mut text, index) = deployment.describe_failure(guid, version)?;
        if let Some(index) = index {
            let has_update_failed = matches!(deployment.failure, Some(DeploymentFailure::Update(_)));
            // After a failed update, the index may run another version again.
            let failed_version = if has_update_failed { Some(version) } else { None };
            let output = self.instance_logs(guid, index, last_lines::query(failed_version));
            last_lines::append(&mut text, output).await;
        }
        Some(text)
    }

    /// Returns an error message if `lrp` is a system LRP (it has `everywhere`) for which no machine qualifies. Also
    /// works for an LRP without versions.
    pub async fn runs_nowhere(&self, lrp: &DesiredLrpCreate) -> Result<Option<String>, CallError> {
        if lrp.everywhere.is_none() {
            return Ok(None);
        }
        let Some(desired) = self.explain_lrp(&lrp.process_guid).await?.desired else { return Ok(None) };
        let reason = desired.lack_of_machines();
        Ok(reason.map(|reason| words::runs_nowhere(&lrp.process_guid, &reason)))
    }

    /// Reads the state of an LRP, and returns how far the deployment of `version` has come. The status is 404 if the
    /// LRP was removed.
    pub async fn deployment(&self, guid: &str, version: u32) -> Result<Deployment, CallError> {
        let mut explained = self.explain_lrp(guid).await?;
        // A node of 0.4.0 does not send its time.
        let own_time = || {
            let unix_nanos = UNIX_EPOCH.elapsed().ok()?.as_nanos();
            Some(UtcTime::from_unix_nanos(unix_nanos.try_into().ok()?))
        };
        explained.now = explained.now.or_else(own_time);
        if explained.update.is_none() {
            // If the LRP has no versions, this call fails with the reason.
            explained.update = Some(self.lrp_versions(guid, Some(1)).await?.update);
        }
        Ok(Deployment::of(explained, version).expect("it has an update"))
    }
}
