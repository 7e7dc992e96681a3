//! The output of all instances on the page, or of one. It continues after a restart of an instance, with a line
//! at that place.

use capstan_types::{
    cluster::{ExplainedRecord, InstanceLine},
    receptor::{ActualLrpState, OutputStream},
    spin_cycle::UtcTime,
};
use maud::{Markup, html};

use super::{Process, indices_around, past::InstanceStep};
use crate::{
    page::Block,
    pages::text::{address, shortened},
    parts::{OutputLine, StatusStyle, failure, output_with_search},
};

/// The longest line, in characters.
const LINE_CHARS_MAX: usize = 1_000;
/// The most problems of cells below the lines.
const PROBLEMS_MAX: usize = 5;

/// The output that the address of the page selects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Output {
    /// Whether it is that of all instances on the page, or only of [`Process::index`].
    pub is_merged: bool,
    /// Only lines of the last instance that ran this version.
    pub version: Option<u32>,
    /// The pattern of the search; empty for all lines.
    pub grep: String,
    /// The newest lines, the oldest first.
    pub lines: Vec<InstanceLine>,
    /// Why lines are missing.
    pub problems: Vec<String>,
}

/// A line with its own text.
struct Line {
    at: UtcTime,
    instance: String,
    text: String,
    is_stderr: bool,
    style: Option<StatusStyle>,
}

/// Renders the output of one instance, or the merged output of all on the page, with a link to the raw output in the
/// API.
pub(super) fn block(shown: &Process) -> Block {
    let guid = &shown.explanation.process_guid;
    let index = shown.index;
    let output = &shown.output;
    let lines = lines(shown);
    let lines: Vec<OutputLine<'_>> = lines
        .iter()
        .map(|line| OutputLine {
            at: Some(line.at),
            instance: output.is_merged.then_some(line.instance.as_str()),
            text: &line.text,
            is_stderr: line.is_stderr,
            style: line.style,
        })
        .collect();

    let grep = ("grep", output.grep.as_str());
    let (id, raw_address) = if output.is_merged {
        let first_index = indices_around(index).start.to_string();
        let path = format!("/cluster/v1/lrps/{guid}/output");
        ("out-merged".to_owned(), address(&path, &[("first_index", first_index.as_str()), grep]))
    } else {
        let version = output.version.map(|version| version.to_string()).unwrap_or_default();
        let path = format!("/v1/actual_lrps/{guid}/index/{index}/logs");
        (format!("out-{index}"), address(&path, &[("version", version.as_str()), grep]))
    };
    output_with_search(&id, &lines, toolbar(shown), Some(&raw_address), footer(shown, lines.is_empty()))
}

/// Renders the heading, the link to the output of all instances, and the search form.
fn toolbar(shown: &Process) -> Markup {
    let guid = &shown.explanation.process_guid;
    let index = shown.index;
    let output = &shown.output;
    let path = format!("/ui/processes/{guid}");
    let indices = indices_around(index);
    let is_paged = shown.explanation.records.iter().any(|record| !indices.contains(&record.index));
    let index_text = index.to_string();
    let merged_address =
        address(&path, &[("index", index_text.as_str()), ("all", "true"), ("grep", output.grep.as_str())]);
    html! {
        h2 id="output" {
            "Output of " (guid)
            @if !output.is_merged { "/" (index) }
            @else if is_paged { "/" (indices.start) " to " (indices.end - 1) }
            @if let Some(version) = output.version { ", version " (version) }
        }
        @if !output.is_merged { a href={ (merged_address) "#output" } { "All instances" } }
        form action={ (path) "#output" } role="search" aria-label="Output" {
            input type="hidden" name="index" value=(index);
            @if output.is_merged { input type="hidden" name="all" value="true"; }
            @if let Some(version) = output.version { input type="hidden" name="version" value=(version); }
            input type="search" id="find-grep" name="grep" value=(output.grep) placeholder="Search (regex)"
                aria-label="Search the output with a regular expression";
        }
    }
}

/// Returns the output lines in the order of time. Unless the reader searches, adds a line for each start and end of an
/// instance.
fn lines(shown: &Process) -> Vec<Line> {
    let guid = &shown.explanation.process_guid;
    let output = &shown.output;
    let written = output.lines.iter().map(|InstanceLine { index, line, .. }| Line {
        at: line.at,
        instance: format!("{}/{index}", shortened(guid, 20)),
        text: shortened(&line.text, LINE_CHARS_MAX),
        is_stderr: line.stream == OutputStream::Stderr,
        style: None,
    });
    let mut lines: Vec<Line> = written.collect();
    if !output.grep.is_empty() {
        return lines;
    }

    let first_line_at = lines.first().map(|line| line.at);
    for news in &shown.past.news {
        let is_shown_index = output.is_merged || news.index == shown.index;
        let is_shown_version = output.version.is_none_or(|version| news.version == version);
        let is_before_output = first_line_at.is_some_and(|at| news.at < at);
        if !is_shown_index || !is_shown_version || is_before_output {
            continue;
        }
        let (text, style) = match &news.step {
            InstanceStep::Wanted | InstanceStep::Healthy => continue,
            InstanceStep::Placed { node } => {
                let name = shown.names.get(node).map(String::as_str);
                (
                    format!("── started on node {}", capstan_types::words::machine(node, name)),
                    StatusStyle::Idle,
                )
            }
            InstanceStep::Crashed { reason } if reason.is_empty() => {
                ("── ended".to_owned(), StatusStyle::Bad)
            }
            InstanceStep::Crashed { reason } => (format!("── ended: {reason}"), StatusStyle::Bad),
            InstanceStep::Ended => ("── stopped".to_owned(), StatusStyle::Idle),
        };
        let instance = format!("{}/{}", shortened(guid, 20), news.index);
        lines.push(Line { at: news.at, instance, text, is_stderr: false, style: Some(style) });
    }
    // Of lines with the same time, the output of the instance comes first.
    lines.sort_by_key(|line| line.at);
    lines
}

/// Renders the notes below the output: which output cannot be read, why there are no lines, and whether more will come.
fn footer(shown: &Process, is_empty: bool) -> Markup {
    let output = &shown.output;
    let is_shown = |record: &&ExplainedRecord| {
        record.index == shown.index && output.version.is_none_or(|version| record.version == version)
    };
    // If the index has two records, the running instance is the last one.
    let record = shown.explanation.records.iter().rfind(is_shown);
    let more = output.problems.len().saturating_sub(PROBLEMS_MAX);
    html! {
        @for problem in output.problems.iter().take(PROBLEMS_MAX) { (failure(problem)) }
        @if more > 0 { (more) " more cannot be read. " }
        @if is_empty && output.problems.is_empty() {
            @if !output.grep.is_empty() { "No line matches. " }
            @else if output.version.is_some() { "No output of this version is left. " }
            @else { "Nothing was written yet. " }
        }
        @if output.is_merged { "New lines appear here." } @else { (follow_hint(record)) }
    }
}

/// Says whether more output of this instance will come.
fn follow_hint(record: Option<&ExplainedRecord>) -> &'static str {
    match record.map(|record| record.state) {
        None => "This instance is gone. Nothing more will come.",
        Some(ActualLrpState::Running | ActualLrpState::Claimed) => "New lines appear here.",
        Some(ActualLrpState::Crashed) => "The instance has crashed, and writes again after its next start.",
        Some(ActualLrpState::Unclaimed | ActualLrpState::Invalid) => "The instance waits for a node.",
    }
}
