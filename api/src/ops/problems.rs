//! Outages, and the other problems of which triggers tell.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use capstan_model::{
    cluster::nodes::NodeRecord,
    ids::NodeId,
    ingress::{PROXY, is_proxy, routes},
    machine::state::State,
    processes::{compose::service_of, lrp::desired::DesiredRecord},
    requests::triggers::{CLUSTER_PROBLEMS, IncidentReason, Problems},
    time::Timestamp,
};
use capstan_types::{
    cluster::{MachineState, Outage},
    doctor::{self, Finding},
    spin_cycle::UtcTime,
};

use super::{ingress, lrps::summary, machines, nodes};
use crate::context::Context;

/// Each is a finding of its own.
const SITES_NAMED: usize = 20;
/// The most host names of one outage.
const HOSTS_MAX: usize = 1_000;
/// A machine that has been lost for longer keeps no incident of the cluster open, which would hide the next one.
const SILENCE_MAX: Duration = Duration::from_secs(60 * 60);

/// How far log time is ahead of this node's clock; `None` if that is less than a minute.
pub(crate) fn time_ahead(api: &Context) -> Option<Duration> {
    let view = api.parts.cluster.view();
    // Without entries, log time continues almost at the real speed.
    let now = view.state().log_time().after(view.age() / 100 * 98);
    Some(now.since(api.parts.clock.wall())).filter(|ahead| ahead.as_secs() >= 60)
}

/// The first LRPs that visitors cannot reach: those with a host name or a fixed port, and the ingress itself.
pub(crate) fn sites_down(state: &State, is_visible: impl Fn(&str) -> bool, wall: Timestamp) -> Vec<Outage> {
    let down = suspects(state).take_while(|_| !state.is_held());
    let down = down.filter(|lrp| is_visible(lrp.guid.as_str()) || is_proxy(state, &lrp.guid));
    let sites = down.filter_map(|lrp| {
        let outage = outage(state, lrp, &is_visible, wall)?;
        let has_port = !lrp.definition.publish.is_empty() && !is_proxy(state, &lrp.guid);
        (has_port || !outage.sites.is_empty()).then_some(outage)
    });
    sites.take(SITES_NAMED).collect()
}

/// The proxy, which lacks no instance once its machines are gone, and the other LRPs that lack one.
fn suspects(state: &State) -> impl Iterator<Item = &Arc<DesiredRecord>> {
    let proxy = state.lrps.desired(PROXY).filter(|lrp| is_proxy(state, &lrp.guid));
    let others = state.lrps.down_after(None).chain(state.lrps.idle_sites());
    proxy.into_iter().chain(others.filter(|lrp| !is_proxy(state, &lrp.guid)))
}

/// The sites that need an LRP. All of them need the proxy.
fn hosts(state: &State, desired: &DesiredRecord, is_visible: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let of = |desired| routes::of(&state.lrps, desired).flatten().map(|route| route.site.to_string());
    if state.certificates.config().is_none() {
        BTreeSet::new()
    } else if is_proxy(state, &desired.guid) {
        let visible = state.lrps.desired_after(None).filter(|lrp| is_visible(lrp.guid.as_str()));
        visible.flat_map(|lrp| of(lrp)).collect()
    } else {
        of(desired).collect()
    }
}

/// An LRP that has never been healthy gets its time to start, but only once.
fn outage(
    state: &State,
    desired: &DesiredRecord,
    is_visible: impl Fn(&str) -> bool,
    wall: Timestamp,
) -> Option<Outage> {
    let counted = summary::to_wire(state, desired, &state.lrps.summary(desired, state.log_time().max(wall)));
    let exited = state.lrps.exited_of_site(desired);
    if counted.running > exited || counted.wanted == 0 && !is_proxy(state, &desired.guid) {
        return None;
    }
    let (rollout, name) = (state.lrps.rollout(desired.guid.as_str()), incident_name(desired));
    let is_starting =
        counted.problem.is_empty() && exited == 0 && rollout.is_none_or(|rollout| rollout.good.is_none());
    if is_starting && state.triggers.incidents().all(|(open, _)| **open != *name) {
        return None;
    }
    let mut outage = Outage::default();
    (outage.process_guid, outage.reason) = (counted.process_guid, counted.problem);
    if counted.wanted == 0 {
        outage.reason = why_no_proxy(state);
    } else if exited == counted.wanted {
        outage.reason = "its program has exited with status 0, and is not restarted after that".to_owned();
        outage.has_exited = true;
    }
    if let Some(service) = service_of(desired) {
        outage.stack = counted.domain;
        outage.service = service;
    }
    outage.sites = hosts(state, desired, is_visible).into_iter().take(HOSTS_MAX).collect();
    outage.is_updating =
        rollout.is_some_and(|it| it.is_active() && it.good.is_some_and(|good| good != it.wanted));
    Some(outage)
}

fn why_no_proxy(state: &State) -> String {
    match ingress::dead_proxies(state).keys().next() {
        Some(machine) => format!("its machine {machine} is down or unreachable"),
        None => "no machine that takes work has its labels".to_owned(),
    }
}

fn incident_name(desired: &DesiredRecord) -> String {
    format!("lrp/{}", desired.guid)
}

/// Asks all servers. Only the leader gets a complete list.
pub(crate) async fn all(api: &Context) -> Problems {
    let views = nodes::views(api).await;
    let (view, wall) = (api.parts.cluster.view(), api.parts.clock.wall());
    let (state, mut found) = (view.state(), Problems::new());
    for desired in suspects(state) {
        if let Some(outage) = outage(state, desired, |_| true, wall) {
            found.insert(incident_name(desired).into(), describe(&[&outage.finding()]));
        }
    }
    for node in state.records().map(|record| record.incarnation.node).filter(|node| state.is_known(*node)) {
        if let away @ (MachineState::Unreachable | MachineState::Lost) = machines::machine_state(state, node)
        {
            let name = state.name(node);
            let summary = format!("node {name} is {}", away.name());
            let description = format!("{summary}; next: start it, or see capstan node remove --help");
            found.insert(format!("node/{name}").into(), IncidentReason::new(&summary, &description));
        }
    }
    let statuses: Vec<_> = views.iter().filter_map(|view| view.status.as_ref()).collect();
    // A machine that does not respond may still have its problem.
    let is_recent = |record: &NodeRecord| record.lost_at.is_none_or(|at| wall.since(at) < SILENCE_MAX);
    let mut silent =
        views.iter().filter(|view| view.status.is_none()).filter_map(|view| state.record(NodeId(view.id)));
    if silent.any(is_recent)
        || state.records().any(|record| record.is_impaired && record.lost && is_recent(record))
    {
        let open = state.triggers.incidents().filter(|(name, _)| name.starts_with("cluster/"));
        found.extend(open.map(|(name, reason)| (name.clone(), reason.clone())));
    }
    let findings = doctor::findings(&statuses, UtcTime::from_unix_nanos(wall.0));
    for (name, codes) in CLUSTER_PROBLEMS {
        let own: Vec<_> = findings.iter().filter(|it| codes.contains(&it.code)).collect();
        found.extend((!own.is_empty()).then(|| (name.into(), describe(&own))));
    }
    found
}

fn describe(findings: &[&Finding]) -> IncidentReason {
    let (problems, lines): (Vec<_>, Vec<_>) = findings
        .iter()
        .map(|it| (&*it.problem, format!("{} ({}); next: {}", it.problem, it.evidence, it.next)))
        .unzip();
    IncidentReason::new(&problems.join("\n"), &lines.join("\n"))
}
