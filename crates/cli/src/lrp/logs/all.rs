//! `capstan lrp logs GUID --all`: the output of all instances, as a server merges it.

use capstan_client::{Client, LrpOutputQuery, cluster::LrpOutputRecord, input::search::quoted};

use super::shown_text;
use crate::{
    console::{Console, Shade},
    failure::{Exit, Failure},
    lrp::about_lrp,
    options::Output,
    text::escape,
};

pub(super) async fn run(
    client: &Client,
    guid: &str,
    query: LrpOutputQuery,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let follow = query.follow;
    let mut records = client.lrp_output(guid, query).await.map_err(|error| match error.code() {
        Some("no_such_lrp") => about_lrp(error),
        _ => error.into(),
    })?;
    let (mut width, mut is_complete) = (0, true);
    while let Some(record) = records.next().await? {
        match record {
            // One object on each line, because the output may not end.
            LrpOutputRecord::Line(line) if output == Output::Json => console.line(serde_json::json!(line))?,
            LrpOutputRecord::Line(line) => {
                let label = format!("{guid}/{}", line.index);
                width = width.max(label.len());
                show_labelled(&label, width, &line.line.text, console)?;
            }
            notice => is_complete &= show_notice(&notice, guid, console)?,
        }
        if follow {
            console.flush()?;
        }
    }
    if follow {
        return Ok(console.note(&format!("{} was removed", escape::line(guid)))?);
    }
    if is_complete { Ok(()) } else { Err(incomplete()) }
}

/// Prints a line behind the name of its instance.
pub(crate) fn show_labelled(
    label: &str,
    width: usize,
    text: &str,
    console: &mut Console,
) -> Result<(), Failure> {
    let label = console.painted(Shade::Dim, &escape::line(&format!("{label:<width$} |")));
    let text = shown_text(text, console);
    Ok(console.line(format!("{label} {text}"))?)
}

/// Prints a record that is not a line to standard error. Returns false if it says that a cell failed.
pub(crate) fn show_notice(
    record: &LrpOutputRecord,
    guid: &str,
    console: &mut Console,
) -> Result<bool, Failure> {
    let note = match record {
        LrpOutputRecord::Unreadable { index, message, .. } => format!("{guid}/{index}: {message}"),
        LrpOutputRecord::Readable { index, node } => format!("{guid}/{index}: node {node} responds again"),
        LrpOutputRecord::Truncated { next_index } => format!(
            "{guid} has too many instances to merge; those from index {next_index} on are left out\n\
             next: capstan lrp logs {} --all --index {next_index}",
            quoted(guid)
        ),
        LrpOutputRecord::Line(_) | LrpOutputRecord::Cursor { .. } | LrpOutputRecord::Unknown => {
            return Ok(true);
        }
    };
    console.note(&escape::lines(&note))?;
    Ok(!matches!(record, LrpOutputRecord::Unreadable { .. }))
}

/// The end of a command that could not read all cells.
pub(crate) fn incomplete() -> Failure {
    Failure::new(Exit::Unavailable, "the lines of some instances are missing", "capstan cluster doctor")
}
