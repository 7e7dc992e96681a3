//! `capstan lrp apply FILE…` and `capstan lrp plan FILE…`.

use std::time::Duration;

use capstan_client::{
    Client,
    cluster::{LrpPlan, PlacementErrorKind},
    legacy,
    words::{
        LABELS, MORE_ROOM, ROOM,
        differences::{self, Difference},
    },
};
use capstan_model::processes::lrp::{
    rollout::{ReplacementOrder, Rules},
    validate,
};

use super::{
    desire::{explain_not_enforced, note_not_enforced},
    manifest_flags::{GivenLrp, ManifestFlags},
    settle::wait_and_show,
    wait::Wait,
    words,
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    ingress,
    machines::CellNames,
    options::{CallOptions, Output},
    text::{escape, time::duration},
};

#[derive(Debug, clap::Args)]
pub struct Apply {
    #[command(flatten)]
    given: ManifestFlags,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    given: ManifestFlags,
}

/// The most indexes or cells in one line.
const INDEXES_MAX: usize = 12;

/// Applies the manifests in their order, each after the previous one runs.
pub(super) async fn apply(args: &Apply, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let lrps = args.given.read(console)?;
    let client = options.client()?;
    // One manifest is applied wholly or not at all. With several, a refusal must come before the first change.
    if lrps.len() > 1 {
        let if_version = None;
        plan_all(&lrps, if_version, &client).await?;
    }
    for (position, lrp) in lrps.iter().enumerate() {
        let apply_and_wait = async {
            let applied = client.apply_extended_lrp(&lrp.manifest, args.given.if_version, None).await;
            let (applied, not_enforced) = applied.map_err(|error| lrp.explain_refusal(error))?;
            note_not_enforced(&not_enforced, console)?;
            ingress::note_routes(&client, lrp.guid(), &lrp.manifest.lrp.routes, console).await?;
            wait_and_show(&applied, args.wait, options, console).await
        };
        let earlier = &lrps[..position];
        let later = &lrps[position + 1..];
        apply_and_wait.await.map_err(|failure| with_progress_so_far(failure, earlier, later))?;
        console.flush()?;
    }
    Ok(())
}

pub(super) async fn plan(args: &Plan, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let lrps = args.given.read(console)?;
    let client = options.client()?;
    let plans = plan_all(&lrps, args.given.if_version, &client).await?;
    for plan in &plans {
        match options.output {
            Output::Json => console.json(plan)?,
            Output::Table => show_plan(plan, &client, console).await?,
        }
    }
    plans.iter().try_for_each(check_placement)
}

async fn plan_all(
    lrps: &[GivenLrp],
    if_version: Option<u32>,
    client: &Client,
) -> Result<Vec<LrpPlan>, Failure> {
    let mut plans = Vec::new();
    for lrp in lrps {
        plans.push(
            client
                .plan_extended_lrp(&lrp.manifest, if_version)
                .await
                .map_err(|error| lrp.explain_refusal(error))?,
        );
    }
    Ok(plans)
}

/// Extends the message of a failed apply with the LRPs that were applied `before` the failure, and with those `after`
/// it, which were not.
fn with_progress_so_far(mut failure: Failure, before: &[GivenLrp], after: &[GivenLrp]) -> Failure {
    if let Failure::Message(message) = &mut failure {
        for (state, lrps) in [("applied", before), ("not applied", after)] {
            if !lrps.is_empty() {
                let guids: Vec<_> = lrps.iter().map(GivenLrp::guid).collect();
                message.text = format!("{}\n  {state}: {}", message.text, guids.join(", "));
            }
        }
        // `Exit::Unavailable` promises that nothing has changed, which is false once an LRP was applied.
        if message.exit == Exit::Unavailable && !before.is_empty() {
            message.exit = Exit::Unknown;
        }
    }
    failure
}

/// Returns the update rules of a plan. Its manifest comes from the cluster, so it has the fields that the user left
/// out.
fn rules(plan: &LrpPlan) -> Rules {
    validate::extended_manifest(&plan.after, &plan.after_extras).map(|valid| valid.rules).unwrap_or_default()
}

/// Fails if an instance of the plan finds no cell.
pub(crate) fn check_placement(plan: &LrpPlan) -> Result<(), Failure> {
    let Some(index) = plan.unplaced else { return Ok(()) };
    let instances_before = plan.before.as_ref().and_then(|before| before.own.instances).unwrap_or(0);
    let starts_beside_old_copy =
        i64::from(index) < instances_before && rules(plan).order == ReplacementOrder::StartFirst;
    let cause =
        plan.placement_cause.clone().unwrap_or_else(|| legacy::placement_error(&plan.placement_error));
    let (qualifier, next) = if cause.kind == PlacementErrorKind::Labels {
        ("", LABELS)
    } else if starts_beside_old_copy {
        (" beside its old copy", MORE_ROOM)
    } else {
        ("", ROOM)
    };
    let guid = &plan.process_guid;
    let error = &plan.placement_error;
    Err(Failure::new(Exit::Refused, format!("{guid}/{index} finds no node{qualifier}: {error}"), next))
}

/// Prints which version the plan would create or keep, the changed fields, and how the instances would be replaced.
pub(crate) async fn show_plan(plan: &LrpPlan, client: &Client, console: &mut Console) -> Result<(), Failure> {
    let LrpPlan { process_guid: guid, version, before, after, .. } = plan;
    explain_not_enforced(guid, &plan.not_enforced, console)?;
    let changes = plan
        .extended_before()
        .map(|before| differences::of(&before, &plan.extended_after()))
        .unwrap_or_default();
    let new_version = words::version(*version, after.own.label.as_deref());
    let headline = match plan.replaces {
        None => format!("{guid}: {new_version} of a new LRP"),
        Some(old) if old != *version => {
            let label = before.as_ref().and_then(|before| before.own.label.as_deref());
            format!("{guid}: {new_version} would replace {}", words::version(old, label))
        }
        Some(old) if changes.is_empty() => format!("{guid}: no change; version {old} stays"),
        Some(old) => format!("{guid}: version {old} stays; these fields would change at once"),
    };
    console.line(headline)?;

    let mut rows: Vec<(String, String)> = changes.iter().map(row).collect();
    if before.is_none() {
        rows.extend(words::image(&after.lrp.rootfs).map(|image| ("image".to_owned(), image)));
    }
    if !after.lrp.publish.is_empty() {
        rows.push(("open ports".to_owned(), after.lrp.publish.join(", ")));
    }
    if !plan.replaced.is_empty() {
        rows.push(("instances".to_owned(), describe_order(plan, &rules(plan))));
        if plan.unplaced.is_none() {
            rows.push(("room".to_owned(), describe_placement(plan, client).await));
        }
        let lasts = Duration::from_secs(plan.lasts_secs);
        rows.push(("duration".to_owned(), format!("at least {}", duration(lasts))));
    }
    show_rows(&rows, console)
}

pub(crate) fn row(difference: &Difference) -> (String, String) {
    (difference.member.clone(), difference.to_string())
}

/// Prints pairs of name and value, with the values aligned.
pub(crate) fn show_rows(rows: &[(String, String)], console: &mut Console) -> Result<(), Failure> {
    let width = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    for (name, value) in rows {
        console.line(escape::line(&format!("  {name:<width$}  {value}")))?;
    }
    Ok(())
}

/// The indexes in the order of their replacement, and the way in which the update replaces them.
fn describe_order(plan: &LrpPlan, rules: &Rules) -> String {
    let shown: Vec<String> = plan.replaced.iter().take(INDEXES_MAX).map(ToString::to_string).collect();
    let more = if plan.replaced.len() > INDEXES_MAX { ", …" } else { "" };
    let word = if plan.replaced.len() == 1 { "index" } else { "indexes" };
    let indexes = format!("{word} {}{more}", shown.join(", "));
    let then = if plan.waits_for_promotion { "; then the update waits for a promotion" } else { "" };
    let is_new_lrp = plan.replaces.is_none();
    if is_new_lrp {
        return format!("{indexes}{then}");
    }
    let pace = if rules.at_once == 1 { "one".to_owned() } else { rules.at_once.to_string() };
    let way = match rules.order {
        ReplacementOrder::StartFirst => "each new copy starts beside the old one",
        ReplacementOrder::StopFirst => "each old copy ends first",
    };
    format!("{indexes} ({pace} at a time); {way}{then}")
}

/// Describes the nodes and the extra memory that the new instances need.
async fn describe_placement(plan: &LrpPlan, client: &Client) -> String {
    let cells = match plan.cells.len() {
        0 => String::new(),
        1..=INDEXES_MAX => {
            let mut cells = plan.cells.clone();
            CellNames::replace(client, &mut cells).await;
            format!(", on {}", cells.join(", "))
        }
        count => format!(", on {count} nodes"),
    };
    match plan.more_memory_mb {
        0 => format!("every copy finds a node{cells}"),
        more => format!("every copy finds a node; {more} MiB more are needed during the update{cells}"),
    }
}
