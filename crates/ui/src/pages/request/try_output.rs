//! The output of the open try: its last lines, or the first matches of a search in all of it.

use capstan_types::{
    cluster::{JobOutputLine, JobTry},
    receptor::OutputStream,
};
use maud::{Markup, html};

use super::{RequestView, address::Address, steps::is_failure};
use crate::{
    page::Block,
    pages::text::shortened,
    parts::{OutputLine, StatusStyle, failure, output_with_search},
};

/// The most lines of output that are read for one try.
pub const LINES_MAX: usize = 400;
/// The markup of a line of output beside its text, in bytes.
const LINE_BYTES: usize = 140;
/// The longest line of output, in characters.
const LINE_CHARS_MAX: usize = 2_000;
/// The lines on each side of a match that a link offers.
const CONTEXT_LINES: u32 = 5;
/// The pattern that matches every line.
const EVERY_LINE: &str = "^";

/// Renders the output of a try. The lines take at most `bytes_max` of the page.
pub(super) fn block(shown: &RequestView, tried: &JobTry, address: &Address, bytes_max: usize) -> Block {
    let is_search = address.grep.is_some();
    let id = format!("{}-{}-{}", if is_search { "found" } else { "out" }, tried.job, tried.try_no);
    let lines_read = shown.job_output.as_deref().unwrap_or_default();
    let is_in_stream = |line: &&JobOutputLine| address.stream.is_none_or(|stream| line.stream == stream);
    let stream_lines: Vec<_> = lines_read
        .iter()
        .filter(is_in_stream)
        .map(|line| (line, shortened(&line.text, LINE_CHARS_MAX)))
        .collect();
    let texts = stream_lines.iter().map(|(_, text)| text.as_str());

    // A search shows the first lines that fit. Otherwise the page shows the last ones.
    let fitting = if is_search {
        let dropped_at_end = first_fitting(texts.rev(), bytes_max);
        &stream_lines[..stream_lines.len() - dropped_at_end]
    } else {
        let dropped_at_start = first_fitting(texts, bytes_max);
        &stream_lines[dropped_at_start..]
    };
    let lines: Vec<OutputLine<'_>> = fitting
        .iter()
        .map(|(line, text)| OutputLine {
            at: line.at,
            instance: None,
            text,
            is_stderr: line.stream == OutputStream::Stderr,
            style: line_style(tried, line),
        })
        .collect();

    let is_cut = !is_search && lines_read.iter().any(|line| line.is_note);
    let has_more = is_cut || lines_read.len() >= LINES_MAX || fitting.len() < stream_lines.len();
    let footer_or_error = match &shown.job_output {
        Ok(_) => footer(tried, address, lines.is_empty(), has_more),
        Err(reason) => failure(reason),
    };
    output_with_search(&id, &lines, toolbar(shown, tried, address), None, footer_or_error)
}

/// The choice of streams, the search field and the download.
fn toolbar(shown: &RequestView, tried: &JobTry, address: &Address) -> Markup {
    let request = &shown.request.id;
    let job = &tried.job;
    let try_no = tried.try_no;
    let download_url = format!("/cluster/v1/requests/{request}/jobs/{job}/output?try={try_no}&download");
    let other_parameters = address.parameters().filter(|(name, _)| *name != "grep");
    html! {
        (streams(address))
        form role="search" aria-label="Output" {
            @for (name, value) in other_parameters { input type="hidden" name=(name) value=(value); }
            input type="search" id="find-grep" name="grep" value=[address.grep.as_deref()]
                placeholder="Search (regex)" aria-label="Search the whole output with a regular expression";
        }
        a href=(download_url) download { "Download" }
    }
}

/// Renders the text below the output: whether it is complete, and links to the first lines, the last lines, or the
/// context of matches.
fn footer(tried: &JobTry, address: &Address, is_empty: bool, has_more: bool) -> Markup {
    let address_with_grep = |grep: Option<&str>| Address { grep: grep.map(str::to_owned), ..address.clone() };
    let with_context = Address { context: Some(CONTEXT_LINES), ..address.clone() };
    let offers_context =
        !is_empty && address.context.is_none() && address.grep.as_deref() != Some(EVERY_LINE);
    let has_no_output = is_empty && !has_more;
    html! {
        @if address.grep.is_some() {
            @if is_empty { "No line matches. " }
            @if has_more { "More lines follow these; the download has all. " }
            @if offers_context {
                a href=(with_context) { "Show the lines around each match" } " · "
            }
            a href=(address_with_grep(None)) { "Show the last lines" }
        } @else {
            @match (tried.finished_at, has_no_output) {
                (None, true) => "No output yet.",
                (None, false) => "New lines follow.",
                (Some(_), true) => "The try ended without output.",
                (Some(_), false) => "The try has ended.",
            }
            @if has_more {
                " These are the last lines; search and download cover the whole output. "
                a href=(address_with_grep(Some(EVERY_LINE))) { "Show the first lines" }
            }
        }
    }
}

/// Dims notes and the context of matches. Highlights the stderr of a failed try, which is probably its error.
pub(super) fn line_style(tried: &JobTry, line: &JobOutputLine) -> Option<StatusStyle> {
    if line.is_note || line.context.is_some() {
        return Some(StatusStyle::Idle);
    }
    (is_failure(tried) && line.stream == OutputStream::Stderr).then_some(StatusStyle::Bad)
}

/// Returns how many lines to drop from the start so that the rest, with their markup, fit into `bytes_max`.
pub(super) fn first_fitting<'a>(
    lines: impl DoubleEndedIterator<Item = &'a str> + ExactSizeIterator,
    bytes_max: usize,
) -> usize {
    let count = lines.len();
    let mut bytes = 0;
    let fitting = lines.rev().take_while(|line| {
        bytes += line.len() + LINE_BYTES;
        bytes <= bytes_max
    });
    count - fitting.count()
}

/// The choice between the streams of a try.
fn streams(address: &Address) -> Markup {
    let choices = [None, Some(OutputStream::Stdout), Some(OutputStream::Stderr)];
    html! {
        nav.streams aria-label="Streams" {
            @for stream in choices {
                @let link = Address { stream, ..address.clone() };
                a href=(link) aria-current=[(stream == address.stream).then_some("page")] {
                    (stream.map_or("stdout + stderr", OutputStream::name))
                }
            }
        }
    }
}
