//! `lrp/apply`: creates an LRP or updates it to a new version, and waits for the end of the update.

use std::time::Duration;

use capstan_client::{
    Client, Extended,
    cluster::{Course, LrpManifest, LrpUpdate},
    receptor::ActualLrpState,
};
use humantime::format_duration;
use tokio::time::Instant;

use super::{Report, Watch, obstacle, show_output, text_of};

/// A repetition finds the version that an earlier try has created, and waits for the same update.
pub(super) async fn apply(
    client: &Client,
    manifest: &Extended<LrpManifest>,
    request: &str,
    wait_max: Duration,
    report: &mut impl Report,
) -> Result<(), String> {
    let guid = &manifest.lrp.process_guid;
    let (applied, not_enforced) =
        client.apply_extended_lrp(manifest, None, Some(request)).await.map_err(text_of)?;
    let version = applied.version;
    report.done(&format!("the current version of {guid} is {version}"));
    if !not_enforced.is_empty() {
        report.done(&format!("stored, but not enforced by the cells: {}", not_enforced.join(", ")));
    }
    let waited = wait(client, guid, version, wait_max, report).await;
    if let Err(reason) = &waited {
        show_output(client, guid, Some(version), reason, report).await;
    }
    waited
}

async fn wait(
    client: &Client,
    guid: &str,
    version: u32,
    wait_max: Duration,
    report: &mut impl Report,
) -> Result<(), String> {
    let (started, mut watch) = (Instant::now(), Watch::default());
    loop {
        let seen = client.lrp_versions(guid, Some(1)).await.map(|versions| (versions.update, ()));
        if let Some((update, ())) = watch.poll(seen, report)? {
            match update.course_of(version) {
                Course::Complete => {
                    report.done(&format!("{guid}: {update}"));
                    return Ok(());
                }
                Course::Failed { reason } => return Err(failed(guid, version, &update, reason)),
                Course::Replaced => {
                    let now = update.version;
                    return Err(format!("{guid}: version {now} has replaced version {version}"));
                }
                // Without a good version, the cluster tries this one for ever.
                Course::Runs if update.good.is_none() => check_crashes(client, guid).await?,
                Course::Runs | Course::Waits => {}
            }
            if started.elapsed() >= wait_max {
                let waited = format_duration(wait_max);
                let why = if update.waits_for.is_empty() {
                    String::new()
                } else {
                    format!("; {}", update.waits_for)
                };
                return Err(format!(
                    "{guid}: timed out after {waited} with {update}{why}; the update continues"
                ));
            }
        }
        watch.pause(started, wait_max).await?;
    }
}

fn failed(guid: &str, version: u32, update: &LrpUpdate, reason: &str) -> String {
    match update.version {
        now if now == version => format!("{guid}: version {version} has failed: {reason}"),
        now => format!("{guid} is back at version {now}, because version {version} has failed: {reason}"),
    }
}

async fn check_crashes(client: &Client, guid: &str) -> Result<(), String> {
    // The next look notices an unavailable cluster.
    let instances = client.instances_of(guid).await.unwrap_or_default();
    let crashed = instances.iter().find(|instance| instance.state == ActualLrpState::Crashed);
    crashed.map_or(Ok(()), |crashed| Err(obstacle(crashed)))
}
