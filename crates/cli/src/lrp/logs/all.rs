//! `capstan lrp logs NAME --all`: the output of all instances, as a server merges it.

use capstan_client::{
    Client, LrpOutputQuery, cluster::InstanceLine, cluster::LrpOutputRecord, input::search::quoted,
};

use super::escape_for_terminal;
use super::window::LineWindow;
use crate::{
    console::{Console, Shade},
    failure::{Exit, Failure},
    lrp::lrp_failure,
    options::Output,
    text::escape,
};

/// Prints the merged output of all instances. Without `--follow`, fails at the end if the lines of some are missing.
pub(super) async fn run(
    client: &Client,
    guid: &str,
    query: LrpOutputQuery,
    mut window: LineWindow<InstanceLine>,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let follow = query.follow;
    let mut records = client.lrp_output(guid, query).await.map_err(|error| match error.code() {
        Some("no_such_lrp") => lrp_failure(error),
        _ => error.into(),
    })?;
    let mut label_width = 0;
    let mut show = |line: InstanceLine, console: &mut Console| {
        if output == Output::Json {
            // One object on each line, because the output may not end.
            return Ok(console.line(serde_json::json!(line))?);
        }
        let label = format!("{guid}/{}", line.index);
        label_width = label_width.max(label.len());
        show_labelled(&label, label_width, &line.line.text, console)
    };
    let mut missing_lines_failure = None;
    while let Some(record) = records.next().await? {
        match record {
            LrpOutputRecord::Line(line) => {
                if let Some(line) = window.push_line(line.index, Some(line.line.at), line) {
                    show(line, console)?;
                }
            }
            notice => missing_lines_failure = show_notice(&notice, guid, console)?.or(missing_lines_failure),
        }
        if follow {
            console.flush()?;
        }
    }
    for line in window.finish() {
        show(line, console)?;
    }
    if follow {
        return Ok(console.note(&format!("{} was removed", escape::line(guid)))?);
    }
    match missing_lines_failure {
        Some(failure) => Err(failure),
        None => Ok(()),
    }
}

/// Prints a line behind the name of its instance.
pub(crate) fn show_labelled(
    label: &str,
    width: usize,
    text: &str,
    console: &mut Console,
) -> Result<(), Failure> {
    let label = console.painted(Shade::Dim, &escape::line(&format!("{label:<width$} |")));
    let text = escape_for_terminal(text, console);
    Ok(console.line(format!("{label} {text}"))?)
}

/// Prints a notice from an output stream to standard error. If the notice says that lines are missing, it returns the
/// failure with which the command should end unless it follows the output.
pub(crate) fn show_notice(
    record: &LrpOutputRecord,
    guid: &str,
    console: &mut Console,
) -> Result<Option<Failure>, Failure> {
    let missing =
        |exit, next: &str| Some(Failure::new(exit, "the lines of some instances are missing", next));
    let (note, failure) = match record {
        LrpOutputRecord::Unreadable { index, message, .. } => {
            (format!("{guid}/{index}: {message}"), missing(Exit::Unavailable, "capstan cluster doctor"))
        }
        LrpOutputRecord::Readable { index, .. } => (format!("{guid}/{index}: its node responds again"), None),
        LrpOutputRecord::Truncated { next_index } => {
            let next = format!("capstan lrp logs {} --all --index {next_index}", quoted(guid));
            let note = format!(
                "{guid} has too many instances to merge; those from index {next_index} on are left out"
            );
            (format!("{note}\nnext: {next}"), missing(Exit::Refused, &next))
        }
        LrpOutputRecord::Line(_) | LrpOutputRecord::Cursor { .. } | LrpOutputRecord::Unknown => {
            return Ok(None);
        }
    };
    console.note(&escape::lines(&note))?;
    Ok(failure)
}
