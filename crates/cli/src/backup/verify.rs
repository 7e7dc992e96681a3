//! `capstan backup verify FILE`.

use capstan_backup::{VerifiedBackup, verify};
use serde_json::json;

use super::{
    Source,
    inspect::{rows, shown},
};
use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::escape,
};

pub(super) fn run(source: &Source, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let verified = verify(source.open(console)?);
    let VerifiedBackup { header, summary, secrets_without_key } =
        verified.map_err(|error| source.refused(&error))?;
    let rows = rows(&summary);
    match options.output {
        Output::Json => console.json(&json!({ "valid": true, "header": header, "rows": rows }))?,
        Output::Table => {
            let cluster = escape::line(&header.cluster);
            let time = shown(&header.time, console);
            console.line(format!("valid: {rows} rows of cluster {cluster} at {time}"))?;
        }
    }
    if secrets_without_key > 0 {
        console.note(&format!(
            "! secrets without a key in this backup, which must be put again after a restore: {secrets_without_key}"
        ))?;
    }
    Ok(())
}
