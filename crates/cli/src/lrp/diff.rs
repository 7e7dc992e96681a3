//! `capstan lrp diff NAME FROM [TO]`: the fields in which two versions of an LRP differ.

use capstan_client::{
    cluster::{LrpVersion, LrpVersions},
    words::differences,
};
use serde_json::json;

use super::{
    apply::{row, show_rows},
    settle::update_failure,
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
};

#[derive(Debug, clap::Args)]
pub struct Diff {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
    /// Older version
    from: u32,
    /// Newer version [default: the target version]
    to: Option<u32>,
}

pub(super) async fn run(diff: &Diff, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let history = options.client()?.lrp_versions(&diff.guid, None).await;
    let history = history.map_err(|error| update_failure(error, &diff.guid))?;
    let to = diff.to.unwrap_or(history.update.version);
    let older = version(&history, diff.from)?;
    let newer = version(&history, to)?;
    let differences = differences::of(&older.extended(), &newer.extended());
    match options.output {
        Output::Json => {
            console.json(&json!({ "from": diff.from, "to": to, "differences": differences }))?;
        }
        Output::Table if differences.is_empty() => console.note("no difference")?,
        Output::Table => show_rows(&differences.iter().map(row).collect::<Vec<_>>(), console)?,
    }
    Ok(())
}

fn version(history: &LrpVersions, number: u32) -> Result<&LrpVersion, Failure> {
    history.versions.iter().find(|version| version.version == number).ok_or_else(|| {
        let guid = &history.process_guid;
        let message = format!("{guid} has no version {number} any more, or never had it");
        Failure::new(Exit::NotFound, message, format!("capstan lrp history {guid}"))
    })
}
