//! `lrp/apply`: creates an LRP or updates it to a new version, and waits for the end of the update.

use std::time::Duration;

use capstan_client::{
    Client, Extended,
    cluster::{Course, LrpManifest},
    receptor::ActualLrpState,
};
use humantime::format_duration;
use tokio::time::Instant;

use super::{LrpJobError, Report, Watch, show_output};

/// After a lost try, the API changes nothing and responds with the version of that try.
pub(super) async fn apply(
    client: &Client,
    manifest: &Extended<LrpManifest>,
    origin: (&str, Option<&str>),
    wait_max: Duration,
    report: &mut impl Report,
) -> Result<(), LrpJobError> {
    let guid = &manifest.lrp.process_guid;
    let (applied, not_enforced) = client.apply_extended_lrp(manifest, None, Some(origin)).await?;
    let version = applied.version;
    report.done(&format!("the current version of {guid} is {version}"));
    if !not_enforced.is_empty() {
        report.done(&format!("stored, but not enforced by the cells: {}", not_enforced.join(", ")));
    }
    let waited = wait(client, guid, version, wait_max, report).await;
    if let Some(index) = waited.as_ref().err().and_then(LrpJobError::index) {
        show_output(client, guid, Some(version), index, report).await;
    }
    waited
}

async fn wait(
    client: &Client,
    guid: &str,
    version: u32,
    wait_max: Duration,
    report: &mut impl Report,
) -> Result<(), LrpJobError> {
    let (started, mut watch) = (Instant::now(), Watch::default());
    loop {
        let seen = client.lrp_versions(guid, Some(1)).await.map(|versions| (versions.update, ()));
        if let Some((update, ())) = watch.poll(seen, report)? {
            let (now, index) = (update.version, update.cause(guid, version).map(|cause| cause.index));
            match update.course_of(version) {
                Course::Complete => {
                    report.done(&format!("{guid}: {update}"));
                    return Ok(());
                }
                Course::Failed { reason } => {
                    let (guid, reason) = (guid.into(), reason.into());
                    return Err(if now == version {
                        LrpJobError::VersionFailed { guid, version, reason, index }
                    } else {
                        LrpJobError::RolledBack { guid, now, version, reason, index }
                    });
                }
                Course::Replaced => {
                    return Err(LrpJobError::Replaced { guid: guid.into(), now, version });
                }
                // Without a good version, the cluster tries this one for ever.
                Course::Runs if update.good.is_none() => check_crashes(client, guid).await?,
                Course::Runs | Course::Waits => {}
            }
            if started.elapsed() >= wait_max {
                let waited = format_duration(wait_max);
                return Err(LrpJobError::NotUpdated {
                    guid: guid.into(),
                    waited,
                    update: update.into(),
                    index,
                });
            }
        }
        watch.pause(started, wait_max).await?;
    }
}

async fn check_crashes(client: &Client, guid: &str) -> Result<(), LrpJobError> {
    // The next look notices an unavailable cluster.
    let instances = client.instances_of(guid).await.unwrap_or_default();
    let crashed = instances.iter().find(|instance| instance.state == ActualLrpState::Crashed);
    crashed.map_or(Ok(()), |crashed| Err(LrpJobError::Crashed(Box::new(crashed.clone()))))
}
