//! Waits until an update is complete or waits for a promotion, and shows the result.

use capstan_client::{
    CallError, Client, Poller,
    cluster::{Course, Deployment, ExplainedRecord, LrpApplied, LrpUpdate, UpdateStage},
    receptor::ActualLrpState,
    words::pull_progress,
};
use serde_json::json;

use super::{
    instances::time_of_nanos,
    progress::{Progress, ProgressCount},
    wait::Wait,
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

const STAYS_HEALTHY: &str = "all instances run; they must stay healthy for update.healthy_for";

/// Waits for the end of an update that an API call has begun, unless `--no-wait` was given, and shows it.
pub(super) async fn wait_and_show(
    applied: &LrpApplied,
    wait: Wait,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let guid = &applied.process_guid;
    let update = if wait.no_wait {
        client.lrp_versions(guid, Some(1)).await.map_err(|error| update_failure(error, guid))?.update
    } else {
        until_settled(&client, applied, wait, console).await?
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
            // The update waits for a promotion, so the instances of the new version are its canaries.
            let explanation = client.explain_lrp(guid).await?;
            for record in explanation.records.iter().filter(|record| record.version == version) {
                if let Some(line) = canary(guid, record, console) {
                    console.line(escape::line(&line))?;
                }
            }
            let promoted_in = update.promoted_at.map(|at| ago(at, (console.now)()));
            let auto_promotion =
                promoted_in.map_or_else(String::new, |when| format!("; it continues by itself {when}"));
            console.note(&format!(
                "next: capstan lrp promote {guid}, or capstan lrp revert {guid}{auto_promotion}"
            ))?;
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

/// Suggests the next step after a refused change of an update.
pub(crate) fn update_failure(error: CallError, guid: &str) -> Failure {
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
    let guid = &applied.process_guid;
    let version = applied.version;
    let mut poller = Poller::new(wait.wait_max);
    let mut progress = Progress::new(console);
    while poller.tick().await {
        let read = poller.read(client.deployment(guid, version)).await;
        let Some(deployment) = read.map_err(|error| update_failure(error, guid))? else {
            progress.show_no_response(console)?;
            continue;
        };
        if let Some(text) = client.describe_failure(&deployment, guid, version).await {
            return Err(Failure::new(Exit::Refused, text, deployment.next_step(guid, version)));
        }
        let Deployment { update, records, has_succeeded, .. } = deployment;
        if has_succeeded || update.course_of(version) == Course::Waits {
            return Ok(update);
        }
        progress.show(
            update.to_string(),
            &ProgressCount { count: update.updated, of: update.instances, doing: "updating" },
            console,
        )?;

        let all_are_updated = update.updated >= update.instances.max(1);
        if !update.waits_for.is_empty() {
            progress.note_once(update.waits_for, console)?;
        } else if update.stage == UpdateStage::Rolling && all_are_updated {
            progress.note_once(STAYS_HEALTHY.to_owned(), console)?;
        }
        for record in &records {
            let Some(pull) = &record.pull else { continue };
            let index = record.index;
            progress.note_once(format!("{guid}/{index} {}", pull_progress(pull)), console)?;
        }
    }

    let waited = humantime::format_duration(wait.wait_max);
    let last_state = progress.last_state();
    Err(Failure::new(
        Exit::Unknown,
        format!("{guid}: timed out after {waited} with {last_state}; the cluster continues"),
        format!("capstan lrp explain {guid}"),
    ))
}

/// Describes a canary instance in one line; `None` if it is not healthy.
fn canary(guid: &str, record: &ExplainedRecord, console: &Console) -> Option<String> {
    let ExplainedRecord { index, version, cell_id, .. } = record;
    if record.state != ActualLrpState::Running {
        return None;
    }
    let cell = cell_id.as_ref()?;
    let cell = capstan_client::words::machine(cell, record.cell_name.as_deref());
    let healthy = time_of_nanos(record.since).and_then(|since| between(since, (console.now)()));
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
