//! Lists the present problems of which triggers tell (ADR 73), each with its cause and its facts.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    cluster::nodes::NodeRecord,
    ids::NodeId,
    ingress::is_proxy,
    machine::{state::State, versions},
    requests::triggers::{
        CLUSTER_PROBLEMS, IncidentReason, LOGS_PROBLEM, LOST_LOGS_PROBLEM, Problems, occasions,
    },
    time::Timestamp,
};
use capstan_types::{
    cluster::NodeView,
    doctor::{self, Finding},
    spin_cycle::UtcTime,
};

use super::{
    machines, nodes,
    problems::{blocking_node, incident_name, is_away, outage, possibly_down},
    volumes,
};
use crate::context::Context;

/// A machine that has been lost for longer keeps no incident of the cluster open, which would hide the next one.
const SILENCE_MAX: Duration = Duration::from_secs(60 * 60);
/// The most consequences that the message about a node lists.
const CONSEQUENCES_NAMED: usize = 8;
const NODES_MAX: usize = 16;
/// An incident fires again when it gains a fact, a short statement of what is wrong. Each incident has this one.
const EXISTS: &str = "it exists";
/// A problem gains this fact when it outlasts the node outage that caused it, so that it then fires by itself.
const HAS_NO_CAUSE: &str = "no node explains it";

/// A problem before its cause is known.
struct Candidate {
    name: Arc<str>,
    reason: IncidentReason,
    /// One sentence, for the message about its cause.
    headline: String,
    blocking_node: Option<NodeId>,
}

/// Lists the present problems by the name of their incident. Asks all servers. Only the leader gets a
/// complete list.
pub(crate) async fn all(api: &Context) -> Problems {
    let views = nodes::views(api).await;
    let view = api.parts.cluster.view();
    let state = view.state();
    let wall = api.parts.clock.wall();
    let has_alerts_held =
        |node: NodeId| state.triggers.alerts_held_until(node, state.log_time().max(wall)).is_some();

    let mut candidates = of_lrps(state, wall);
    candidates.extend(of_cluster(state, &views, wall, has_alerts_held));

    // Each node that is away is a problem, and the cause of the problems that wait for it.
    let mut problems = Problems::new();
    let known_nodes =
        state.records().map(|record| record.incarnation.node).filter(|node| state.is_known(*node));
    for node in known_nodes.filter(|node| is_away(state, *node)) {
        let name: Arc<str> = format!("node/{}", state.name(node)).into();
        let mut consequences =
            Vec::from_iter(candidates.iter_mut().filter(|candidate| candidate.blocking_node == Some(node)));
        for consequence in &mut consequences {
            consequence.reason.cause = Some(name.clone());
        }
        if !has_alerts_held(node) || has_open_incident(state, &name) {
            problems.insert(name, of_node(state, node, &consequences));
        }
    }

    // Holding the alerts of a node suppresses new incidents, but does not close open ones.
    for Candidate { name, mut reason, blocking_node, .. } in candidates {
        if blocking_node.is_some_and(has_alerts_held) && !has_open_incident(state, &name) {
            continue;
        }
        if reason.cause.is_none() {
            reason.add_fact(HAS_NO_CAUSE);
        }
        problems.insert(name, reason);
    }

    // An unreachable machine cannot report its problems, so the open incidents of the cluster stay open.
    if may_hide_problems(state, &views, wall) {
        for (name, reason) in state.triggers.incidents().filter(|(name, _)| name.starts_with("cluster/")) {
            let problem = problems.entry(name.clone()).or_insert_with(|| reason.clone());
            problem.facts.extend(&reason.facts);
        }
    }
    // Before cluster version 7, a reason has only a summary and a description.
    if !state.allows(versions::V7) {
        for reason in problems.values_mut() {
            *reason = IncidentReason::new(&reason.summary, &reason.description);
        }
    }
    problems
}

fn has_open_incident(state: &State, name: &str) -> bool {
    state.triggers.incidents().any(|(open, _)| **open == *name)
}

/// Whether a machine that has recently stopped responding may still have a problem that it cannot report.
fn may_hide_problems(state: &State, views: &[NodeView], wall: Timestamp) -> bool {
    let is_recent = |record: &NodeRecord| record.lost_at.is_none_or(|at| wall.since(at) < SILENCE_MAX);
    let mut silent =
        views.iter().filter(|view| view.status.is_none()).filter_map(|view| state.record(NodeId(view.id)));
    silent.any(is_recent)
        || state.records().any(|record| record.is_impaired && record.lost && is_recent(record))
}

/// Returns a problem for each LRP that is down.
fn of_lrps(state: &State, wall: Timestamp) -> Vec<Candidate> {
    let candidates = possibly_down(state).filter_map(|desired| {
        let outage = outage(state, desired, |_| true, wall)?;
        let finding = outage.finding();
        // A site needs both its LRP and a proxy, so the end of one incident does not say that it is back.
        let subject = if is_proxy(state, &desired.guid) { "the ingress".to_owned() } else { outage.name() };
        let mut reason = IncidentReason::new(&format!("{subject} is down"), &describe(&finding));
        reason.add_fact(EXISTS);
        Some(Candidate {
            name: incident_name(desired).into(),
            reason,
            headline: finding.problem,
            blocking_node: blocking_node(state, desired),
        })
    });
    candidates.collect()
}

/// Describes the outage of a node, with the problems that it causes and the LRPs that are pinned to it.
fn of_node(state: &State, node: NodeId, consequences: &[&mut Candidate]) -> IncidentReason {
    let summary = format!("node {} is {}", state.name(node), machines::machine_state(state, node).name());
    let headline = occasions::mention(&summary, occasions::of_node(state, node));
    let mut lines = vec![format!("{headline}; next: start it, or see capstan node remove --help")];
    lines.extend(
        consequences
            .iter()
            .take(CONSEQUENCES_NAMED)
            .map(|consequence| format!("so {}", consequence.headline)),
    );
    if consequences.len() > CONSEQUENCES_NAMED {
        lines.push(format!(
            "and {} more; capstan cluster doctor lists them",
            consequences.len() - CONSEQUENCES_NAMED
        ));
    }

    // Pinned instances count as running until the node is declared lost. List them already now, so that the incident
    // does not gain a fact and fire again then.
    let mut pinned = volumes::pinned_to(state, node);
    pinned.retain(|guid| {
        consequences.iter().all(|consequence| consequence.name.strip_prefix("lrp/") != Some(guid))
    });
    if !pinned.is_empty() {
        lines.push(format!("it has instances of {} that cannot move", pinned.join(", ")));
    }

    let mut reason = IncidentReason::new(&summary, &lines.join("\n"));
    reason.nodes = vec![node];
    reason.add_fact(EXISTS);
    for consequence in consequences {
        reason.add_fact(&consequence.name);
    }
    for guid in pinned {
        reason.add_fact(&format!("lrp/{guid}"));
    }
    reason
}

/// Groups the doctor's findings into at most one problem for each entry of [`CLUSTER_PROBLEMS`]. Skips findings whose
/// nodes all have their alerts held, unless the incident is already open.
fn of_cluster(
    state: &State,
    views: &[NodeView],
    wall: Timestamp,
    has_alerts_held: impl Fn(NodeId) -> bool,
) -> Vec<Candidate> {
    let statuses: Vec<_> = views.iter().filter_map(|view| view.status.as_ref()).collect();
    let findings = doctor::findings(&statuses, UtcTime::from_unix_nanos(wall.0));
    let (log_outage, log_losses) = doctor::log_findings(&statuses);
    let are_all_alerts_held = |finding: &Finding| {
        !finding.nodes.is_empty()
            && finding.nodes.iter().all(|name| state.named(name).is_some_and(&has_alerts_held))
    };
    let candidates = CLUSTER_PROBLEMS.into_iter().filter_map(|(name, codes)| {
        let mut relevant: Vec<&Finding> = match name {
            LOGS_PROBLEM => log_outage.iter().collect(),
            LOST_LOGS_PROBLEM => log_losses.iter().collect(),
            _ => findings.iter().filter(|finding| codes.contains(&finding.code)).collect(),
        };
        relevant.retain(|finding| has_open_incident(state, name) || !are_all_alerts_held(finding));
        of_findings(state, name, &relevant)
    });
    candidates.collect()
}

/// Merges findings into one problem; `None` without findings.
fn of_findings(state: &State, name: &str, findings: &[&Finding]) -> Option<Candidate> {
    let first_cause = &findings.first()?.caused_by;
    let has_one_cause = findings.iter().all(|finding| finding.caused_by == *first_cause);
    let common_cause = if has_one_cause { first_cause.as_ref() } else { None };
    let machines = findings.iter().flat_map(|finding| &finding.nodes).filter_map(|name| state.named(name));
    let nodes: Vec<NodeId> = machines.take(NODES_MAX).collect();
    let problems: Vec<&str> = findings.iter().map(|finding| &*finding.problem).collect();
    let mut lines: Vec<String> = findings.iter().map(|finding| describe(finding)).collect();
    if let Some(occasion) = occasions::of_cluster(state, &nodes) {
        lines[0].insert_str(0, &format!("during {occasion}: "));
    }

    let mut reason = IncidentReason::new(&problems.join("\n"), &lines.join("\n"));
    reason.nodes = nodes;
    reason.add_fact(EXISTS);
    for fact in findings.iter().flat_map(|finding| &finding.facts) {
        reason.add_fact(fact);
    }
    let blocking_node = common_cause.and_then(|name| state.named(name));
    Some(Candidate { name: name.into(), reason, headline: problems.join(", and "), blocking_node })
}

fn describe(finding: &Finding) -> String {
    format!("{} ({}); next: {}", finding.problem, finding.evidence, finding.next)
}
