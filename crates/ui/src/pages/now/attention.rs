//! A notice for each problem or approval that needs a person.

use capstan_types::{
    cluster::{LrpSummary, PendingApproval},
    doctor::Finding,
    spin_cycle::UtcTime,
};
use maud::{Markup, html};
use xxhash_rust::xxh3::xxh3_64;

use super::{Approval, ListedUpdate};
use crate::{
    pages::{
        amounts::count,
        approval::Awaited,
        requests::ListedRequest,
        text::{encoded, shortened},
        updates,
    },
    parts::{Look, command, problem, since, until},
};

/// The longest question of an approval, in characters.
const MESSAGE_CHARS_MAX: usize = 500;

pub(super) fn approval(approval: &Approval, now: UtcTime) -> Markup {
    let Approval { awaited, args, refused } = approval;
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
    let awaited =
        Awaited { request_id, request_type, job_id, name, try_no: *try_no, refused: refused.as_deref() };
    html! {
        div id={ "a-" (request_id) "-" (job_id) } {
            (problem(Look::Asks, "needs approval", headline, None, awaited.buttons()))
        }
    }
}

pub(super) fn update(listed: &ListedUpdate, now: UtcTime) -> Markup {
    let ListedUpdate { process_guid: guid, domain, update, refused } = listed;
    let address = format!("/ui/processes/{}", encoded(guid));
    let (look, word) = updates::state(update).unwrap_or((Look::Good, "complete"));
    let headline = html! {
        a href=(address) { b { (guid) } } ": " (updates::sentence(update, now)) small { "domain " (domain) }
    };
    let actions = html! {
        (updates::buttons(guid, update, refused.as_ref()))
        a.go href={ (address) "#versions" } { "Versions" }
    };
    let reasons = updates::reasons(update);
    html! { div id=(id_of("u", guid)) { (problem(look, word, headline, reasons.as_deref(), actions)) } }
}

pub(super) fn failure(listed: &ListedRequest, now: UtcTime) -> Markup {
    let (request, address) = (&listed.request, listed.address());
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
        a.go href={ (address) "?view=retry" } { "Retry…" }
    };
    let output = failure.map(|failure| &*failure.output).filter(|output| !output.is_empty());
    html! {
        div id={ "f-" (request.id) } { (problem(Look::Bad, "failed", headline, output, actions)) }
    }
}

pub(super) fn lrp(lrp: &LrpSummary) -> Markup {
    let LrpSummary { process_guid, wanted, running, crashed, unplaced, .. } = lrp;
    let address = format!("/ui/processes/{}", encoded(process_guid));
    let (look, word) =
        if *unplaced > 0 { (Look::Bad, "has no cell") } else { (Look::Again, "starts again later") };
    let wanted = count((*wanted).into(), "instance");
    let headline = html! {
        a href=(address) { b { (process_guid) } } " runs " (running) " of " (wanted)
        small {
            "domain " (lrp.domain)
            @if *unplaced > 0 { " · " (unplaced) " without a cell" }
            @if *crashed > 0 { " · " (crashed) " crashed" }
        }
    };
    let reason = Some(&*lrp.problem).filter(|reason| !reason.is_empty());
    let actions = html! { a.go href=(address) { "Explain" } };
    html! { div id=(id_of("p", process_guid)) { (problem(look, word, headline, reason, actions)) } }
}

/// The id of the notice about a process, whose guid may have any characters.
fn id_of(prefix: &str, guid: &str) -> String {
    format!("{prefix}-{:016x}", xxh3_64(guid.as_bytes()))
}

pub(crate) fn finding(finding: &Finding, look: Look) -> Markup {
    let Finding { code: _, problem: headline, evidence, next } = finding;
    let (words, line) = with_command(next);
    let next = html! {
        @if !words.is_empty() { span { "Next: " (words) } }
        @if let Some(line) = line { (command(line)) }
    };
    problem(look, "problem", html! { (headline) }, Some(evidence), next)
}

/// Splits the next step into words and the command at its end, which readers can copy.
fn with_command(next: &str) -> (&str, Option<&str>) {
    let start = next.rfind(": ").map_or(0, |colon| colon + 2);
    let (words, line) = next.split_at(start);
    let is_command = line.starts_with("capstan ") && !line.contains([',', ';', ':']);
    if is_command { (words.trim_end(), Some(line)) } else { (next, None) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_at_the_end_can_be_copied() {
        let cases = [
            ("capstan node remove 3 --lost", "", Some("capstan node remove 3 --lost")),
            (
                "start node 3; if its disk is lost: capstan node invite --replaces 3",
                "start node 3; if its disk is lost:",
                Some("capstan node invite --replaces 3"),
            ),
        ];
        for (next, words, line) in cases {
            assert_eq!(with_command(next), (words, line));
        }
        for next in [
            "capstan node invite, and the printed command on a third machine",
            "on node 3: timedatectl set-ntp true",
            "journalctl -u capstan on node 3 has more about it",
        ] {
            assert_eq!(with_command(next), (next, None));
        }
    }
}
