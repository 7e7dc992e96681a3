//! `capstan lrp history NAME`: the versions of an LRP.

use capstan_client::{
    cluster::{LrpUpdate, LrpVersion, LrpVersions},
    spin_cycle::UtcTime,
};

use super::{settle::update_failure, words};
use crate::{
    console::{Console, Shade},
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        table::{Cell, Table},
        time::when,
    },
};

#[derive(Debug, clap::Args)]
pub struct History {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
}

pub(super) async fn run(
    history: &History,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let versions = options.client()?.lrp_versions(&history.guid, None).await;
    let versions = versions.map_err(|error| update_failure(error, &history.guid))?;
    if options.output == Output::Json {
        return Ok(console.json(&versions)?);
    }
    let now = (console.now)();
    let state = words::update(&versions.update, now);
    console.line(escape::line(&format!("{}: {state}", versions.process_guid)))?;
    console.line(format!("\n{}", table(&versions, now).render(console)))?;
    Ok(())
}

fn table(history: &LrpVersions, now: UtcTime) -> Table {
    let has_labels = history.versions.iter().any(|version| version.manifest.own.label.is_some());
    let mut header = vec!["VERSION", "CREATED", "BY", "INSTANCES", "STATE"];
    if has_labels {
        header.push("LABEL");
    }
    let mut table = Table::new(&header);
    for version in &history.versions {
        let (state, shade) = state(version, &history.update);
        let cells = [
            Cell::number(version.version),
            Cell::text(when(version.created_at, now)),
            Cell::text(&version.by).or_dash(),
            Cell::number(version.running),
            Cell::text(state).shaded(shade),
        ];
        let label = has_labels.then(|| Cell::maybe(version.manifest.own.label.as_ref()));
        table.row(cells.into_iter().chain(label));
    }
    table
}

fn state(version: &LrpVersion, update: &LrpUpdate) -> (&'static str, Shade) {
    let has_failed = update.failed.as_ref().is_some_and(|failed| failed.version == version.version);
    match version.complete {
        _ if has_failed => ("failed", Shade::Bad),
        true if update.version == version.version => ("wanted", Shade::Good),
        false if update.version == version.version => ("wanted, not complete yet", Shade::Busy),
        true => ("was complete", Shade::Plain),
        false => ("was never complete", Shade::Dim),
    }
}
