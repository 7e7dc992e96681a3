//! `capstan lrp logs GUID`: the output of an instance.

use capstan_client::{
    CallError, LogQuery, Stream, input::search::quoted, receptor::OutputLine, spin_cycle::UtcTime,
};
use serde_json::json;

use super::about_lrp;
use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        when::{self, When},
    },
};

#[derive(Debug, clap::Args)]
pub struct Logs {
    /// Guid of the LRP
    guid: String,
    /// Index of the instance, from 0. Without it, a system LRP shows its lowest [default: 0]
    #[arg(short, long)]
    index: Option<u32>,
    /// Follow the output until ctrl-C, or until the index is gone or runs on another cell
    #[arg(short, long)]
    follow: bool,
    /// Only lines written after this time: a day or a time in UTC ('2026-11-20 14:00'), yesterday, or an age
    /// (2h)
    #[arg(long, value_name = "WHEN", value_parser = when::parse)]
    since: Option<When>,
    /// Only lines of this stream
    #[arg(long, value_enum)]
    stream: Option<StreamArg>,
    /// Maximum number of lines, counted from the end
    #[arg(long, value_name = "LINES")]
    tail: Option<u64>,
    /// Only lines of the last instance that ran this version of the LRP; it may have ended
    #[arg(long, value_name = "VERSION")]
    version: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum StreamArg {
    /// Standard output
    Stdout,
    /// Standard error
    Stderr,
}

pub(super) async fn run(logs: &Logs, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let query = LogQuery {
        follow: logs.follow,
        since: logs.since.map(|since| since.from((console.now)())),
        stream: logs.stream.map(|stream| match stream {
            StreamArg::Stdout => Stream::Out,
            StreamArg::Stderr => Stream::Err,
        }),
        tail: logs.tail,
        version: logs.version,
    };
    let (client, guid, mut index) = (options.client()?, &logs.guid, logs.index.unwrap_or(0));
    let mut opened = client.instance_logs(guid, index, query).await;
    // The indexes of a system LRP are node ids.
    if logs.index.is_none()
        && opened.as_ref().is_err_and(CallError::is_not_found)
        && let Ok(instances) = client.instances_of(guid).await
        && let Some(lowest) =
            instances.iter().map(|instance| instance.index).min().filter(|lowest| *lowest > 0)
    {
        index = lowest;
        opened = client.instance_logs(guid, index, query).await;
    }
    let mut lines = opened.map_err(|error| about_instance(error, logs))?;
    let mut last = None;
    while let Some(line) = lines.next().await.map_err(|error| broken(error, logs, index, last))? {
        last = show_line(line, options.output, console)?.or(last);
        if logs.follow {
            console.flush()?;
        }
    }
    if logs.follow {
        let next = last.map_or_else(|| format!("capstan lrp show {guid}"), |last| resume(logs, index, last));
        console.note(&format!("{guid}/{index} is gone, or runs on another cell now\nnext: {next}"))?;
    }
    Ok(())
}

/// Prints a line of an instance or a task, and returns its time.
pub(crate) fn show_line(
    line: String,
    output: Output,
    console: &mut Console,
) -> Result<Option<UtcTime>, Failure> {
    let written: Option<OutputLine> = serde_json::from_str(&line).ok();
    let at = written.as_ref().map(|written| written.at);
    match (output, written) {
        // One object on each line, because the output may not end.
        (Output::Json, Some(_)) => console.line(line)?,
        (Output::Json, None) => console.line(json!({ "text": line }))?,
        (Output::Table, written) => {
            let text = written.map_or(line, |written| written.text);
            console.line(if console.terminal.out { escape::line(&text) } else { text })?;
        }
    }
    Ok(at)
}

/// Suggests the command that continues after the last line.
fn broken(error: CallError, logs: &Logs, index: u32, last: Option<UtcTime>) -> Failure {
    let failure = Failure::from(error);
    let Some(last) = last else { return failure };
    failure.suggesting(resume(logs, index, last))
}

fn resume(logs: &Logs, index: u32, last: UtcTime) -> String {
    let guid = &logs.guid;
    let version = logs.version.map_or_else(String::new, |version| format!(" --version {version}"));
    format!("capstan lrp logs {guid} --index {index}{version} --follow --since {last}")
}

fn about_instance(error: CallError, logs: &Logs) -> Failure {
    let missing = error.is_not_found();
    let failure = about_lrp(error);
    let next = format!("capstan lrp show {} lists its instances", quoted(&logs.guid));
    if missing { failure.suggesting(next) } else { failure }
}
