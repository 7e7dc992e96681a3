//! Waits until an update is complete or waits for a promotion, and shows the result.

use std::time::Duration;

use capstan_client::{
    CallError, Client,
    cluster::{
        Course, ExplainedRecord, LrpApplied, LrpUpdate, PlacementErrorKind, UpdateFailure, UpdateStage,
    },
    receptor::ActualLrpState,
};
use serde_json::json;
use tokio::time::Instant;

use super::{
    instances::moment,
    last_lines,
    progress::{Done, Progress},
    wait::{Wait, check_crashes},
    words,
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::{
        escape,
        time::{ago, between, duration},
    },
};

/// The next step when an instance finds no cell beside its old copy.
pub(super) const MORE_ROOM: &str =
    "set order: stop-first under update, which needs no extra room, or add a cell";
/// The same for an instance without an old copy.
pub(super) const ROOM: &str = "capstan cell ls shows the room of the cells";
/// The same if no cell has the labels.
pub(super) const LABELS: &str = "capstan node ls shows the labels of the machines";

const STAYS_HEALTHY: &str = "all instances run; they must stay healthy for update.healthy_for";

/// Asking for pulls involves every cell of the LRP, so a wait does it less often than it polls the update.
const PULLS_EVERY: Duration = Duration::from_secs(3);

/// Waits for the end of an update that a call has begun, unless `--no-wait` was given, and shows it.
pub(super) async fn wait_and_show(
    applied: &LrpApplied,
    wait: Wait,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let (client, guid) = (options.client()?, &applied.process_guid);
    let update = if wait.no_wait {
        client.lrp_versions(guid, Some(1)).await.map_err(|error| about_update(error, guid))?.update
    } else {
        let update = until_settled(&client, applied, wait, console).await?;
        if update.instances == 0 {
            check_system_cells(&client, guid).await?;
        }
        update
    };
    let LrpApplied { version, created, .. } = *applied;
    match options.output {
        Output::Json => {
            let shown =
                json!({ "process_guid": guid, "version": version, "created": created, "update": update });
            console.json(&shown)?;
        }
        Output::Table if wait.no_wait => {
            console.line(format!("the current version of {guid} is {version}"))?;
            console.note(&format!("next: capstan lrp show {guid}"))?;
        }
        Output::Table if update.stage == UpdateStage::Waiting => {
            for record in client.explain_lrp(guid).await?.records.iter().filter(|r| r.version == version) {
                if let Some(line) = canary(guid, record, console) {
                    console.line(escape::line(&line))?;
                }
            }
            let later = update.promoted_at.map(|at| ago(at, (console.now)()));
            let later = later.map_or_else(String::new, |later| format!("; it continues by itself {later}"));
            console
                .note(&format!("next: capstan lrp promote {guid}, or capstan lrp revert {guid}{later}"))?;
        }
        Output::Table if update.instances == 0 => {
            let version = words::version(update.version, update.label.as_deref());
            console.line(format!("{guid}: {version}, with 0 instances"))?;
            console.note(&format!("next: capstan lrp scale {guid} 1"))?;
        }
        Output::Table => show_complete(guid, &update, console)?,
    }
    Ok(())
}

/// Fails if a system LRP has no cell, as the wait for any other LRP does whose instances find none.
pub(crate) async fn check_system_cells(client: &Client, guid: &str) -> Result<(), Failure> {
    let desired = client.explain_lrp(guid).await?.desired;
    let Some(desired) = desired.filter(|desired| desired.everywhere && desired.instances == 0) else {
        return Ok(());
    };
    let reason = desired.unmatched.unwrap_or_else(|| "no matching machine has an open cell".to_owned());
    Err(Failure::new(
        Exit::Refused,
        format!("{guid} is stored, but runs nowhere: {}", escape::line(&reason)),
        format!("{LABELS}; an instance starts as soon as a cell matches"),
    ))
}

/// Suggests the next step after a refused change of an update.
pub(crate) fn about_update(error: CallError, guid: &str) -> Failure {
    let next = match error.code() {
        Some("no_such_lrp") => "capstan lrp ls lists the LRPs".to_owned(),
        Some("no_versions") => "capstan lrp apply FILE".to_owned(),
        Some("no_such_version" | "no_earlier_version" | "nothing_to_promote" | "version_changed") => {
            format!("capstan lrp history {guid}")
        }
        _ => return error.into(),
    };
    Failure::from(error).suggesting(next)
}

/// Shows the progress until the update is complete or waits for a promotion.
pub(crate) async fn until_settled(
    client: &Client,
    applied: &LrpApplied,
    wait: Wait,
    console: &mut Console,
) -> Result<LrpUpdate, Failure> {
    let (guid, mut progress) = (&applied.process_guid, Progress::new(console));
    let followed = follow(client, applied, &mut progress, console);
    let ended = tokio::time::timeout(wait.wait_max, followed).await;
    progress.clear();
    ended.unwrap_or_else(|_| {
        let (waited, reached) = (humantime::format_duration(wait.wait_max), progress.reached());
        Err(Failure::new(
            Exit::Unknown,
            format!("{guid}: timed out after {waited} with {reached}; the cluster continues"),
            format!("capstan lrp explain {guid}"),
        ))
    })
}

/// Looks at the update until it has ended or waits. After the first response, errors of an unavailable cluster
/// do not end this, because they may come from a failover.
async fn follow(
    client: &Client,
    applied: &LrpApplied,
    progress: &mut Progress,
    console: &mut Console,
) -> Result<LrpUpdate, Failure> {
    let (guid, version) = (&applied.process_guid, applied.version);
    let mut pulls_asked = Instant::now();
    loop {
        match poll(client, guid, version).await {
            Ok(update) if is_settled(&update, version) => return Ok(update),
            Ok(update) => {
                let done = Done { count: update.updated, of: update.instances, doing: "updating" };
                progress.show(update.to_string(), &done, console)?;
                if !update.waits_for.is_empty() {
                    progress.say_once(update.waits_for, console)?;
                } else if update.stage == UpdateStage::Rolling && update.updated >= update.instances.max(1) {
                    progress.say_once(STAYS_HEALTHY.to_owned(), console)?;
                }
                if pulls_asked.elapsed() >= PULLS_EVERY {
                    for line in pulls(client, guid).await {
                        progress.say_once(line, console)?;
                    }
                    pulls_asked = Instant::now();
                }
            }
            Err(failure) if progress.has_begun() && failure.is_unavailable() => {
                progress.show_silence(console)?;
            }
            Err(failure) => return Err(failure),
        }
        progress.pause().await;
    }
}

/// The pulls that instances wait for. They only explain the wait, so an error does not end it.
pub(crate) async fn pulls(client: &Client, guid: &str) -> Vec<String> {
    let records = client.explain_lrp(guid).await.map(|explained| explained.records).unwrap_or_default();
    let line = |record: &ExplainedRecord| {
        Some(format!("{guid}/{} {}", record.index, words::pull_progress(record.pull.as_ref()?)))
    };
    records.iter().filter_map(line).collect()
}

/// Reads the update. Fails if the version has failed or was replaced, or if an instance has crashed too
/// often.
pub(crate) async fn poll(client: &Client, guid: &str, version: u32) -> Result<LrpUpdate, Failure> {
    let found = client.lrp_versions(guid, Some(1)).await;
    let update = found.map_err(|error| about_update(error, guid))?.update;
    if is_settled(&update, version) {
        return Ok(update);
    }
    match update.course_of(version) {
        Course::Failed { reason } => return Err(failed(client, guid, version, &update, reason).await),
        Course::Replaced => {
            let message = format!("{guid}: version {} has replaced version {version}", update.version);
            return Err(Failure::new(Exit::Refused, message, format!("capstan lrp history {guid}")));
        }
        // After crashes, the cluster returns to the good version by itself.
        Course::Runs if update.good.is_some() => {}
        Course::Runs | Course::Waits | Course::Complete => {
            check_crashes(client, &client.instances_of(guid).await?).await?;
        }
    }
    Ok(update)
}

/// A complete update stays complete when an instance crashes later, or when a caller adds one. This wait
/// includes such instances.
pub(crate) fn is_settled(update: &LrpUpdate, version: u32) -> bool {
    match update.course_of(version) {
        Course::Waits => true,
        Course::Complete => update.updated >= update.instances,
        Course::Runs | Course::Failed { .. } | Course::Replaced => false,
    }
}

async fn failed(client: &Client, guid: &str, version: u32, update: &LrpUpdate, reason: &str) -> Failure {
    let now = words::version(update.version, update.label.as_deref());
    let mut message = if update.version == version {
        format!("{guid}: {now} has failed, and its instances stay: {reason}")
    } else {
        format!("{guid} is back at {now}: {reason}")
    };
    let next = match update.cause(guid, version) {
        Some(UpdateFailure { placement: Some(error), beside_old_copy, .. }) => match error.kind {
            PlacementErrorKind::Labels => LABELS.to_owned(),
            _ if beside_old_copy => MORE_ROOM.to_owned(),
            _ => ROOM.to_owned(),
        },
        Some(UpdateFailure { index, .. }) => {
            let output = client.instance_logs(guid, index, last_lines::query(Some(version)));
            last_lines::append(&mut message, output).await;
            format!("capstan lrp logs {guid} --index {index} --version {version}")
        }
        None => format!("capstan lrp history {guid}"),
    };
    Failure::new(Exit::Refused, message, next)
}

/// `None` if the instance is not healthy.
fn canary(guid: &str, record: &ExplainedRecord, console: &Console) -> Option<String> {
    let ExplainedRecord { index, version, cell_id, .. } = record;
    let cell = cell_id.as_ref().filter(|_| record.state == ActualLrpState::Running)?;
    let cell = capstan_client::words::machine(cell, record.cell_name.as_deref());
    let healthy = moment(record.since).and_then(|since| between(since, (console.now)()));
    let healthy = healthy.map_or_else(String::new, |time| format!(", healthy for {}", duration(time)));
    Some(format!("canary {guid}/{index} runs version {version} on {cell}{healthy}"))
}

fn show_complete(guid: &str, update: &LrpUpdate, console: &mut Console) -> Result<(), Failure> {
    let version = words::version(update.version, update.label.as_deref());
    match update.instances {
        1 => console.line(format!("{guid}: {version} runs on its only instance"))?,
        count => console.line(format!("{guid}: {version} runs on all {count} instances"))?,
    }
    Ok(())
}
