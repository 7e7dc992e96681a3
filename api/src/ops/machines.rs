//! Servers and workers with their names and labels, from the state alone.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    cluster::labels::Selector,
    ids::{Incarnation, NodeId},
    machine::{
        state::State,
        versions::{self, V4},
    },
    requests::request::LiveRequest,
};
use capstan_types::cluster::{Machine, MachineKind, MachineList, MachineState};

use crate::{
    context::Context,
    http::{error::InputError, query, times::utc},
    ops::{
        nodes::{in_query, servers},
        waits,
    },
};

/// The most machines or cells in a page, and the default.
pub(crate) const PAGE_MAX: usize = 1_000;
/// The most machines that one HTTP request calls. It is above the limit of servers.
pub(crate) const CALLED_MAX: usize = 100;

/// Selects machines. The default selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MachineFilter {
    selector: Selector,
    /// Empty for all states.
    states: BTreeSet<String>,
    /// Empty for all nodes.
    nodes: BTreeSet<NodeId>,
    after: Option<NodeId>,
}

impl MachineFilter {
    /// Reads the parameters `where`, `state`, `node` and `after`.
    pub(crate) fn of(state: &State, query: &str) -> Result<Self, InputError> {
        let mut filter = Self::default();
        for (name, value) in query::parameters(query) {
            let refused = |fault: &str| query::refused(&name, &value, fault);
            let id = |text: &str| text.parse().map(NodeId).map_err(|_| refused("is not the id of a node"));
            match &*name {
                "where" if !filter.selector.is_empty() => {
                    return Err(refused("is a second selector: separate the labels of one with commas"));
                }
                "where" => {
                    let selector = value.parse::<Selector>();
                    filter.selector = selector.map_err(|reason| refused(&format!("is invalid: {reason}")))?;
                }
                "state" if MachineState::NAMES.contains(&&*value) => {
                    filter.states.insert(value.to_string());
                }
                "state" => return Err(refused(&format!("is none of {}", MachineState::NAMES.join(", ")))),
                "node" => {
                    filter.nodes.insert(in_query(state, &value)?);
                }
                "after" => filter.after = Some(id(&value)?),
                _ => {}
            }
        }
        Ok(filter)
    }

    /// Returns the first `limit` nodes, by id, that this filter and `is_wanted` select. Also returns the value of
    /// `after` for the next page, if there is one.
    pub(crate) fn page(
        &self,
        state: &State,
        limit: usize,
        is_wanted: impl Fn(NodeId) -> bool,
    ) -> (Vec<NodeId>, Option<u64>) {
        let has_selected_state =
            |node: NodeId| self.states.is_empty() || self.states.contains(machine_state(state, node).name());
        let is_listed = |node: &NodeId| {
            self.after.is_none_or(|after| *node > after)
                && state.has_labels(*node, &self.selector)
                && has_selected_state(*node)
                && is_wanted(*node)
        };
        let mut nodes: Vec<NodeId> = if self.nodes.is_empty() {
            let workers = state.workers.iter_from(self.after.unwrap_or(NodeId(0))).map(|(node, _)| node);
            // One more than the limit shows whether another page follows.
            let workers = workers.filter(&is_listed).take(limit.saturating_add(1));
            servers(state).into_iter().filter(&is_listed).chain(workers).collect()
        } else {
            self.nodes.iter().copied().filter(|node| state.is_known(*node)).filter(&is_listed).collect()
        };
        nodes.sort_unstable();
        let has_more = nodes.len() > limit;
        nodes.truncate(limit);
        let next = if has_more { nodes.last().map(|node| node.0) } else { None };
        (nodes, next)
    }

    /// Why the selector matches no machine at all; `None` if it matches one.
    fn unmatched(&self, state: &State) -> Option<String> {
        if self.selector.is_empty() {
            return None;
        }
        let by_labels = Self { selector: self.selector.clone(), ..Self::default() };
        let (matching, _) = by_labels.page(state, 1, |_| true);
        if matching.is_empty() { Some(state.why_unmatched(&self.selector)) } else { None }
    }
}

pub(crate) fn list(state: &State, filter: &MachineFilter, limit: usize) -> MachineList {
    let (nodes, next) = filter.page(state, limit, |_| true);
    MachineList {
        unmatched: if nodes.is_empty() { filter.unmatched(state) } else { None },
        machines: nodes.into_iter().filter_map(|node| to_wire(state, node)).collect(),
        next,
    }
}

/// Describes a machine and counts its work. `None` unless the node belongs to the cluster.
pub(crate) fn to_wire(state: &State, node: NodeId) -> Option<Machine> {
    let incarnation = state.record(node).map(|record| record.incarnation);
    let cell = state.lrps.cell_on(node).map(|cell| cell.incarnation);
    let tasks = cell.map_or(0, |cell| state.tasks.count_on(cell).into());
    let worker_version = state.workers.get(node).map(|worker| worker.newest);
    let outdated_worker_version = worker_version.filter(|version| *version < versions::NEWEST);
    state.is_known(node).then(|| Machine {
        known_version: outdated_worker_version,
        id: node.0,
        name: state.name(node).to_string(),
        kind: kind(state, node),
        state: machine_state(state, node),
        reserved: is_reserved(state, node),
        labels: labels(state, node),
        requests: incarnation.map_or(0, |owner| state.requests.owned_count(owner).into()),
        jobs: incarnation.map_or(0, |host| jobs(state, host)),
        // The containers of a cell include its tasks.
        instances: cell.map_or(0, |cell| state.used(cell).containers - tasks),
        tasks,
        wait: waits::of_node(state, node),
        alerts_held_until: state.triggers.alerts_held_until(node, state.log_time()).map(utc),
    })
}

/// Counts the jobs on a host. A workspace between two of its steps counts as a job, so that nobody takes the
/// machine for idle.
pub(crate) fn jobs(state: &State, host: Incarnation) -> u64 {
    state.placed_under(host).count().max(state.workspaces_of(host).count()) as u64
}

pub(super) fn machine_state(state: &State, node: NodeId) -> MachineState {
    let cell = state.lrps.cell_on(node);
    match state.record(node) {
        _ if state.is_leaving(node) => MachineState::Leaving,
        _ if cell.is_some_and(|cell| state.lrps.is_away(cell.incarnation)) => MachineState::Restarting,
        None => MachineState::Joining,
        Some(record) if record.lost => MachineState::Lost,
        Some(_) if cell.is_some_and(|cell| cell.silent) => MachineState::Unreachable,
        Some(record) if !record.is_available() => MachineState::Draining,
        Some(_) => MachineState::Up,
    }
}

/// Returns the reason why this node cannot ask `node` for its host name or usage history, or `None` if it can.
pub(crate) fn why_not_called(api: &Context, state: &State, node: NodeId) -> Option<String> {
    match machine_state(state, node) {
        _ if node == api.parts.cluster.node_id() => None,
        down @ (MachineState::Joining
        | MachineState::Restarting
        | MachineState::Unreachable
        | MachineState::Lost) => Some(format!("node {} is {}", state.names().node(node), down.name())),
        _ if !state.allows(V4) => Some(format!(
            "until the upgrade to cluster version {V4} is final, only node {node} itself can show it"
        )),
        _ => None,
    }
}

/// `None` before the node has a name.
pub(crate) fn name(state: &State, node: NodeId) -> Option<String> {
    state.names().shown(node)
}

pub(crate) fn kind(state: &State, node: NodeId) -> MachineKind {
    if state.is_worker(node) { MachineKind::Worker } else { MachineKind::Server }
}

pub(crate) fn is_reserved(state: &State, node: NodeId) -> bool {
    state.labels.get(node).is_some_and(|row| row.is_reserved)
}

pub(crate) fn labels(state: &State, node: NodeId) -> BTreeMap<String, String> {
    let values = state.labels.get(node).into_iter().flat_map(|row| &row.values);
    values.map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

/// The nodes to ask for the live status of the jobs of these requests: their owners, then their hosts.
pub(crate) fn nodes_to_query_for(requests: &[&LiveRequest]) -> Vec<NodeId> {
    let owners = requests.iter().filter_map(|live| Some(live.progress.owner?.node));
    called(owners.chain(requests.iter().flat_map(|live| live.runners()))).into_iter().collect()
}

/// Picks the nodes that one HTTP request may call: the first [`CALLED_MAX`] distinct ones.
pub(crate) fn called(nodes: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeId> {
    let mut called = BTreeSet::new();
    for node in nodes {
        called.insert(node);
        if called.len() == CALLED_MAX {
            break;
        }
    }
    called
}
