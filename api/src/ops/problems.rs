//! Outages, and the nodes that cause them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use capstan_model::{
    backups::subjects,
    ids::NodeId,
    ingress::{PROXY, is_proxy, routes},
    machine::state::State,
    processes::{compose::service_of, lrp::desired::DesiredRecord, volumes},
    requests::triggers::occasions,
    time::Timestamp,
};
use capstan_types::cluster::{MachineState, Outage};

use super::{ingress, lrps::summary, machines};
use crate::context::Context;

/// The most outages that a status lists. Each becomes a finding of the doctor.
const SITES_NAMED: usize = 20;
/// The most host names of one outage.
const HOSTS_MAX: usize = 1_000;
/// The most LRPs whose blocking nodes a status names.
const BLOCKED_MAX: usize = 200;

/// How far log time is ahead of this node's clock; `None` if that is less than a minute.
pub(crate) fn log_time_ahead(api: &Context) -> Option<Duration> {
    let view = api.parts.cluster.view();
    // Estimate the present log time: without new entries, it advances at 98% of the real speed.
    let now = view.state().log_time().after(view.age() / 100 * 98);
    let ahead = now.since(api.parts.clock.wall());
    if ahead.as_secs() >= 60 { Some(ahead) } else { None }
}

/// Returns up to [`SITES_NAMED`] outages that visitors notice: those of LRPs with a host name or a fixed port, and that
/// of the ingress itself.
pub(crate) fn sites_down(state: &State, is_visible: impl Fn(&str) -> bool, wall: Timestamp) -> Vec<Outage> {
    // A restored cluster runs nothing on purpose until it is released.
    if state.is_held() {
        return Vec::new();
    }
    let down = possibly_down(state).filter(|lrp| is_visible(lrp.guid.as_str()) || is_proxy(state, &lrp.guid));
    let sites = down.filter_map(|lrp| {
        let outage = outage(state, lrp, &is_visible, wall)?;
        let has_port = !lrp.definition.publish.is_empty() && !is_proxy(state, &lrp.guid);
        (has_port || !outage.sites.is_empty()).then_some(outage)
    });
    sites.take(SITES_NAMED).collect()
}

/// Lists the LRPs that may be down: those with an instance that does not run, and idle sites. The proxy is always
/// listed, because once all its machines are gone, it has no instance that could count as down.
pub(super) fn possibly_down(state: &State) -> impl Iterator<Item = &Arc<DesiredRecord>> {
    let proxy = state.lrps.desired(PROXY).filter(|lrp| is_proxy(state, &lrp.guid));
    let others = state.lrps.down_after(None).chain(state.lrps.idle_sites());
    proxy.into_iter().chain(others.filter(|lrp| !is_proxy(state, &lrp.guid)))
}

/// Returns the sites that depend on an LRP: its own, or all visible sites if it is the ingress proxy. There are none
/// while the ingress is disabled.
fn hosts(state: &State, desired: &DesiredRecord, is_visible: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let sites_of = |desired| routes::of(&state.lrps, desired).flatten().map(|route| route.site.to_string());
    if state.certificates.config().is_none() {
        BTreeSet::new()
    } else if is_proxy(state, &desired.guid) {
        let visible = state.lrps.desired_after(None).filter(|lrp| is_visible(lrp.guid.as_str()));
        visible.flat_map(|lrp| sites_of(lrp)).collect()
    } else {
        sites_of(desired).collect()
    }
}

/// Describes the outage of an LRP; `None` if it runs, or is scaled to zero. An LRP that has never been
/// healthy and only starts is not down either, unless its incident is already open.
pub(crate) fn outage(
    state: &State,
    desired: &DesiredRecord,
    is_visible: impl Fn(&str) -> bool,
    wall: Timestamp,
) -> Option<Outage> {
    let lrp_summary =
        summary::to_wire(state, desired, &state.lrps.summary(desired, state.log_time().max(wall)));
    let exited_count = state.lrps.exited_of_site(desired);
    let is_scaled_to_zero = lrp_summary.wanted == 0 && !is_proxy(state, &desired.guid);
    // Instances of a site that have exited with 0 count as running, but serve nothing.
    if lrp_summary.running > exited_count || is_scaled_to_zero {
        return None;
    }
    let rollout = state.lrps.rollout(desired.guid.as_str());
    let incident = incident_name(desired);
    let is_starting = lrp_summary.problem.is_empty()
        && exited_count == 0
        && rollout.is_none_or(|rollout| rollout.good.is_none());
    let has_open_incident = || state.triggers.incidents().any(|(open, _)| **open == *incident);
    if is_starting && !has_open_incident() {
        return None;
    }

    let mut outage = Outage::default();
    outage.process_guid = lrp_summary.process_guid;
    outage.reason = lrp_summary.problem;
    if lrp_summary.wanted == 0 {
        // Only the proxy gets here without wanted instances.
        outage.reason = why_no_proxy(state);
    } else if exited_count == lrp_summary.wanted {
        outage.reason = "its program has exited with status 0, and is not restarted after that".to_owned();
        outage.has_exited = true;
    }
    if let Some(service) = service_of(desired) {
        outage.stack = lrp_summary.domain;
        outage.service = service;
    }
    outage.sites = hosts(state, desired, is_visible).into_iter().take(HOSTS_MAX).collect();
    outage.is_updating = rollout.is_some_and(|rollout| {
        rollout.is_active() && rollout.good.is_some_and(|good| good != rollout.wanted)
    });
    outage.during = occasions::of_lrp(state, desired, blocking_node(state, desired));
    Some(outage)
}

/// Returns a node that takes no work and so keeps an instance of the LRP from running. That is the node with the
/// instance's volumes, or else the first node that matches the selector, if none of those takes work.
pub(crate) fn blocking_node(state: &State, desired: &DesiredRecord) -> Option<NodeId> {
    let takes_no_work = |node: &NodeId| machines::machine_state(state, *node) != MachineState::Up;
    let groups = state.lrps.desired_groups(desired);
    let instances = groups.filter_map(|(_, group)| group.instance.as_deref());
    let pinned = instances.filter(|actual| !actual.is_running()).find_map(|actual| {
        // An instance that crashes on a drained node has a problem of its own.
        let has_no_cell = actual.placement_error().is_some()
            || actual.instance().is_some_and(|instance| is_away(state, instance.cell.node));
        if !has_no_cell {
            return None;
        }
        let pinned = volumes::pin(&state.volumes, actual.bindings.as_deref()?).ok()?;
        pinned.filter(takes_no_work)
    });
    if pinned.is_some() {
        return pinned;
    }

    let matching = || state.matching(desired.definition.selector());
    let none_takes_work = matching().all(|node| takes_no_work(&node));
    if none_takes_work { matching().next() } else { None }
}

pub(crate) fn is_away(state: &State, node: NodeId) -> bool {
    matches!(machines::machine_state(state, node), MachineState::Unreachable | MachineState::Lost)
}

/// Maps each `lrp/GUID` and `backup/SUBJECT` that cannot run to the name of the node that it waits for.
pub(crate) fn blocked(state: &State) -> BTreeMap<String, String> {
    let mut blocked = BTreeMap::new();
    for desired in possibly_down(state).take(BLOCKED_MAX) {
        if let Some(node) = blocking_node(state, desired) {
            blocked.insert(
                incident_name(desired),
                state.names().shown(node).unwrap_or_else(|| state.name(node).to_string()),
            );
        }
    }

    let has_away_node = || state.records().any(|record| is_away(state, record.incarnation.node));
    if state.backups.enabled().is_some() && has_away_node() {
        for (subject, volume_names) in subjects::all(state) {
            let mut nodes = volume_names
                .iter()
                .filter_map(|name| state.volumes.get(name.as_str()))
                .map(|volume| volume.node);
            if let Some(node) = nodes.find(|node| is_away(state, *node)) {
                blocked.insert(format!("backup/{subject}"), state.name(node).to_string());
            }
        }
    }
    blocked
}

fn why_no_proxy(state: &State) -> String {
    match ingress::dead_proxies(state).keys().next() {
        Some(machine) => format!("its machine {machine} is down or unreachable"),
        None => "no machine that takes work has its labels".to_owned(),
    }
}

pub(super) fn incident_name(desired: &DesiredRecord) -> String {
    format!("lrp/{}", desired.guid)
}
