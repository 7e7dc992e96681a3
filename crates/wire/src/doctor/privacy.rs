//! Traffic that is unencrypted or unfiltered.

use super::{
    Finding, NextStep, Problem,
    seen::Observations,
    work::{count_phrase, example_reason},
};
use crate::cluster::Waiting;

/// Reports the LRPs with instances whose egress rules are not enforced.
pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let unfiltered = seen.best.diagnosis.iter().filter_map(|facts| facts.network.unfiltered.as_ref());
    let finding = |lrps: &Waiting| {
        let problem = format!(
            "{} instances that ignore their egress rules",
            count_phrase(lrps, "LRP has", "LRPs have")
        );
        Finding::new(Problem::Alarm, problem, example_reason(lrps), restart_advice(lrps))
    };
    unfiltered.map(finding).collect()
}

/// Returns the warnings about a healthy cluster's privacy: unencrypted traffic, fields of Diego that are not
/// enforced, and sites that admit every container of a node.
pub(super) fn warn(seen: &Observations<'_>) -> Vec<Finding> {
    let Some(facts) = seen.best.diagnosis.as_ref().map(|facts| &facts.network) else { return Vec::new() };
    let in_clear = facts.in_clear.as_ref().map(|lrps| {
        let problem =
            format!("{} instances whose traffic is in clear", count_phrase(lrps, "LRP has", "LRPs have"));
        Finding::new(Problem::Alarm, problem, example_reason(lrps), restart_advice(lrps))
    });
    let plain_nodes = facts.plain_nodes.as_ref().map(|nodes| {
        let problem =
            format!("{} still call containers in clear", count_phrase(nodes, "node may", "nodes may"));
        let next = NextStep::run("capstan cluster network")
            .after("upgrade them, and let their older tasks and steps end; for the list");
        Finding::new(Problem::Alarm, problem, example_reason(nodes), next)
    });
    let ignored = facts.ignored_fields.as_ref().map(|lrps| {
        let problem =
            format!("{} fields of Diego that are not enforced", count_phrase(lrps, "LRP has", "LRPs have"));
        let next = NextStep::run(format!("capstan lrp show {}", lrps.example))
            .after("they need the setting diego_fields, and some a new LRP too; for each field");
        Finding::new(Problem::Alarm, problem, example_reason(lrps), next)
    });
    let open_sites = facts.sites_open_to_nodes.as_ref().map(|sites| {
        let problem =
            format!("{} every container on a node", count_phrase(sites, "site admits", "sites admit"));
        let next = "take the addresses of the nodes out of allow, or give the containers egress rules";
        Finding::new(Problem::Alarm, problem, example_reason(sites), next)
    });
    [in_clear, plain_nodes, ignored, open_sites].into_iter().flatten().collect()
}

fn restart_advice(lrps: &Waiting) -> NextStep {
    NextStep::run(format!("capstan lrp restart {}", lrps.example))
        .after("restart each LRP that capstan cluster network lists with instances, such as")
}
