//! The output of all jobs, by the end of their tries. Those that still run come last, where the reader sees
//! their new lines.

use capstan_types::{
    cluster::{JobOutputLine, JobTry},
    receptor::OutputStream,
    spin_cycle::UtcTime,
};
use maud::html;

use super::{
    RequestView,
    address::Address,
    problems::reason,
    steps::{is_failure, names, state_word},
    try_output::{first_fitting, line_style},
};
use crate::{
    page::Block,
    pages::text::shortened,
    parts::{OutputLine, StatusStyle, output},
};

/// The most tries with their output on one page.
const TRIES_MAX: usize = 20;
/// The longest line of output, in characters.
const LINE_CHARS_MAX: usize = 1_000;

/// A line of output: its time, its text, its style, and whether it is from standard error.
type Line = (Option<UtcTime>, String, Option<StatusStyle>, bool);

/// Returns the tries whose output the page shows, ordered by their ends, with running ones last. Skips the
/// `address.from` newest ones.
pub(super) fn tries_on_page<'a>(tries: &'a [JobTry], address: &Address) -> Vec<&'a JobTry> {
    let mut tries: Vec<&JobTry> = tries.iter().collect();
    tries.sort_by_key(|tried| (tried.finished_at.is_none(), tried.finished_at, tried.started_at));
    tries.truncate(tries.len().saturating_sub(address.from));
    tries.split_off(tries.len().saturating_sub(TRIES_MAX))
}

/// Renders the output of one page of tries. If it exceeds `bytes_max`, only the last lines are shown.
pub(super) fn block(shown: &RequestView, address: &Address, bytes_max: usize) -> Block {
    let tries = tries_on_page(&shown.tries, address);
    let names = names(&shown.outline.items, tries.iter().map(|tried| &*tried.job));
    let mut lines: Vec<Line> = Vec::new();
    for (tried, try_output) in tries.iter().zip(&shown.outputs) {
        lines.extend(lines_of_try(tried, names.get(&tried.job).unwrap_or(&tried.job), try_output));
    }
    let first_shown = first_fitting(lines.iter().map(|(_, text, ..)| &**text), bytes_max);
    let fitting: Vec<OutputLine<'_>> = lines[first_shown..]
        .iter()
        .map(|&(at, ref text, style, is_stderr)| OutputLine { at, instance: None, text, is_stderr, style })
        .collect();

    let older_tries = shown.tries.len().saturating_sub(address.from + tries.len());
    let skipping = |from: usize| Address { from, ..address.clone() };
    let page_links = html! {
        @if older_tries > 0 { a href=(skipping(address.from + TRIES_MAX)) { "Earlier tries" } }
        @if address.from > 0 { a href=(skipping(address.from.saturating_sub(TRIES_MAX))) { "Later tries" } }
    };
    let footer = html! {
        @if tries.is_empty() { "No job has run yet. " }
        @else if lines.is_empty() { "These jobs have written nothing. " }
        @if tries.iter().any(|tried| tried.finished_at.is_none()) { "New lines follow. " }
        @if first_shown > 0 { "These are the last lines. Open a job in the timeline to see more of its output." }
    };
    output("out-all", &fitting, page_links, None, footer)
}

/// The output of a try, below a line that names it. Nothing if it has written nothing and has not failed.
fn lines_of_try(tried: &JobTry, name: &str, read: &Result<Vec<JobOutputLine>, String>) -> Vec<Line> {
    let written: Vec<Line> = match read {
        Ok(read) => {
            let line = |line: &JobOutputLine| {
                let is_stderr = line.stream == OutputStream::Stderr;
                (line.at, shortened(&line.text, LINE_CHARS_MAX), line_style(tried, line), is_stderr)
            };
            read.iter().map(line).collect()
        }
        Err(reason) => vec![(None, reason.clone(), Some(StatusStyle::Bad), false)],
    };
    let has_failed = is_failure(tried);
    if written.is_empty() && !has_failed {
        return written;
    }
    let (style, why) = if has_failed {
        (StatusStyle::Bad, format!(": {}", reason(tried)))
    } else {
        (StatusStyle::Idle, String::new())
    };
    let head = format!("── {name}, try {} {}{why}", tried.try_no, state_word(&tried.state));
    let head = (Some(tried.finished_at.unwrap_or(tried.started_at)), head, Some(style), false);
    [head].into_iter().chain(written).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pages::request::samples::tried;

    #[test]
    fn the_last_tries_to_end_come_before_those_that_run() {
        let mut tries = vec![tried("slow", 1, "RUNNING", 0, None), tried("long", 1, "FAIL", 0, Some(90_000))];
        tries.extend((0..30).map(|at| tried(&format!("j{at}"), 1, "COMPLETE", at * 1_000, Some(at * 1_001))));
        let jobs = |from: usize| {
            let address = Address { from, ..Address::default() };
            tries_on_page(&tries, &address).iter().map(|tried| tried.job.clone()).collect::<Vec<_>>()
        };
        let newest = jobs(0);
        assert_eq!(newest.len(), TRIES_MAX);
        assert_eq!(newest[TRIES_MAX - 3..], ["j29", "long", "slow"]);
        assert_eq!(jobs(20).last().unwrap(), "j11");
        assert_eq!(jobs(40), Vec::<String>::new());
    }

    #[test]
    fn a_silent_try_takes_no_line_unless_it_has_failed() {
        let complete = tried("a", 1, "COMPLETE", 0, Some(10));
        assert!(lines_of_try(&complete, "a", &Ok(Vec::new())).is_empty());
        let line = json!({ "at": null, "stream": "stderr", "text": "no route" });
        let written = Ok(vec![serde_json::from_value(line).unwrap()]);
        let failed = lines_of_try(&tried("a", 2, "FAIL", 0, Some(10)), "a for b", &written);
        let lines: Vec<(&str, Option<StatusStyle>)> =
            failed.iter().map(|(_, text, style, _)| (&**text, *style)).collect();
        let head = "── a for b, try 2 failed: exit status 1";
        assert_eq!(lines, [(head, Some(StatusStyle::Bad)), ("no route", Some(StatusStyle::Bad))]);
    }
}
