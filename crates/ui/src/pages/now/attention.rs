//! A notice for each problem or approval that needs a person.

use capstan_types::{
    cluster::{LrpSummary, PendingApproval, TriggerEntry},
    doctor::{Finding, NextStep},
    spin_cycle::UtcTime,
};
use maud::{Markup, html};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Approval, ListedUpdate,
    cards::{LrpCard, UpdateCard, failed_deploy},
    dismiss::{self, FailureKey, card},
};
use crate::pages::compose::stack_or_domain_link;
use crate::{
    pages::{
        amounts::count,
        approval::ApprovalView,
        crash::{FailedDeploy, output_link},
        requests::ListedRequest,
        text::{encoded, shortened},
        updates,
    },
    parts::{StatusStyle, command, problem, since, until},
};

/// The longest question of an approval or reason of a missed start, in characters.
const MESSAGE_CHARS_MAX: usize = 500;

/// Renders the notice of a job that waits for an approval, with the buttons that decide.
pub(super) fn approval(approval: &Approval, now: UtcTime) -> Markup {
    let Approval { awaited, args, refused, passed_by } = approval;
    let PendingApproval { request_id, request_type, user, job_id, name, try_no, message, .. } = awaited;
    let headline = html! {
        a href={ "/ui/requests/" (request_id) "?job=" (job_id) "#job" } { b { (name) } }
        " needs approval" @if !message.is_empty() { ": " (shortened(message, MESSAGE_CHARS_MAX)) }
        small {
            a href={ "/ui/requests/" (request_id) } { (request_type) }
            @if !args.is_empty() { " · " (args) }
            @if !user.is_empty() { " · by " (user) }
            " · waits for " (since(awaited.since, now))
            @if let Some(deadline) = awaited.deadline {
                " · fails in " (until(deadline, now)) " without a decision"
            }
        }
    };
    let view = ApprovalView {
        request_id,
        request_type,
        job_id,
        name,
        try_no: *try_no,
        refused: refused.as_deref(),
        passed_by: passed_by.as_deref(),
    };
    html! {
        div id={ "a-" (request_id) "-" (job_id) } {
            (problem(StatusStyle::Asks, "needs approval", headline, None, view.buttons()))
        }
    }
}

/// Renders the card of an update that has failed or waits for a person. The card also stands for the problem of its
/// process and for the failed deploys, so dismissing it covers all of them.
pub(super) fn update(UpdateCard { listed, requests }: &UpdateCard<'_>, now: UtcTime) -> Markup {
    let ListedUpdate { process_guid: guid, domain, service, update, lrp, last_lines, refused } = listed;
    let address = format!("/ui/processes/{}", encoded(guid));
    let (style, word) = updates::state(update).unwrap_or((StatusStyle::Good, "complete"));

    let mut dismiss_keys = Vec::new();
    if let Some(failed) = updates::failure(update) {
        dismiss_keys.push(FailureKey::of_update(guid, failed));
    }
    if let Some(lrp) = lrp {
        dismiss_keys.push(FailureKey::of_lrp(lrp));
    }
    dismiss_keys.extend(requests.iter().copied().map(FailureKey::of_request));

    let headline = html! {
        a href=(address) { b { (guid) } } ": " (updates::sentence(update, now))
        small {
            (stack_or_domain_link(domain, service.as_ref()))
            @if let Some(lrp) = lrp { " · " (runs(&lrp.summary)) }
            (deployed_by(requests))
        }
    };
    let actions = html! {
        (updates::buttons(guid, update, refused.as_ref()))
        (updates::output_link(guid, update))
        a.go href={ (address) "#versions" } { "Versions" }
        @if !dismiss_keys.is_empty() { (dismiss::button()) }
    };

    // The deploy job has copied the last lines of the instance, so they remain if the cell is gone.
    let copied_lines =
        requests.first().and_then(|request| failed_deploy(request)?.lines()).unwrap_or_default();
    let evidence = updates::evidence(update, if last_lines.is_empty() { copied_lines } else { last_lines });
    card(
        Some(&notice_id("u", guid)),
        &dismiss_keys,
        problem(style, word, headline, evidence.as_deref(), actions),
    )
}

/// Renders the card of a failed request, with the last output of the failure unless that only repeats the reason.
pub(super) fn failure(listed: &ListedRequest, may_retry: bool, now: UtcTime) -> Markup {
    let request = &listed.request;
    let address = listed.address();
    let failure = listed.failure.as_ref();
    let headline = html! {
        a href=(address) { b { (request.kind) } } " failed"
        @if let Some(failure) = failure { ": " (failure.line()) }
        small {
            @if !listed.args.is_empty() { (listed.args) " · " }
            @if !request.user.is_empty() { "by " (request.user) " · " }
            @if let Some(finished) = request.finished_at { (since(finished, now)) " ago" }
        }
    };
    let actions = html! {
        @if let Some(job) = failure.and_then(|failure| failure.job.as_ref()) {
            a.go href={ (address) "?job=" (job.id) "&try=" (job.try_no) "#job" } data-key="l" { "Output" }
        }
        @if let Some(deploy) = failed_deploy(listed) { (deploy.link()) }
        @if may_retry { a.go href={ (address) "?view=retry" } { "Retry…" } }
        (dismiss::button())
    };
    let output = failure.and_then(|failure| match &failure.deploy {
        Some(deploy) => deploy.lines(),
        None if failure.output.is_empty() || failure.output == failure.reason => None,
        None => Some(failure.output.as_str()),
    });
    let notice = problem(StatusStyle::Bad, "failed", headline, output, actions);
    card(Some(&format!("f-{}", request.id)), &[FailureKey::of_request(listed)], notice)
}

/// Renders the card of a process whose instances crash or have no node. It also stands for the requests that failed to
/// deploy it.
pub(super) fn lrp(LrpCard { listed, requests }: &LrpCard<'_>) -> Markup {
    let LrpSummary { process_guid: guid, domain, crashed, unplaced, problem: reason, .. } = &listed.summary;
    let address = format!("/ui/processes/{}", encoded(guid));
    let (style, word) = if *unplaced > 0 {
        (StatusStyle::Bad, "has no node")
    } else {
        (StatusStyle::Again, "starts again later")
    };
    let headline = html! {
        a href=(address) { b { (guid) } } " " (runs(&listed.summary))
        small {
            (stack_or_domain_link(domain, listed.service.as_ref()))
            @if *unplaced > 0 { " · " (unplaced) " without a node" }
            @if *crashed > 0 { " · " (crashed) " crashed" }
            (deployed_by(requests))
        }
    };
    let last_lines =
        requests.first().and_then(|request| failed_deploy(request)).and_then(FailedDeploy::lines);
    let evidence = last_lines.map_or_else(|| reason.clone(), |lines| format!("{reason}\n\n{lines}"));
    let actions = html! {
        @if *unplaced == 0 {
            @if let Some(index) = listed.summary.problem_index { (output_link(guid, index, None)) }
        }
        a.go href=(address) { "Explain" }
        (dismiss::button())
    };
    let mut dismiss_keys = vec![FailureKey::of_lrp(listed)];
    dismiss_keys.extend(requests.iter().copied().map(FailureKey::of_request));
    let evidence = Some(&*evidence).filter(|evidence| !evidence.is_empty());
    card(Some(&notice_id("p", guid)), &dismiss_keys, problem(style, word, headline, evidence, actions))
}

/// Renders the card of a trigger that is paused, or has missed a start.
pub(super) fn trigger(entry: &TriggerEntry, now: UtcTime) -> Markup {
    let name = format!("{}/{}", entry.request, entry.name);
    let (style, word) =
        if entry.paused.is_some() { (StatusStyle::Again, "paused") } else { (StatusStyle::Bad, "missed") };
    let headline = html! {
        "trigger " a href={ "/ui/triggers?name=" (encoded(&entry.request)) } { b { (name) } }
        @if let Some(pause) = &entry.paused {
            " was paused" @if !pause.by.is_empty() { " by " (pause.by) } " " (since(pause.since, now)) " ago"
        } @else if let Some(miss) = entry.open_miss() {
            " missed a start " (since(miss.at, now)) " ago: " (shortened(&miss.reason, MESSAGE_CHARS_MAX))
        }
    };
    let notice = problem(style, word, headline, None, dismiss::button());
    card(Some(&notice_id("t", &name)), &[FailureKey::of_trigger(entry)], notice)
}

pub(crate) fn runs(lrp: &LrpSummary) -> Markup {
    html! { "runs " (lrp.running) " of " (count(lrp.wanted.into(), "instance")) }
}

/// Names the newest of the requests that failed to deploy a process, and counts the earlier ones. The text is appended
/// to the other facts on the process's card.
fn deployed_by(requests: &[&ListedRequest]) -> Markup {
    let [newest, earlier @ ..] = requests else { return html! {} };
    html! {
        " · request " a href=(newest.address()) { (newest.request.kind) }
        @if !newest.request.user.is_empty() { " by " (newest.request.user) }
        " failed"
        @if !earlier.is_empty() { ", and " (earlier.len()) " before it" }
    }
}

/// The id of the notice about a process or a trigger, whose name may have any characters.
fn notice_id(prefix: &str, guid: &str) -> String {
    format!("{prefix}-{:016x}", xxh3_64(guid.as_bytes()))
}

pub(crate) fn finding(finding: &Finding, style: StatusStyle) -> Markup {
    finding_with(finding, style, html! {})
}

/// A finding that does not stop the cluster.
pub(super) fn minor_finding(finding: &Finding) -> Markup {
    card(
        None,
        &[FailureKey::of_finding(finding)],
        finding_with(finding, StatusStyle::Asks, dismiss::button()),
    )
}

/// Renders a finding of the doctor with its evidence, its consequences and the next step, followed by `button`.
fn finding_with(finding: &Finding, style: StatusStyle, button: Markup) -> Markup {
    let Finding { problem: headline, evidence, next_step, consequences, .. } = finding;
    let mut lines = vec![evidence.clone()];
    lines.extend(consequences.iter().map(|consequence| format!("so {}", consequence.problem)));
    let NextStep { advice, command: line, .. } = next_step;
    let next = html! {
        @if !advice.is_empty() { span { "Next: " (advice) @if line.is_some() { ":" } } }
        @if let Some(line) = line { (command(line)) }
        (button)
    };
    problem(style, "problem", html! { (headline) }, Some(&lines.join("\n")), next)
}
