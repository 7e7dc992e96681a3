//! The facts that a node reports about its log, its machine and its software.

use std::time::Duration;

use capstan_types::{
    cluster::{ClusterStatus, Diagnosis},
    spin_cycle::UtcTime,
    words,
};
use maud::{Markup, html};

use crate::{
    pages::{
        amounts::{count, free, number, size},
        cluster::seen::ObservedNode,
        process::container::progress,
    },
    parts::{at, until},
};

/// A fact with its name.
type Fact = (&'static str, Markup);

pub(super) fn facts(seen: &ObservedNode<'_>, now: UtcTime) -> Markup {
    let mut facts = facts_from_peers(seen);
    if let Some(status) = seen.status {
        facts.extend(raft_log_facts(status, seen));
        facts.extend(status.diagnosis.iter().flat_map(|machine| machine_facts(machine, now)));
    }
    html! {
        dl.sizes { @for (name, fact) in facts { div { dt { (name) } dd { (fact) } } } }
    }
}

/// The facts that other nodes know about the node.
fn facts_from_peers(seen: &ObservedNode<'_>) -> Vec<Fact> {
    let mut facts = Vec::new();
    let mut add = |name, text: String| {
        if !text.is_empty() {
            facts.push((name, html! { (text) }));
        }
    };
    add("Last report to the leader", seen.last_seen());
    add("Clock", seen.clock());
    if let Some(reason) = seen.member.and_then(|member| member.no_vote_reason.as_ref()) {
        add("Does not vote", reason.clone());
    }
    let starts = seen.known.and_then(|known| known.incarnation);
    add("Started", starts.map(|starts| count(starts, "time")).unwrap_or_default());
    facts
}

fn raft_log_facts(status: &ClusterStatus, seen: &ObservedNode<'_>) -> Vec<Fact> {
    let mut facts = vec![
        ("Role", html! { (status.state) ", term " (status.term) }),
        ("Last log entry", html! { (number(status.last_log)) }),
    ];
    if seen.behind > 0 {
        facts.push(("Behind", html! { (number(seen.behind)) " entries" }));
    }
    if status.snapshot > 0 {
        facts.push(("Snapshot", html! { "up to entry " (number(status.snapshot)) }));
    }
    if status.specs.is_some() {
        facts.push(("Specs", seen.specs()));
    }
    facts
}

/// Returns the facts from the diagnosis of a machine: its disk, its certificate, its backups and its image pulls.
fn machine_facts(machine: &Diagnosis, now: UtcTime) -> Vec<Fact> {
    let mut facts = Vec::new();
    if let Some(disk) = &machine.disk {
        let room = html! {
            (free(disk))
            small.dim {
                (size(disk.reserve_bytes >> 20)) " must stay free"
                @if let Some(hours) = disk.full_in_hours {
                    ", full in " (words::duration(Duration::from_secs(hours.saturating_mul(3_600))))
                }
            }
        };
        facts.push(("Disk", room));
        facts.push(("Data directory", html! { code { (disk.path) } }));
    }
    if let Some(ms) = machine.fsync_ms {
        facts.push(("Fsync of the log", html! { (ms) " ms" }));
    }
    if let Some(certificate) = &machine.certificate {
        let expiry =
            html! { code { (certificate.file) } ", expires in " (until(certificate.expires_at, now)) };
        facts.push(("Certificate", expiry));
    }
    if !machine.plain_http.is_empty() {
        facts.push(("Calls without encryption", html! { (machine.plain_http.join(", ")) }));
    }
    if let Some(backups) = &machine.backups {
        let newest = html! {
            code { (backups.directory) }
            @if let Some(newest_at) = backups.newest_at { ", the newest from " (at(newest_at)) }
        };
        facts.push(("Backups", newest));
    }
    facts.extend(machine.pulls.iter().map(|pull| ("Image", html! { (pull.image) (progress(pull, now)) })));
    facts
}
