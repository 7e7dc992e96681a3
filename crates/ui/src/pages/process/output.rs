//! The output of an index. It continues after a restart of the instance, with a line at that place.

use capstan_types::{cluster::ExplainedRecord, receptor::ActualLrpState, spin_cycle::UtcTime};
use maud::{Markup, html};

use super::{Process, past::InstanceStep};
use crate::{
    page::Block,
    pages::text::shortened,
    parts::{Look, OutputLine, failure, output},
};

/// The longest line, in characters.
const LINE_CHARS_MAX: usize = 1_000;

/// A line with its own text.
struct Line {
    at: UtcTime,
    text: String,
    look: Option<Look>,
}

pub(super) fn block(shown: &Process) -> Block {
    let (guid, index) = (&shown.explanation.process_guid, shown.index);
    let lines = lines(shown);
    let lines: Vec<OutputLine<'_>> = lines
        .iter()
        .map(|line| OutputLine { at: Some(line.at), text: &line.text, look: line.look })
        .collect();
    let tools = html! { h2 id="output" { "Output of " (guid) "/" (index) } };
    let raw = format!("/v1/actual_lrps/{guid}/index/{index}/logs");
    output(&format!("out-{index}"), &lines, tools, Some(&raw), end(shown, lines.is_empty()))
}

/// The newest lines, and the starts and ends of instances among them.
fn lines(shown: &Process) -> Vec<Line> {
    let written = shown.output.lines.iter().map(|line| Line {
        at: line.at,
        text: shortened(&line.text, LINE_CHARS_MAX),
        look: None,
    });
    let mut lines: Vec<Line> = written.collect();
    let first = lines.first().map(|line| line.at);
    let is_among_them = |at: UtcTime| first.is_none_or(|first| first <= at);
    for news in shown.past.of(shown.index).filter(|news| is_among_them(news.at)) {
        let (text, look) = match &news.step {
            InstanceStep::Wanted | InstanceStep::Healthy => continue,
            InstanceStep::Placed { node } => {
                let name =
                    shown.cells.iter().find(|cell| cell.node == *node).and_then(|cell| cell.name.as_deref());
                (format!("── started on node {}", capstan_types::words::machine(node, name)), Look::Idle)
            }
            InstanceStep::Crashed { reason } if reason.is_empty() => ("── ended".to_owned(), Look::Bad),
            InstanceStep::Crashed { reason } => (format!("── ended: {reason}"), Look::Bad),
            InstanceStep::Ended => ("── stopped".to_owned(), Look::Idle),
        };
        lines.push(Line { at: news.at, text, look: Some(look) });
    }
    // Of lines with the same time, the output of the instance comes first.
    lines.sort_by_key(|line| line.at);
    lines
}

/// Whether more lines will come.
fn end(shown: &Process, is_empty: bool) -> Markup {
    let mut records = shown.explanation.records.iter();
    // If the index has two records, the running instance is the last one.
    let record = records.rfind(|record| record.index == shown.index);
    html! {
        @if let Some(problem) = &shown.output.problem { (failure(problem)) }
        @if is_empty { "Nothing was written yet. " }
        (next(record))
    }
}

fn next(record: Option<&ExplainedRecord>) -> &'static str {
    match record.map(|record| record.state) {
        None => "This instance is gone. Nothing more will come.",
        Some(ActualLrpState::Running | ActualLrpState::Claimed) => "New lines appear here.",
        Some(ActualLrpState::Crashed) => "The instance has crashed, and writes again after its next start.",
        Some(ActualLrpState::Unclaimed | ActualLrpState::Invalid) => "The instance waits for a cell.",
    }
}
