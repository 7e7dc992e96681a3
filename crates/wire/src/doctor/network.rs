//! The network between the nodes: its connections, names that do not resolve, and frequent elections.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, LOST_TERMS_WINDOW, Problem, list, seen::Observations};
use crate::{cluster::UnresolvedName, input::search::quoted};

/// One or two lost terms may have the same passing cause, such as a short partition.
const LOST_TERMS_MIN: u64 = 3;
/// The most machines or host names that a finding lists.
const LISTED_MAX: usize = 5;

/// The advice for servers that are connected, and still keep no leader.
pub(super) const RAISE_TIMEOUTS: &str = "check the round trip and the packet loss between the servers, and their \
    load; if you cannot improve these, double timing.raft_heartbeat, timing.election_min and timing.election_max on \
    every server";

impl Observations<'_> {
    /// Whether a server gets responses from another one, whose port is therefore open.
    pub(super) fn is_connected(&self, from: u64, to: u64) -> bool {
        self.diagnoses().any(|(node, facts)| node == from && facts.connected_peers.contains(&to))
    }

    /// Advises repairing DNS on the server `from`, if it has no connection to the server `to` and cannot resolve its
    /// name.
    pub(super) fn dns_repair_advice(&self, from: u64, to: u64) -> Option<String> {
        if self.is_connected(from, to) {
            return None;
        }
        let status = self.statuses.iter().find(|status| status.node_id == from)?;
        let machine = status.name_of(from);
        let facts = status.diagnosis.as_ref()?.machines.get(&machine)?;
        let name = facts.unresolved_names.iter().find(|name| name.node == to)?;
        Some(dns_advice(&machine, name))
    }
}

/// Problems without a code of their own.
pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let of_names = [false, true].map(|is_remembered| unresolved_names(seen, is_remembered));
    of_names.into_iter().chain([frequent_elections(seen)]).flatten().collect()
}

fn dns_advice(machine: &str, name: &UnresolvedName) -> String {
    format!(
        "repair DNS or /etc/hosts on node {machine}, until getent hosts {} works there",
        quoted(&name.host)
    )
}

/// Reports the host names that do not resolve, in one finding, because machines usually share their name server.
/// `is_remembered` selects the names with, or without, an address from an earlier lookup.
fn unresolved_names(seen: &Observations<'_>, is_remembered: bool) -> Option<Finding> {
    let mut examples: BTreeMap<&str, &UnresolvedName> = BTreeMap::new();
    let mut hosts: BTreeSet<&str> = BTreeSet::new();
    for (machine, facts) in seen.diagnoses().flat_map(|(_, facts)| &facts.machines) {
        for name in facts.unresolved_names.iter().filter(|name| name.is_remembered == is_remembered) {
            examples.entry(machine).or_insert(name);
            hosts.insert(&name.host);
        }
    }
    let (machine, example) = examples.first_key_value()?;
    let noun = if examples.len() == 1 { "node" } else { "nodes" };
    let machines = truncated_list(examples.keys().copied().collect());
    let hosts = truncated_list(hosts.into_iter().collect());
    let effect = if is_remembered {
        "the last known addresses are in use, so a server that moves becomes unreachable"
    } else {
        "no earlier address is known, so new connections fail"
    };
    Some(Finding::new(
        Problem::Alarm,
        format!("DNS fails: {noun} {machines} cannot resolve {hosts}"),
        format!("{}; {effect}", example.error),
        dns_advice(machine, example),
    ))
}

/// Lists the first [`LISTED_MAX`] names, and counts the others.
fn truncated_list(all: Vec<&str>) -> String {
    match all.len().saturating_sub(LISTED_MAX) {
        0 => list(&all),
        more => format!("{} and {more} more", all[..LISTED_MAX].join(", ")),
    }
}

/// Reports that leaders have lost at least [`LOST_TERMS_MIN`] terms within [`LOST_TERMS_WINDOW`].
fn frequent_elections(seen: &Observations<'_>) -> Option<Finding> {
    let count = seen.diagnoses().map(|(_, facts)| facts.lost_terms).fold(0, u64::saturating_add);
    if count < LOST_TERMS_MIN {
        return None;
    }
    let minutes = LOST_TERMS_WINDOW.as_secs() / 60;
    let leaders = seen.node_names(&seen.nodes_where(|facts| facts.lost_terms > 0));
    Some(Finding::new(
        Problem::Alarm,
        "the servers hold frequent elections, and each one interrupts writes",
        format!(
            "within {minutes} minutes, {leaders} lost the leadership {count} times without a restart or a handover"
        ),
        RAISE_TIMEOUTS,
    ))
}
