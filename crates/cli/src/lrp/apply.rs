//! `capstan lrp apply FILE` and `capstan lrp plan FILE`.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_client::{
    CallError,
    cluster::{LrpManifest, LrpPlan},
    words::differences::{self, Difference},
};
use capstan_model::lrp::{
    rollout::{Order, Rules},
    validate,
};

use super::{
    desire::note_not_enforced,
    settle::{MORE_ROOM, ROOM, about_update, wait_and_show},
    wait::Wait,
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    manifest::Manifest,
    options::{CallOptions, Output},
    text::{escape, time::duration},
};

#[derive(Debug, clap::Args)]
pub struct Apply {
    #[command(flatten)]
    given: Given,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    given: Given,
}

#[derive(Debug, clap::Args)]
struct Given {
    /// File with the LRP in JSON or YAML; `-` reads standard input
    file: PathBuf,
    /// Change nothing unless this is the target version of the LRP
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u32>,
}

/// The most indexes in one line.
const INDEXES_MAX: usize = 12;

pub(super) async fn apply(args: &Apply, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let (manifest, lrp) = read(&args.given.file, console)?;
    let applied = options.client()?.apply_lrp(&lrp, args.given.if_version).await;
    let (applied, not_enforced) = applied.map_err(|error| about_manifest(error, &manifest, &lrp))?;
    note_not_enforced(&not_enforced, console)?;
    wait_and_show(&applied, args.wait, options, console).await
}

pub(super) async fn plan(args: &Plan, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let (manifest, lrp) = read(&args.given.file, console)?;
    let plan = options.client()?.plan_lrp(&lrp, args.given.if_version).await;
    let plan = plan.map_err(|error| about_manifest(error, &manifest, &lrp))?;
    // The answer has every member that the manifest leaves out.
    let rules = validate::manifest(&plan.after).map(|valid| valid.rules).unwrap_or_default();
    match options.output {
        Output::Json => console.json(&plan)?,
        Output::Table => show(&plan, &rules, console)?,
    }
    let Some(index) = plan.unplaced else { return Ok(()) };
    let had = plan.before.as_ref().and_then(|before| before.own.instances).unwrap_or(0);
    let has_old_copy = i64::from(index) < had && rules.order == Order::StartFirst;
    let (place, next) = if has_old_copy { (" beside its old copy", MORE_ROOM) } else { ("", ROOM) };
    let (guid, error) = (&plan.process_guid, &plan.placement_error);
    Err(Failure::new(Exit::Refused, format!("{guid}/{index} finds no cell{place}: {error}"), next))
}

fn read(file: &Path, console: &mut Console) -> Result<(Manifest, LrpManifest), Failure> {
    let manifest = Manifest::open(file, console)?;
    let lrp = manifest.read_versioned()?;
    if lrp.lrp.process_guid.is_empty() {
        let message = format!("{}: process_guid is missing", manifest.name());
        return Err(Failure::new(Exit::Usage, message, "add process_guid, the name of the LRP"));
    }
    Ok((manifest, lrp))
}

/// Adds the places in the file to a refusal that names members of the manifest.
fn about_manifest(error: CallError, manifest: &Manifest, lrp: &LrpManifest) -> Failure {
    let is_invalid = error.status() == Some(400);
    let failure = about_update(error, &lrp.lrp.process_guid);
    if is_invalid { manifest.locate(failure).suggesting("correct the manifest") } else { failure }
}

fn show(plan: &LrpPlan, rules: &Rules, console: &mut Console) -> Result<(), Failure> {
    let LrpPlan { process_guid: guid, version, before, after, .. } = plan;
    let changes = before.as_ref().map(|before| differences::of(before, after)).unwrap_or_default();
    console.line(match plan.replaces {
        None => format!("{guid}: version {version} of a new LRP"),
        Some(old) if old != *version => format!("{guid}: version {version} would replace version {old}"),
        Some(old) if changes.is_empty() => format!("{guid}: no change; version {old} stays"),
        Some(old) => format!("{guid}: version {old} stays; these fields would change at once"),
    })?;
    let mut rows: Vec<(String, String)> = changes.iter().map(row).collect();
    if !plan.replaced.is_empty() {
        rows.push(("instances".to_owned(), order(plan, rules)));
        if plan.unplaced.is_none() {
            rows.push(("room".to_owned(), room(plan)));
        }
        let lasts = Duration::from_secs(plan.lasts_secs);
        rows.push(("duration".to_owned(), format!("at least {}", duration(lasts))));
    }
    show_rows(&rows, console)
}

pub(super) fn row(difference: &Difference) -> (String, String) {
    (difference.member.clone(), difference.to_string())
}

/// Aligns the second column.
pub(super) fn show_rows(rows: &[(String, String)], console: &mut Console) -> Result<(), Failure> {
    let width = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    for (name, value) in rows {
        console.line(escape::line(&format!("  {name:<width$}  {value}")))?;
    }
    Ok(())
}

/// The indexes in the order of their replacement, and the way in which the update replaces them.
fn order(plan: &LrpPlan, rules: &Rules) -> String {
    let shown: Vec<String> = plan.replaced.iter().take(INDEXES_MAX).map(ToString::to_string).collect();
    let more = if plan.replaced.len() > INDEXES_MAX { ", …" } else { "" };
    let indexes = format!("{}{more}", shown.join(", "));
    let then = if plan.waits_for_promotion { "; then the update waits for a promotion" } else { "" };
    if plan.replaces.is_none() {
        return format!("{indexes}{then}");
    }
    let pace = if rules.at_once == 1 { "one".to_owned() } else { rules.at_once.to_string() };
    let way = match rules.order {
        Order::StartFirst => "each new copy starts beside the old one",
        Order::StopFirst => "each old copy ends first",
    };
    format!("{indexes}, {pace} at a time; {way}{then}")
}

fn room(plan: &LrpPlan) -> String {
    let cells = if plan.cells.is_empty() { String::new() } else { format!(", on {}", plan.cells.join(", ")) };
    match plan.more_memory_mb {
        0 => format!("every copy finds a cell{cells}"),
        more => format!("every copy finds a cell; {more} MiB more are needed during the update{cells}"),
    }
}
