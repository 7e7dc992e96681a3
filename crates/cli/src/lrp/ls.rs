//! `capstan lrp ls`.

use std::collections::BTreeMap;

use capstan_client::{
    Image,
    cluster::LrpSummary,
    receptor::{ActualLrp, DesiredLrp, Rollout},
};
use serde_json::json;

use crate::{
    console::{Console, Shade},
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        facts::or_dash,
        table::{Cell, Table},
    },
};

#[derive(Debug, clap::Args)]
pub struct Ls {
    /// Only LRPs of this domain
    #[arg(long)]
    domain: Option<String>,
    /// Only LRPs with instances that crash, find no node, or take long to start; with the reason
    #[arg(long)]
    problems: bool,
}

pub(super) async fn run(ls: &Ls, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let domain = ls.domain.as_deref();
    if ls.problems {
        let mut summaries = client.lrp_summaries(true).await?;
        summaries.retain(|lrp| domain.is_none_or(|domain| lrp.domain == domain));
        return show_problems(&summaries, options.output, console);
    }
    let desired = client.desired_lrps(domain).await?;
    let actual = client.actual_lrps(domain).await?;
    match options.output {
        Output::Json => console.json(&json!({ "desired": desired, "actual": actual }))?,
        Output::Table if desired.is_empty() => console.note_dim("no LRPs")?,
        Output::Table => console.line(table(&desired, actual).render(console))?,
    }
    Ok(())
}

/// Builds a table with a row for each LRP. It has columns for volumes and published ports only if an LRP has any.
fn table(desired: &[DesiredLrp], actual: Vec<ActualLrp>) -> Table {
    let mut by_guid: BTreeMap<String, Vec<ActualLrp>> = BTreeMap::new();
    for instance in actual {
        by_guid.entry(instance.process_guid.clone()).or_default().push(instance);
    }

    let has_extra_columns =
        desired.iter().any(|lrp| !lrp.manifest.volumes.is_empty() || !lrp.manifest.publish.is_empty());
    let extra_columns: &[&str] = if has_extra_columns { &["VOLUMES", "PUBLISH"] } else { &[] };
    let mut table =
        Table::new(&[&["GUID", "DOMAIN", "RUNNING", "TROUBLE", "MEMORY", "ROOTFS"], extra_columns].concat());
    for desired in desired {
        let lrp = &desired.manifest;
        let instances = by_guid.get(&lrp.process_guid).map_or(&[][..], Vec::as_slice);
        let rollout = Rollout::of_lrp(&desired.manifest, instances);
        let shade = if rollout.is_done() { Shade::Good } else { Shade::Busy };
        let image = Image::from_rootfs(&lrp.rootfs).and_then(Result::ok);
        let rootfs = image.map_or_else(|| lrp.rootfs.clone(), |image| image.without_digest().to_string());
        // A mount has either the name of a volume or a host path.
        let volumes: Vec<_> =
            lrp.volumes.iter().map(|mount| format!("{}{}", mount.name, mount.host)).collect();
        let memory = if lrp.memory_mb == 0 { "-".to_owned() } else { format!("{} MiB", lrp.memory_mb) };
        let mut cells = vec![
            Cell::text(&lrp.process_guid),
            Cell::text(&lrp.domain),
            Cell::text(format!("{} of {}", rollout.running, rollout.wanted)).shaded(shade),
            Cell::maybe(trouble(rollout.crashed, rollout.unplaced)).shaded(Shade::Bad),
            Cell::number(memory),
            Cell::text(rootfs),
        ];
        if has_extra_columns {
            cells.push(Cell::text(or_dash(&volumes.join(","))));
            cells.push(Cell::text(or_dash(&lrp.publish.join(","))));
        }
        table.row(cells);
    }
    table
}

fn show_problems(summaries: &[LrpSummary], output: Output, console: &mut Console) -> Result<(), Failure> {
    match output {
        Output::Json => console.json(&summaries)?,
        Output::Table if summaries.is_empty() => {
            console.note(&console.painted_for_error(Shade::Good, "no LRP has a problem"))?;
        }
        Output::Table => {
            console.line(table_of_problems(summaries).render(console))?;
            let example = escape::line(&summaries[0].process_guid);
            console.note(&format!("next: capstan lrp explain {example}"))?;
        }
    }
    Ok(())
}

fn table_of_problems(summaries: &[LrpSummary]) -> Table {
    let mut table = Table::new(&["GUID", "DOMAIN", "RUNNING", "TROUBLE", "WHY"]);
    for lrp in summaries {
        table.row([
            Cell::text(&lrp.process_guid),
            Cell::text(&lrp.domain),
            Cell::text(format!("{} of {}", lrp.running, lrp.wanted)),
            Cell::maybe(trouble(lrp.crashed, lrp.unplaced)).shaded(Shade::Bad),
            Cell::text(&lrp.problem),
        ]);
    }
    table
}

fn trouble(crashed: u32, unplaced: u32) -> Option<String> {
    let parts = [(crashed, "crashed"), (unplaced, "without a node")];
    let problems: Vec<String> = parts
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    if problems.is_empty() { None } else { Some(problems.join(", ")) }
}
