//! The top of the page: the name of the request, its progress, and its buttons.

use capstan_types::{cluster::RequestDetail, spin_cycle::UtcTime};
use maud::{Markup, html};

use super::{
    RequestView, SpecFormat,
    address::{Address, View},
};
use crate::{
    page::Block,
    pages::text::{encoded, node_link},
    parts::{Action, StatusStyle, at, badge, bar, copy_link, head, since, took, until},
};

/// Renders the top of the page: the type and the state of the request, its buttons, its facts and a progress bar.
pub(super) fn block(shown: &RequestView, address: &Address) -> Block {
    let request = &shown.request;
    let (style, word) = state(shown);
    // Screen readers read each new state.
    let state = html! { span role="status" { (badge(style, &word)) } };
    let counts = &shown.outline.counts;
    let count = |state: &str| u64::from(counts.get(state).copied().unwrap_or(0));
    let total: u64 = counts.values().copied().map(u64::from).sum();
    let running = count("RUNNING");
    // Jobs that wait for an approval count as running, and get their own part of the bar.
    let asking = running.min(request.awaiting.len() as u64);
    let parts = [
        (StatusStyle::Good, count("COMPLETE")),
        (StatusStyle::Asks, asking),
        (StatusStyle::Runs, running - asking),
        (StatusStyle::Bad, count("FAIL") + count("UNKNOWN")),
        (StatusStyle::Stopped, count("STOPPED")),
    ];
    let jobs = format!("{} of {total} jobs complete", count("COMPLETE"));
    let content = html! {
        (head(&request.kind, state, actions(shown, address), &facts(shown, &jobs)))
        (bar(&parts, total, &jobs))
    };
    Block::new("head", content)
}

pub(super) fn is_over(request: &RequestDetail) -> bool {
    matches!(&*request.state, "COMPLETE" | "FAIL" | "STOPPED")
}

/// The state of a request in words.
pub(super) fn state(shown: &RequestView) -> (StatusStyle, String) {
    let request = &shown.request;
    match &*request.state {
        "COMPLETE" => return (StatusStyle::Good, "Complete".to_owned()),
        "FAIL" | "STOPPED" if request.timed_out_at.is_some() => {
            return (StatusStyle::Bad, "Timed out".to_owned());
        }
        "FAIL" => return (StatusStyle::Bad, "Failed".to_owned()),
        "STOPPED" => return (StatusStyle::Stopped, "Stopped".to_owned()),
        _ => {}
    }
    let (style, word) = match &*request.state {
        _ if request.paused.is_some() => (StatusStyle::Again, "Paused"),
        _ if request.closing => (StatusStyle::Stopped, "Stopping"),
        "RUNNING" => (StatusStyle::Runs, "Running"),
        _ if request.waits.is_some() => (StatusStyle::Idle, "Queued"),
        _ => (StatusStyle::Again, "Waits for a node"),
    };
    let failed = shown.outline.counts.get("FAIL").copied().unwrap_or(0);
    if failed > 0 {
        (StatusStyle::Bad, format!("{word}, {failed} failed"))
    } else if !request.awaiting.is_empty() {
        (StatusStyle::Asks, format!("{word}, needs approval"))
    } else {
        (style, word.to_owned())
    }
}

/// Renders the buttons: pause and stop while the request runs, and retry and start again once it has ended.
fn actions(shown: &RequestView, address: &Address) -> Markup {
    let request = &shown.request;
    if !is_over(request) {
        let stop = if only_finally_is_left(shown) { force_stop(shown) } else { stop(shown) };
        return html! { (pause(shown).button()) (stop.button()) };
    }
    let is_start_refused = shown.start_refusal.is_some();
    if is_start_refused {
        return html! {};
    }
    let retry = Address { view: View::Retry, ..Address::default() };
    html! {
        @if request.state != "COMPLETE" && address.view != View::Retry { a.go href=(retry) { "Retry…" } }
        @if shown.format != SpecFormat::AdHoc { a.go href=(start_again_address(request)) { "Start again…" } }
    }
}

/// The form with the args of the request.
pub(super) fn start_again_address(request: &RequestDetail) -> String {
    format!("/ui/start/{}?from={}", encoded(&request.kind), request.id)
}

/// Pauses the request, or resumes it.
fn pause(shown: &RequestView) -> Action {
    let RequestDetail { id, kind, paused, .. } = &shown.request;
    let (label, verb, effect) = match paused {
        None => ("Pause", "pause", "Running jobs continue, and no other job starts."),
        Some(_) => ("Resume", "resume", "Its jobs start again."),
    };
    Action {
        method: "PUT",
        refused: shown.stop_refusal.clone(),
        ..Action::post(
            label,
            format!("/cluster/v1/requests/{id}/{verb}"),
            format!("{label} {kind} {id}? {effect}"),
        )
    }
}

fn stop(shown: &RequestView) -> Action {
    let RequestDetail { id, kind, .. } = &shown.request;
    let running = match shown.outline.counts.get("RUNNING") {
        None | Some(0) => "No job runs now.".to_owned(),
        Some(1) => "The running job ends.".to_owned(),
        Some(running) => format!("{running} running jobs end."),
    };
    Action {
        method: "PUT",
        refused: shown.stop_refusal.clone(),
        ..Action::post("Stop", format!("/api/v1/requests/{id}/stop"), format!("Stop {kind} {id}? {running}"))
    }
}

/// Whether only the steps of `finally` are left, which a plain stop does not end.
fn only_finally_is_left(shown: &RequestView) -> bool {
    let has_begun = shown.outline.items.last().is_some_and(|last| last.name == "finally" && last.try_no > 0);
    let is_steps_file = shown.format != SpecFormat::Sequences;
    shown.request.closing || (is_steps_file && has_begun)
}

fn force_stop(shown: &RequestView) -> Action {
    let RequestDetail { id, kind, .. } = &shown.request;
    let ask = format!(
        "Force {kind} {id} to stop? The steps of finally end or never run, so they may not clean up."
    );
    Action {
        method: "PUT",
        refused: shown.stop_refusal.clone(),
        ..Action::post("Force stop", format!("/cluster/v1/requests/{id}/force-stop"), ask)
    }
}

/// When something started, and how long it took or has run.
pub(super) fn start_and_duration(started: UtcTime, finished: Option<UtcTime>, now: UtcTime) -> Markup {
    html! {
        "started " (at(started)) ", "
        @if finished.is_some() { "took " (took(started, finished, now)) }
        @else { (since(started, now)) " ago" }
    }
}

/// Returns the facts below the title, such as the times, the caller and related requests. `jobs` says how many jobs are
/// complete.
fn facts(shown: &RequestView, jobs: &str) -> Vec<Markup> {
    let request = &shown.request;
    let now = shown.now;
    let mut facts: Vec<_> = request.title.iter().map(|title| html! { b { bdi { (title) } } }).collect();
    facts.push(match request.started_at {
        Some(started) => start_and_duration(started, request.finished_at, now),
        None => html! { "created " (since(request.created_at, now)) " ago" },
    });
    facts.push(html! { (jobs) });

    // If a trigger fired by itself, the user is `trigger NAME`, which would only repeat the next fact.
    let is_trigger = request.trigger.as_ref().is_some_and(|name| request.user == format!("trigger {name}"));
    if !request.user.is_empty() && !is_trigger {
        facts.push(html! { "by " (request.user) });
    }
    if let Some(trigger) = &request.trigger {
        facts.push(html! { "trigger " a href={ "/ui/triggers?name=" (encoded(trigger)) } { (trigger) } });
    }
    if shown.format == SpecFormat::AdHoc {
        facts.push(html! { "ad hoc run" });
    }
    if let Some(priority) = request.priority {
        facts.push(html! { "priority " (priority) });
    }
    if let Some(stopped_by) = &shown.stopped_by {
        facts.push(html! { "stopped by " b { (stopped_by) } });
    }
    if let Some(node) = request.node {
        facts.push(html! { "on " (node_link(node, request.node_name.as_deref())) });
    }
    if let Some(deadline) = request.deadline {
        facts.push(html! { "times out in " (until(deadline, now)) });
    }

    let request_link = |id: &str| html! { a href={ "/ui/requests/" (id) } { code { (id) } } };
    if let Some(retried) = &request.retry_of {
        facts.push(html! { "retry of " (request_link(retried)) });
    }
    if let Some(retry) = request.retried_by.last() {
        facts.push(html! { "retried as " (request_link(retry)) });
    } else if let Some(later) = &request.superseded_by {
        facts.push(html! { @if request.state == "FAIL" { "succeeded later as " } @else { "superseded by " } (request_link(later)) });
    }
    facts.push(html! { "id " code { (request.id) } " " (copy_link()) });
    facts
}
