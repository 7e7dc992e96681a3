//! The problems that need a person: failures, approvals, a pause, and a request that no node runs.

use capstan_types::{
    cluster::{AwaitedApproval, JobTry, RequestDetail},
    spin_cycle::UtcTime,
};
use maud::{Markup, html};

use super::{
    RequestView,
    address::Address,
    head::is_over,
    steps::{self, LocatedJob, is_failure},
    timeline::Tries,
};
use crate::{
    page::Block,
    pages::{approval::ApprovalView, crash::FailedDeploy, text::shortened},
    parts::{StatusStyle, at, problem, since, until},
};

/// The most failed jobs, and the most approvals, with a notice of their own.
pub(super) const NOTICES_MAX: usize = 3;
/// The longest question of an approval, in characters.
const MESSAGE_CHARS_MAX: usize = 500;
/// The longest error in a headline, in characters.
const ERROR_CHARS_MAX: usize = 200;
/// The most lines of a job in a notice.
const LINES_MAX: usize = 4;
/// The longest line of output in a notice, in characters.
const LINE_CHARS_MAX: usize = 200;

/// Renders the notices of a request: why it does not run, its approvals and its failed jobs. Those beyond
/// [`NOTICES_MAX`] are only counted.
pub(super) fn block(shown: &RequestView, tries: &Tries<'_>, address: &Address) -> Block {
    let request = &shown.request;
    let failed = steps::failed(&shown.outline.items, NOTICES_MAX);
    let more_failed = count_failed_jobs(shown).saturating_sub(failed.len());
    let more_awaiting = request.awaiting.len().saturating_sub(NOTICES_MAX);
    let has_failed_without_job =
        request.state == "FAIL" && request.timed_out_at.is_none() && failed.is_empty();
    let content = html! {
        @if !is_over(request) { (not_running_notice(shown)) }
        @if request.closing { (stopping_notice()) }
        @if let Some(at) = request.timed_out_at { (timed_out(request, at)) }
        @for awaited in request.awaiting.iter().take(NOTICES_MAX) { (approval(shown, awaited, address)) }
        @for found in &failed { (failure(shown, found, tries.of_job(&found.job.id), address)) }
        @if has_failed_without_job { (failed_group(shown)) }
        @if more_failed + more_awaiting > 0 {
            p.problem {
                @match more_failed {
                    0 => {}
                    1 => "1 more job failed. ",
                    _ => { (more_failed) " more jobs failed. " }
                }
                @match more_awaiting {
                    0 => {}
                    1 => "1 more job needs approval. ",
                    _ => { (more_awaiting) " more jobs need approval. " }
                }
                a href=(Address::default()) { "Show the timeline" }
            }
        }
    };
    Block::new("problems", content)
}

fn count_failed_jobs(shown: &RequestView) -> usize {
    let count = |state: &str| shown.outline.counts.get(state).copied().unwrap_or(0);
    usize::try_from(count("FAIL") + count("UNKNOWN")).unwrap_or(usize::MAX)
}

/// Why the request starts no jobs; nothing if it does.
fn not_running_notice(shown: &RequestView) -> Markup {
    let request = &shown.request;
    let now = shown.now;
    if let Some(paused) = &request.paused {
        let headline = html! {
            "Paused" @if !paused.by.is_empty() { " by " b { (paused.by) } } " for " (since(paused.since, now))
            ". Running jobs continue, and no other job starts."
        };
        return problem(StatusStyle::Again, "paused", headline, None, html! {});
    }
    if request.state == "RUNNING" {
        return html! {};
    }
    if let Some(waits) = &request.waits {
        let headline = html! { "The request " (steps::wait(waits, now)) "." };
        return problem(StatusStyle::Idle, "waits", headline, None, html! {});
    }
    let headline = html! {
        "No node runs the request now. It continues as soon as a node can take it. "
        a.go href="/ui/cluster" { "Show the nodes" }
    };
    problem(StatusStyle::Again, "waits for a node", headline, None, html! {})
}

fn stopping_notice() -> Markup {
    let headline = html! { "The request is stopping. It ends after the steps of " code { "finally" } "." };
    problem(StatusStyle::Stopped, "stopping", headline, None, html! {})
}

fn timed_out(request: &RequestDetail, moment: UtcTime) -> Markup {
    let limit = request.timeout.as_deref().unwrap_or_default();
    let headline = html! { "The request timed out at " (at(moment)) ": its time limit is " (limit) "." };
    problem(StatusStyle::Bad, "timed out", headline, None, html! {})
}

fn approval(shown: &RequestView, awaited: &AwaitedApproval, address: &Address) -> Markup {
    let AwaitedApproval { job_id, name, message, since: begun, deadline, .. } = awaited;
    let headline = html! {
        a href={ (address.to_job(job_id)) "#job" } { b { (name) } }
        @if message.is_empty() { " needs approval" }
        @else { " asks: " (shortened(message, MESSAGE_CHARS_MAX)) }
    };
    let actions = html! {
        (approval_buttons(shown, awaited))
        small.dim {
            "waits for " (since(*begun, shown.now))
            @if let Some(deadline) = deadline {
                " · fails in " (until(*deadline, shown.now)) " without a decision"
            }
        }
    };
    problem(StatusStyle::Asks, "needs approval", headline, None, actions)
}

/// The buttons that approve and reject a job.
pub(super) fn approval_buttons(shown: &RequestView, awaited: &AwaitedApproval) -> Markup {
    let RequestDetail { id, kind, .. } = &shown.request;
    let AwaitedApproval { job_id, name, try_no, .. } = awaited;
    let refused = shown.start_refusal.as_deref();
    ApprovalView {
        request_id: id,
        request_type: kind,
        job_id,
        name,
        try_no: *try_no,
        refused,
        passed_by: shown.request.superseded_by.as_deref(),
    }
    .buttons()
}

/// Renders the notice of a failed job with its last lines of output, or with those of the instance if it is a failed
/// deploy.
fn failure(shown: &RequestView, found: &LocatedJob<'_>, tries: &[&JobTry], address: &Address) -> Markup {
    let job = found.job;
    let elements = found.elements();
    // The steps of `finally` continue after a failure too, but it fails the request.
    let is_tolerated = found.is_continued() && shown.request.state != "FAIL";
    let headline = html! {
        a href={ (address.to_job(&job.id)) "#job" } { b { (job.name) } }
        @if !elements.is_empty() { " for " b { (elements) } }
        " failed" @if tries.len() > 1 { " after " (tries.len()) " tries" }
        @if is_tolerated { ", and the request continued" }
        @if let Some(tried) = tries.last() { ": " (reason(tried)) }
    };
    let lines = shown.ends.get(&job.id).map(Vec::as_slice).unwrap_or_default();
    let style = if is_tolerated { StatusStyle::Again } else { StatusStyle::Bad };
    if let Some(deploy) = FailedDeploy::find(lines.iter().map(|line| &*line.text)) {
        return problem(style, "failed", headline, deploy.lines(), deploy.link());
    }
    let lines: Vec<String> = lines[lines.len().saturating_sub(LINES_MAX)..]
        .iter()
        .map(|line| shortened(&line.text, LINE_CHARS_MAX))
        .collect();
    let detail = (!lines.is_empty()).then(|| lines.join("\n"));
    problem(style, "failed", headline, detail.as_deref(), html! {})
}

/// Renders the notice for a request that failed although none of its visible jobs did. The failure is then that of a
/// generated `noop` job around a group.
fn failed_group(shown: &RequestView) -> Markup {
    let last = shown.tries.iter().rfind(|tried| is_failure(tried));
    let headline = html! { "The request failed" @if let Some(tried) = last { ": " (reason(tried)) } };
    problem(StatusStyle::Bad, "failed", headline, None, html! {})
}

/// Why a try failed, in one line.
pub(super) fn reason(tried: &JobTry) -> String {
    match tried.error.lines().next() {
        Some(error) if !error.is_empty() => shortened(error, ERROR_CHARS_MAX),
        _ => format!("exit status {}", tried.exit),
    }
}
