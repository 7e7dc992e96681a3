//! The part of State that the launchers of containers follow (ADR 78): rules of projects, closed ports, and whether
//! tunnels must have TLS.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

pub use capstan_base::network_policy::*;
use capstan_types::Image;

use super::{
    actual::{ActualRecord, InstancePhase},
    cell::Cell,
    desired::DesiredRecord,
    egress::EgressRule,
    guid::Guid,
    sandbox::Sandbox,
};
use crate::{
    auth::projects::ObjectKind,
    cluster::settings::DiegoFields,
    ids::NodeId,
    ingress::plain_ports,
    machine::{maps::diff, state::State, versions},
    placement::assignment::Assignment,
};

/// Returns the network policy for the work of a node, or `None` before version 7. It has a scope for each project with
/// work on the node.
pub fn of(state: &State, node: NodeId, assignment: &Assignment) -> Option<NetworkPolicy> {
    if !state.allows_on(node, versions::V7) {
        return None;
    }
    let of_instances = assignment.instances.values().map(|instance| instance.key.guid.as_str());
    let guids = BTreeSet::from_iter(of_instances.chain(assignment.tasks.keys().map(Guid::as_str)));
    let units: BTreeMap<_, _> =
        guids.into_iter().map(|guid| (guid.into(), unit_policy(state, guid))).collect();

    let mut projects = BTreeSet::from([NO_PROJECT]);
    projects.extend(units.values().map(|unit| &*unit.project));
    projects.extend(assignment.tries.values().filter_map(|assigned| assigned.job.project.as_deref()));
    // A server also runs steps of the requests that it owns. Its assignment does not list those, so it gets all scopes.
    if !state.is_worker(node) {
        projects.extend(state.auth.policy().projects.iter().map(|(name, _)| &**name));
    }
    let with_endpoints = |project: &str| (project.into(), scope_with_endpoints(state, project));
    let scopes: BTreeMap<_, _> = projects.into_iter().map(with_endpoints).collect();
    let needs_ports = scopes.values().any(|scope| scope.mapped_ports != MappedPorts::Open);
    let cell_ports = if needs_ports { cell_ports(state) } else { Vec::new() };
    Some(NetworkPolicy { refuses_plain_tunnels: refuses_plain_tunnels(state), cell_ports, scopes, units })
}

/// The project of an LRP or a task, or [`NO_PROJECT`].
pub fn project_of<'a>(state: &'a State, guid: &str) -> &'a str {
    state.auth.policy().projects.owner(&ObjectKind::Lrp.named(guid)).unwrap_or(NO_PROJECT)
}

/// Returns the network policy of a project. Where the cluster has a setting too, the stricter one applies.
/// `own_endpoints` is left empty.
pub fn scope(state: &State, project: &str) -> ScopePolicy {
    let project = state.auth.policy().projects.get(project);
    let mapped_ports = project.map(|project| project.mapped_ports).unwrap_or_default();
    ScopePolicy {
        ceiling: project.and_then(|project| project.egress.clone()),
        enforces_diego_fields: state.settings.diego_fields() == DiegoFields::Enforce
            || project.is_some_and(|project| project.enforces_diego_fields),
        mapped_ports: state.settings.mapped_ports().max(mapped_ports),
        own_endpoints: BTreeSet::new(),
    }
}

/// Whether work is a container with a network of its own, which alone can have a filter.
pub fn has_own_network(rootfs: &str, sandbox: &Sandbox) -> bool {
    Image::from_rootfs(rootfs).is_some() && sandbox.extras.as_ref().is_none_or(|it| it.sockets.is_empty())
}

/// Whether an LRP or a task in this scope may run only where its launcher has a filter.
pub fn needs_filter(scope: &ScopePolicy, rootfs: &str, sandbox: &Sandbox, rules: &[EgressRule]) -> bool {
    let has_own_rules = sandbox.extras.as_ref().is_some_and(|extras| extras.egress.is_some());
    (has_own_rules || scope.restricts(!rules.is_empty())) && has_own_network(rootfs, sandbox)
}

/// Whether the new containers of a node have a filter. One without a cell has not told the cluster about slirp4netns, and
/// its launchers then refuse rules themselves.
pub fn can_filter(state: &State, node: NodeId) -> bool {
    let network = state.lrps.cell_on(node).and_then(|cell| cell.network.as_ref());
    state.allows_on(node, versions::V7) && network.is_none_or(|network| !network.uses_slirp)
}

/// Whether tunnel ports may refuse connections without TLS. That is safe from cluster version 7 on, once no instance
/// or node is left that makes such connections.
pub fn refuses_plain_tunnels(state: &State) -> bool {
    mutant!("plain-tunnels-refused-early", return state.allows(versions::V7));
    // The assignment of each worker has this result, so it must not scan the cells or the instances.
    let indexes = &state.lrps.indexes;
    state.allows(versions::V7) && indexes.plain_tunnels == 0 && indexes.plain_nodes.is_empty()
}

/// The nodes whose tasks, steps or new instances may call without TLS.
pub fn plain_nodes(state: &State) -> impl Iterator<Item = NodeId> {
    state.lrps.indexes.plain_nodes.iter().copied()
}

/// Whether the policies of all nodes may differ between two states.
pub(crate) fn may_differ_on_all_nodes(before: &State, after: &State) -> bool {
    let projects = &after.auth.policy().projects;
    let closes_plain_ports =
        |state: &State| state.certificates.config().is_some_and(|config| config.closes_plain_ports);
    let have_rules_changed = before.settings != after.settings
        || before.auth.policy().projects != *projects
        || closes_plain_ports(before) != closes_plain_ports(after);
    if have_rules_changed {
        return true;
    }

    // A change of LRPs matters only if a policy lists their endpoints, or if it decides whether tunnels need TLS.
    if after.lrps.is_unchanged(&before.lrps) {
        return false;
    }
    let lists_endpoints = after.settings.mapped_ports() != MappedPorts::Open
        || projects.iter().any(|(_, project)| project.mapped_ports != MappedPorts::Open);
    lists_endpoints || refuses_plain_tunnels(before) != refuses_plain_tunnels(after)
}

/// The nodes with instances whose closed ports may differ between two states.
pub(crate) fn rerouted_nodes<'a>(before: &'a State, after: &'a State) -> impl Iterator<Item = NodeId> {
    let closed = |desired: Option<&Arc<DesiredRecord>>| desired.map(|lrp| plain_ports::closed(after, lrp));
    let changes = diff(&before.lrps.desired, &after.lrps.desired);
    let guids = changes.filter(move |(_, old, new)| closed(*old) != closed(*new)).map(|(guid, ..)| guid);
    let records = guids.flat_map(|guid| {
        let current =
            after.lrps.groups_of(guid).flat_map(|(_, group)| group.records()).map(|(_, actual)| &**actual);
        current.chain(after.lrps.stranded_of(guid).map(|(_, actual)| &**actual))
    });
    records.filter_map(|actual| Some(actual.instance()?.cell.node))
}

fn unit_policy(state: &State, guid: &str) -> UnitPolicy {
    let closed_ports = state.lrps.desired(guid).map(|desired| plain_ports::closed(state, desired));
    UnitPolicy { project: project_of(state, guid).into(), closed_ports: closed_ports.unwrap_or_default() }
}

/// The scope of a project. Unless its mapped ports are open to all, it lists the endpoints of its own instances.
fn scope_with_endpoints(state: &State, project: &str) -> ScopePolicy {
    let mut scope = scope(state, project);
    if scope.mapped_ports == MappedPorts::Open {
        return scope;
    }
    // The guids of a project begin with its name.
    let from = state.lrps.desired(project).into_iter().chain(state.lrps.desired_after(Some(project)));
    let candidates = from.take_while(|desired| desired.guid.as_str().starts_with(project));
    for desired in candidates.filter(|desired| project_of(state, desired.guid.as_str()) == project) {
        let records = state.lrps.groups_of(&desired.guid).flat_map(|(_, group)| group.records());
        scope.own_endpoints.extend(records.flat_map(|(_, actual)| endpoints(actual)));
    }
    scope
}

/// The mapped ports of a healthy instance, each as the bits of an IPv4 address and a host port.
fn endpoints(actual: &ActualRecord) -> Vec<(u32, u16)> {
    let InstancePhase::Running { net, .. } = &actual.phase else { return Vec::new() };
    let Ok(address) = net.address.parse::<Ipv4Addr>() else { return Vec::new() };
    net.ports.iter().map(|port| (address.to_bits(), port.host_port)).collect()
}

/// All cells, including those whose nodes are restarting.
fn cells(state: &State) -> impl Iterator<Item = &Cell> {
    let away = state.lrps.indexes.awaited.keys().filter_map(|node| state.lrps.cell_on(*node));
    state.lrps.cells().map(|(_, cell)| cell).chain(away)
}

/// Lists the addresses and the range of mapped ports of each cell, with the fixed ports in that range.
fn cell_ports(state: &State) -> Vec<CellPorts> {
    let mut all = Vec::new();
    for cell in cells(state) {
        let fixed = Vec::from_iter(state.lrps.fixed_ports(cell.incarnation.node).map(|port| port.host_port));
        let mut add = |addresses: Vec<u32>, (first, last)| {
            let fixed = fixed.iter().copied().filter(|port| (first..=last).contains(port)).collect();
            all.push(CellPorts { addresses, first, last, fixed });
        };
        if let Some(network) = &cell.network {
            add(network.addresses.clone(), network.ports);
            continue;
        }
        // An older binary announces no range, so each port in use becomes a range of its own.
        for (address, port) in
            state.lrps.on_cell(cell.incarnation).flat_map(|record| endpoints(record.actual))
        {
            add(vec![address], (port, port));
        }
    }
    all
}
