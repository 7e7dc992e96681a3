//! Logs that do not reach the collector. All nodes share it, so each problem is one finding.

use std::collections::BTreeMap;

use super::{Finding, NextStep, Problem, list};
use crate::{
    cluster::{ClusterStatus, ForwardingHealth},
    words::count,
};

const NODES_NAMED: usize = 5;

/// Returns the findings about the setting `log_collector`: first the outage, if nodes cannot send now, and then those
/// about lines that were dropped or refused in the last hour. [`findings`](super::findings) includes both.
pub fn log_findings(statuses: &[&ClusterStatus]) -> (Option<Finding>, Vec<Finding>) {
    let facts = statuses.iter().filter_map(|status| status.diagnosis.as_ref());
    let by_node: BTreeMap<&String, &ForwardingHealth> = facts.flat_map(|facts| &facts.forwarding).collect();
    let nodes_where = |holds: fn(&ForwardingHealth) -> bool| {
        let names: Vec<&String> =
            by_node.iter().filter(|(_, health)| holds(health)).map(|(name, _)| *name).collect();
        describe_nodes(&names)
    };
    let total = |amount: fn(&ForwardingHealth) -> u64| {
        by_node.values().fold(0_u64, |sum, health| sum.saturating_add(amount(health)))
    };

    let outage = by_node.values().find_map(|health| health.failure.as_ref()).map(|failure| {
        let evidence = format!("{} cannot send: {failure}", nodes_where(|health| health.failure.is_some()));
        let next = NextStep::run("capstan settings ls").after(
            "repair the collector or its secret, and the nodes continue where they stopped; for its address",
        );
        Finding::new(Problem::Alarm, "the log collector gets no logs", evidence, next)
    });

    let mut losses = Vec::new();
    let dropped_lines = total(|health| health.dropped_lines);
    let gaps = total(|health| health.gaps);
    let mut missing = Vec::new();
    if dropped_lines > 0 {
        missing.push(count(dropped_lines, "line"));
    }
    if gaps > 0 {
        missing.push(format!("{} of the output of steps", count(gaps, "part")));
    }
    if !missing.is_empty() {
        let amounts = list(&missing);
        let nodes = nodes_where(|health| health.dropped_lines > 0 || health.gaps > 0);
        losses.push(Finding::new(
            Problem::Alarm,
            "some logs were deleted before the collector got them",
            format!("{nodes} had no room to keep {amounts}"),
            "give the collector more capacity, or the nodes more disk space; this finding ends an hour after the last loss",
        ));
    }

    if let Some(refused) = by_node.values().find(|health| health.refused_lines > 0) {
        let lines = count(total(|health| health.refused_lines), "line");
        losses.push(Finding::new(
            Problem::Alarm,
            "the log collector has refused some logs",
            format!("{lines} of {}: {}", nodes_where(|health| health.refused_lines > 0), refused.refusal),
            "change the limits of the collector; this finding ends an hour after the last refusal",
        ));
    }
    (outage, losses)
}

fn describe_nodes(nodes: &[&String]) -> String {
    match nodes {
        [one] => format!("node {one}"),
        _ if nodes.len() <= NODES_NAMED => format!("nodes {}", list(nodes)),
        _ => format!("{} nodes, such as {},", nodes.len(), list(&nodes[..NODES_NAMED])),
    }
}
