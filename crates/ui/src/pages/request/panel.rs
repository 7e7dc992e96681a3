//! The open job: its tries with their output, its args, who decided about it, and why it does not run.

use capstan_types::{
    cluster::{ApprovalDecision, JobTry},
    spin_cycle::UtcTime,
    words::plain,
};
use maud::{Markup, html};
use serde_json::{Map, Value};

use super::{
    RequestView,
    address::Address,
    artifacts,
    head::start_and_duration,
    problems::{approval_buttons, reason},
    steps::{LocatedJob, find, is_failure, state_word, style, wait},
    timeline::Tries,
    try_output,
};
use crate::{
    page::Block,
    pages::text::{node_link, shortened},
    parts::{StatusStyle, at, failure, icon, took},
};

/// The most tries that the panel offers at a time.
const TABS_MAX: usize = 12;
/// The most args of a job that the panel shows.
const ARGS_MAX: usize = 40;
/// The longest value of an arg, in characters.
const VALUE_CHARS_MAX: usize = 300;

/// The panel of the open job; nothing if none is open. Its output takes at most `bytes_max` of the page.
pub(super) fn blocks(
    shown: &RequestView,
    tries: &Tries<'_>,
    address: &Address,
    bytes_max: usize,
) -> Vec<Block> {
    let Some(id) = address.shown_job() else { return Vec::new() };
    let Some(found) = find(&shown.outline.items, 1, &|job| job.id == id).pop() else {
        let missing = format!("This request has no job {id}.");
        return vec![Block::new("job", failure(&missing))];
    };
    let tries = tries.of_job(id);
    let opened = match address.try_no {
        Some(try_no) => tries.iter().find(|tried| tried.try_no == try_no),
        None => tries.last(),
    };
    let has_other_tries = if opened.is_some() { tries.len() > 1 } else { !tries.is_empty() };
    let content = html! {
        div.panel {
            (top(shown, &found, address))
            @if has_other_tries {
                (tabs(tries, opened.copied(), address, shown.now))
            }
            @if let Some(opened) = opened { (facts(shown, &found, opened)) }
            @if tries.is_empty() && found.job.waits.is_none() && !found.job.skipped {
                p.dim { (why_never_ran(shown, id)) }
            }
            (approval(shown, id))
            @if let Some(opened) = opened { (artifacts::of_try(shown, id, opened.try_no)) }
            @if let Some(opened) = opened { (values("job-outputs", "Outputs", &opened.outputs, true)) }
            (values("job-args", "Args", &shown.job_args, false))
        }
    };
    let mut blocks = vec![Block::new("job", content)];
    // An approval has no output.
    if let Some(opened) = opened
        && found.job.called != "approval"
    {
        blocks.push(try_output::block(shown, opened, address, bytes_max));
    }
    blocks
}

fn top(shown: &RequestView, found: &LocatedJob<'_>, address: &Address) -> Markup {
    let job = found.job;
    let (shape, word) = style(job);
    html! {
        div.head {
            h2 { (icon(shape, word)) " " (found.name()) }
            a.close href=(address.without_job()) aria-label="Close" title="Close" { "×" }
        }
        @if job.skipped {
            p { "This step was skipped, because its " code { "if" } " or that of its group was false." }
        }
        @if let Some(waits) = &job.waits { p { "This job " (wait(waits, shown.now)) "." } }
        @if let Some(status) = shown.statuses.get(&job.id) { p { (shortened(status, VALUE_CHARS_MAX)) } }
    }
}

/// Explains why a job has no tries although it does not wait for anything.
fn why_never_ran(shown: &RequestView, job: &str) -> Markup {
    let is_kept = shown.request.jobs.iter().any(|state| state.id == job && state.kept);
    html! {
        @match &shown.request.retry_of {
            Some(retried) if is_kept => {
                "The job was complete in request " a href={ "/ui/requests/" (retried) } { code { (retried) } }
                ", which this one retries. So it did not run again."
            }
            _ => "The job has not run.",
        }
    }
}

/// Renders a link for each try, the newest first. Of many tries, it shows the page of [`TABS_MAX`] that has the open
/// one, with links to the neighbouring pages.
fn tabs(tries: &[&JobTry], opened: Option<&JobTry>, address: &Address, now: UtcTime) -> Markup {
    let is_open = |tried: &JobTry| opened.is_some_and(|opened| opened.try_no == tried.try_no);
    let newest_first: Vec<&JobTry> = tries.iter().rev().copied().collect();
    let open_index = newest_first.iter().position(|tried| is_open(tried)).unwrap_or(0);
    let page_start = open_index / TABS_MAX * TABS_MAX;
    let newer = page_start.checked_sub(1).map(|index| newest_first[index]);
    let older = newest_first.get(page_start + TABS_MAX);
    let address_of = |tried: &JobTry| Address { try_no: Some(tried.try_no), ..address.clone() };
    html! {
        nav.tabs aria-label="Tries" {
            @if let Some(tried) = newer { a href=(address_of(tried)) { "Newer" } }
            @for tried in newest_first.iter().skip(page_start).take(TABS_MAX) {
                @let style = StatusStyle::of_state(&tried.state);
                a href=(address_of(tried)) aria-current=[is_open(tried).then_some("page")] {
                    (icon(style, state_word(&tried.state))) " Try " (tried.try_no) " "
                    small {
                        (took(tried.started_at, tried.finished_at, now))
                        @if tried.exit != 0 { " · exit " (tried.exit) }
                    }
                }
            }
            @if let Some(tried) = older { a href=(address_of(tried)) { "Older" } }
        }
    }
}

/// How, when and where a try ran.
fn facts(shown: &RequestView, found: &LocatedJob<'_>, tried: &JobTry) -> Markup {
    let job = shown.request.jobs.iter().find(|job| job.id == tried.job);
    let limit = job.and_then(|job| job.timeout.as_ref());
    html! {
        p.facts {
            @if is_failure(tried) { span.bad { (state_word(&tried.state)) ": " (reason(tried)) } }
            span { (start_and_duration(tried.started_at, tried.finished_at, shown.now)) }
            @if let Some(node) = tried.node {
                span { "on " (node_link(node, tried.node_name.as_deref())) }
            }
            @if let Some(limit) = limit { span { "time limit " (limit) } }
            span { (found.job.called) }
            span { "job " code { (tried.job) } }
        }
    }
}

/// The question of an approval with its buttons, and the decision.
fn approval(shown: &RequestView, job: &str) -> Markup {
    let awaited = shown.request.awaiting.iter().find(|awaited| awaited.job_id == job);
    let decided = shown.request.decisions.iter().filter(|decision| decision.job_id == job);
    html! {
        @if let Some(awaited) = awaited {
            p { (awaited.message) }
            div.actions { (approval_buttons(shown, awaited)) }
        }
        @for decision in decided { (decision_line(&format!("Try {}", decision.try_no), decision)) }
    }
}

/// The decision about `subject`, such as a job.
pub(super) fn decision_line(subject: &str, decision: &ApprovalDecision) -> Markup {
    let (style, word) =
        if decision.approved { (StatusStyle::Good, "approved") } else { (StatusStyle::Bad, "rejected") };
    html! {
        p {
            (icon(style, word)) " " (subject) " was " (word)
            @if !decision.by.is_empty() { " by " b { (decision.by) } }
            " at " (at(decision.at))
            @if !decision.comment.is_empty() { ": " (decision.comment) }
        }
    }
}

/// The args of a job, or the outputs of a try.
fn values(id: &str, title: &str, args: &Map<String, Value>, is_open: bool) -> Markup {
    if args.is_empty() {
        return html! {};
    }
    html! {
        details id=(id) open[is_open] {
            summary { (title) }
            dl.args {
                @for (name, value) in args.iter().take(ARGS_MAX) {
                    dt { (name) }
                    dd { code { (shortened(&plain(value), VALUE_CHARS_MAX)) } }
                }
            }
            @if args.len() > ARGS_MAX { p.dim { "and " (args.len() - ARGS_MAX) " more" } }
        }
    }
}
