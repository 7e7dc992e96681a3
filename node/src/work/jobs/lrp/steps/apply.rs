//! `lrp/apply`: creates an LRP or updates it to a new version, and waits for the end of the update.

use std::time::Duration;

use capstan_client::{
    Client, Extended,
    cluster::{DeploymentFailure, LrpManifest},
    words,
};
use humantime::format_duration;

use super::{LrpJobError, ProgressPoller, ProgressSink, show_output};

/// Applies the manifest, and waits for the update. After a lost try, the API changes nothing and responds with the
/// version of that try. `origin` has the ids of the request and the job.
pub(super) async fn apply(
    client: &Client,
    manifest: &Extended<LrpManifest>,
    origin: (&str, Option<&str>),
    wait_max: Duration,
    report: &mut impl ProgressSink,
) -> Result<(), LrpJobError> {
    let guid = &manifest.lrp.process_guid;
    let (applied, not_enforced) = client.apply_extended_lrp(manifest, None, Some(origin)).await?;
    let version = applied.version;
    report.done(&format!("the current version of {guid} is {version}"));
    if !not_enforced.is_empty() {
        report.done(&format!("stored, but not enforced by the nodes: {}", not_enforced.join(", ")));
    }
    let result = wait(client, guid, version, wait_max, report).await;
    if let Some(index) = result.as_ref().err().and_then(LrpJobError::index) {
        show_output(client, guid, Some(version), index, report).await;
    }
    result
}

/// Polls the deployment of `version` until it has succeeded or failed, or `wait_max` has passed.
async fn wait(
    client: &Client,
    guid: &str,
    version: u32,
    wait_max: Duration,
    report: &mut impl ProgressSink,
) -> Result<(), LrpJobError> {
    let mut poller = ProgressPoller::new(wait_max);
    loop {
        let poll = || async {
            let deployment = client.deployment(guid, version).await;
            deployment.map(|deployment| (deployment.update, (deployment.has_succeeded, deployment.failure)))
        };
        let (update, (has_succeeded, failure)) = poller.next(poll, report).await?;
        if has_succeeded {
            report.done(&format!("{guid}: {update}"));
            return Ok(());
        }

        let current_version = update.version;
        let index = update.cause(guid, version).map(|cause| cause.index);
        let guid = guid.to_owned();
        return Err(match failure {
            Some(DeploymentFailure::Update(reason)) if current_version == version => {
                LrpJobError::VersionFailed { guid, version, reason, index }
            }
            Some(DeploymentFailure::Update(reason)) => {
                LrpJobError::RolledBack { guid, now: current_version, version, reason, index }
            }
            Some(DeploymentFailure::Replaced) => {
                LrpJobError::Replaced { guid, now: current_version, version }
            }
            Some(DeploymentFailure::Crashed(instance)) => LrpJobError::Crashed {
                index: instance.index,
                count: instance.crash_count,
                reason: instance.crash_reason,
            },
            Some(DeploymentFailure::NoMachine(reason)) => {
                LrpJobError::NoMachine(words::runs_nowhere(&guid, &reason))
            }
            _ if poller.has_timed_out => LrpJobError::NotUpdated {
                guid,
                waited: format_duration(wait_max),
                update: update.into(),
                index,
            },
            // The update is still in progress.
            _ => continue,
        });
    }
}
