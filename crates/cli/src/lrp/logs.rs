//! `capstan lrp logs NAME`: the output of an instance, or of all.

pub(crate) mod all;
pub(crate) mod window;

use std::collections::BTreeSet;

use capstan_client::{
    CallError, Client, LogQuery, LrpOutputQuery, Stream, input::search::quoted, receptor::OutputLine,
    spin_cycle::UtcTime,
};
use serde_json::json;

use self::window::LineWindow;
use super::lrp_failure;
use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    period,
    text::{
        escape,
        when::{self, When},
    },
};

#[derive(Debug, clap::Args)]
pub struct Logs {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
    /// Merge all instances by time, each line with its instance
    #[arg(short, long, conflicts_with = "version")]
    all: bool,
    /// Index of the instance, from 0; with --all, of the first one. Without it, a system LRP shows its lowest
    /// [default: 0]
    #[arg(short, long)]
    index: Option<u32>,
    /// Follow the output until ctrl-C, or until the index is gone or runs on another node; with --all, until the
    /// LRP is gone
    #[arg(short, long)]
    follow: bool,
    /// Only lines that match this regular expression; the nodes search, and --tail counts matches
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    grep: Option<String>,
    /// Only lines written after this time: a day or a time in UTC ('2026-11-20 14:00'), yesterday, or an age
    /// (2h)
    #[arg(long, value_name = "WHEN", value_parser = when::parse)]
    since: Option<When>,
    /// Only lines written before this time, written as for --since
    #[arg(long, value_name = "WHEN", value_parser = when::parse, conflicts_with = "follow")]
    until: Option<When>,
    /// Only lines of this stream
    #[arg(long, value_enum)]
    stream: Option<StreamArg>,
    /// Maximum number of lines of each instance, counted from the end
    #[arg(long, value_name = "LINES")]
    tail: Option<u64>,
    /// Only lines of the last instance that ran this version of the LRP; it may have ended. For the version that
    /// failed last, --index defaults to the instance that made it fail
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

/// Prints the output of one instance, or with `--all` the merged output of all instances.
pub(super) async fn run(logs: &Logs, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let until = period::end(logs.since, logs.until, (console.now)())?;
    let query = LogQuery {
        follow: logs.follow,
        since: logs.since.map(|since| since.from((console.now)())),
        stream: logs.stream.map(|stream| match stream {
            StreamArg::Stdout => Stream::Out,
            StreamArg::Stderr => Stream::Err,
        }),
        // With `--until`, `LineWindow` applies `--tail` instead of the server.
        tail: if until.is_none() { logs.tail } else { None },
        version: logs.version,
    };
    let client = options.client()?;
    let guid = &logs.guid;
    if logs.all {
        let LogQuery { follow, since, stream, tail, .. } = query;
        let query =
            LrpOutputQuery { first_index: logs.index, since, tail, stream, grep: logs.grep.clone(), follow };
        return all::run(&client, guid, query, LineWindow::new(until, logs.tail), options.output, console)
            .await;
    }

    let indexes: BTreeSet<u32> = match client.instances_of(guid).await {
        Ok(instances) => instances.iter().map(|instance| instance.index).collect(),
        // Opening the logs below reports the missing LRP, in a message that names the index.
        Err(error) if error.is_not_found() => BTreeSet::new(),
        Err(error) => return Err(error.into()),
    };
    // The default is the lowest existing index, not 0, because the indexes of a system LRP are node ids.
    let index = logs.index.or(failed_index(&client, logs).await).or(indexes.first().copied()).unwrap_or(0);
    let opened = match &logs.grep {
        Some(pattern) => client.search_instance_logs(guid, index, query, pattern).await,
        None => client.instance_logs(guid, index, query).await,
    };
    let mut lines = opened.map_err(|error| instance_failure(error, logs, indexes.len()))?;
    if indexes.len() > 1 {
        let others = if logs.version.is_some() { "--index selects another" } else { "--all merges them" };
        console.note(&format!("showing {guid}/{index}, one of {} instances; {others}", indexes.len()))?;
    }

    let mut last_shown_at = None;
    let mut window = LineWindow::new(until, logs.tail);
    while let Some(line) =
        lines.next().await.map_err(|error| stream_failure(error, logs, index, last_shown_at))?
    {
        // Only `--until` needs the time of a line.
        let parsed = if until.is_some() { serde_json::from_str::<OutputLine>(&line).ok() } else { None };
        let at = parsed.map(|line| line.at);
        if let Some(line) = window.push_line(index, at, line) {
            last_shown_at = show_line(line, options.output, console)?.or(last_shown_at);
        }
        if logs.follow {
            console.flush()?;
        }
    }
    for line in window.finish() {
        last_shown_at = show_line(line, options.output, console)?;
    }

    if until.is_some() && last_shown_at.is_none() {
        console.note(&format!(
            "the present node of {guid}/{index} has no such lines; --all also reads its earlier nodes"
        ))?;
    }
    if logs.follow {
        let next = match last_shown_at {
            Some(last_shown_at) => resume_command(logs, index, last_shown_at),
            None => format!("capstan lrp show {guid}"),
        };
        console.note(&format!("{guid}/{index} is gone, or runs on another node now\nnext: {next}"))?;
    }
    Ok(())
}

/// Returns the index of the instance that made the version of `--version` fail, unless `--index` selects one. The other
/// instances may never have run that version.
async fn failed_index(client: &Client, logs: &Logs) -> Option<u32> {
    if logs.index.is_some() {
        return None;
    }
    let version = logs.version?;
    let failed = client.lrp_versions(&logs.guid, Some(1)).await.ok()?.update.failed?;
    if failed.version == version { failed.index(&logs.guid) } else { None }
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
            let text = escape_for_terminal(&written.map_or(line, |written| written.text), console);
            console.line(text)?;
        }
    }
    Ok(at)
}

/// Escapes control characters if the output is a terminal.
pub(crate) fn escape_for_terminal(text: &str, console: &Console) -> String {
    if console.terminal.out { escape::line(text) } else { text.to_owned() }
}

/// Suggests the command that continues after the last line.
fn stream_failure(error: CallError, logs: &Logs, index: u32, last: Option<UtcTime>) -> Failure {
    let failure = Failure::from(error);
    let Some(last) = last else { return failure };
    failure.suggesting(resume_command(logs, index, last))
}

fn resume_command(logs: &Logs, index: u32, last: UtcTime) -> String {
    let guid = &logs.guid;
    let version = logs.version.map_or_else(String::new, |version| format!(" --version {version}"));
    let grep = logs.grep.as_ref().map_or_else(String::new, |grep| format!(" --grep {}", quoted(grep)));
    format!("capstan lrp logs {guid} --index {index}{version}{grep} --follow --since {last}")
}

/// Adds a suggestion to an error from opening the logs of an instance.
fn instance_failure(error: CallError, logs: &Logs, instance_count: usize) -> Failure {
    let cannot_search = error.status() == Some(409);
    if cannot_search {
        return Failure::from(error).suggesting("leave out --grep, and pipe the lines through grep");
    }
    let is_not_found = error.is_not_found();
    let guid = quoted(&logs.guid);
    let next = if logs.version.is_some() && instance_count > 1 {
        format!("try another --index; capstan lrp logs {guid} --all shows all instances and versions")
    } else {
        format!("capstan lrp show {guid} lists its instances")
    };
    lrp_failure(error).suggesting_if(is_not_found, next)
}
