//! Cells: nodes as hosts of instances and tasks.

use std::sync::Arc;

use capstan_types::IMAGE_SCHEME;
use serde::{Deserialize, Serialize};

use super::{Lrps, actual::ResourceNeeds, event::LrpEvent, isolation::Isolation};
use crate::{
    cluster::nodes::NodeRecord,
    ids::{Incarnation, NodeId},
    machine::{encoding::added, rejection::Rejection, state::State},
};

/// The announcement of a cell, and whether it takes work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    /// Instances of an earlier incarnation are lost.
    pub incarnation: Incarnation,
    /// The instances of an LRP are spread over zones.
    pub zone: Arc<str>,
    pub capacity: Capacity,
    pub rootfs: RootfsProviders,
    pub isolation: Isolation,
    /// The leader receives no heartbeats from the cell. Its instances are placed elsewhere, and nothing is
    /// placed on it.
    pub silent: bool,
    /// The node is drained or leaving. Nothing is placed on the cell, and each of its instances runs until
    /// another one does.
    pub evacuating: bool,
    /// `None` if its binary or the cluster is older than version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub network: Option<Arc<CellNetwork>>,
}

/// What the [policy](super::network_policy) needs to know of a cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellNetwork {
    /// The IPv4 addresses of its machine.
    pub addresses: Vec<u32>,
    /// The ends of `cell.ports`.
    pub ports: (u16, u16),
    /// Its new containers then have no filter.
    pub uses_slirp: bool,
    /// Whether tasks or steps of an older binary may still run there, which call other containers without TLS.
    pub has_plain_guests: bool,
}

/// All resources of a cell, in use or not.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub memory_mb: u32,
    pub disk_mb: u32,
    /// The most instances and tasks at a time.
    pub containers: u32,
}

/// The resources that instances and tasks take of a cell.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UsedResources {
    pub memory_mb: u64,
    pub disk_mb: u64,
    pub containers: u64,
}

/// The root file systems that a cell offers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootfsProviders {
    /// Names of the scheme `preloaded`.
    pub preloaded: Vec<Arc<str>>,
    /// Other schemes. The cell takes every URL with one of them.
    pub schemes: Vec<Arc<str>>,
}

/// The properties that a cell announces to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    pub incarnation: Incarnation,
    pub zone: Arc<str>,
    pub capacity: Capacity,
    pub rootfs: RootfsProviders,
    pub isolation: Isolation,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub network: Option<Arc<CellNetwork>>,
}

impl std::ops::Add for UsedResources {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self {
            memory_mb: self.memory_mb + more.memory_mb,
            disk_mb: self.disk_mb + more.disk_mb,
            containers: self.containers + more.containers,
        }
    }
}

impl UsedResources {
    /// Whether any resource is used less than before.
    pub fn uses_less_of_any_than(self, before: Self) -> bool {
        self.memory_mb < before.memory_mb
            || self.disk_mb < before.disk_mb
            || self.containers < before.containers
    }

    /// Adds one instance or task.
    pub fn take(&mut self, needs: ResourceNeeds) {
        self.memory_mb += u64::from(needs.memory_mb);
        self.disk_mb += u64::from(needs.disk_mb);
        self.containers += 1;
    }

    pub(crate) fn give_back(&mut self, needs: ResourceNeeds) {
        self.memory_mb -= u64::from(needs.memory_mb);
        self.disk_mb -= u64::from(needs.disk_mb);
        self.containers -= 1;
    }

    pub fn is_within(&self, capacity: Capacity) -> bool {
        self.memory_mb <= u64::from(capacity.memory_mb)
            && self.disk_mb <= u64::from(capacity.disk_mb)
            && self.containers <= u64::from(capacity.containers)
    }
}

impl Cell {
    /// Whether its tasks, steps or new instances may call other containers without TLS.
    pub fn may_call_without_tls(&self) -> bool {
        let has_plain_guests = self.network.as_ref().is_none_or(|network| network.has_plain_guests);
        self.rootfs.runs_images() && has_plain_guests
    }

    /// Whether instances and tasks may be placed on the cell.
    pub fn is_available(&self) -> bool {
        !self.silent && !self.evacuating
    }
}

impl RootfsProviders {
    /// Whether the cell runs images. It announces that with their scheme, `docker`.
    pub fn runs_images(&self) -> bool {
        self.schemes.iter().any(|scheme| **scheme == *IMAGE_SCHEME)
    }

    /// Whether a cell can run this rootfs: by name for `preloaded:NAME`, and by its scheme otherwise.
    pub fn provide(&self, rootfs: &str) -> bool {
        match rootfs.split_once(':') {
            Some(("preloaded", name)) => self.preloaded.iter().any(|known| **known == *name),
            Some((scheme, _)) => self.schemes.iter().any(|known| **known == *scheme),
            None => false,
        }
    }
}

/// The name of a node's cell, such as `cell-2`.
pub fn cell_id(node: NodeId) -> String {
    format!("cell-{node}")
}

/// The reverse of [`cell_id`].
pub fn parse_cell_id(text: &str) -> Option<NodeId> {
    let node = NodeId(text.strip_prefix("cell-")?.parse().ok()?);
    (cell_id(node) == text).then_some(node)
}

/// The node that a user means by `2`, `cell-2` or a name, which `named` looks up. A node with that id may not
/// exist. An id wins over a name of the same form.
pub fn resolve(text: &str, named: impl FnOnce(&str) -> Option<NodeId>) -> Option<NodeId> {
    text.parse().ok().map(NodeId).or_else(|| parse_cell_id(text)).or_else(|| named(text))
}

/// Replaces a non-empty machine name with a placeholder cell id. This lets a client validate a manifest offline,
/// although only the cluster knows the names of its machines.
pub fn assume_known(cell: &mut String) {
    if !cell.is_empty() {
        *cell = cell_id(NodeId(1));
    }
}

/// Adds a cell. Only the newest incarnation of a node that is not lost may announce one. A repeat changes nothing, even
/// if the node has announced its restart since.
pub(super) fn announce(state: &State, announced: &Announcement) -> Result<Vec<LrpEvent>, Rejection> {
    let incarnation = announced.incarnation;
    let node = current_node(state, incarnation)?;
    if state.lrps.host_of(incarnation).is_some() {
        return Ok(vec![]);
    }
    sometimes!("a cell announces itself while its node is drained", node.draining);
    let cell = Cell {
        incarnation,
        zone: announced.zone.clone(),
        capacity: announced.capacity,
        rootfs: announced.rootfs.clone(),
        isolation: announced.isolation.clone(),
        silent: false,
        evacuating: node.draining || node.leaving,
        network: announced.network.clone(),
    };
    Ok(vec![LrpEvent::CellChanged(Arc::new(cell))])
}

/// Marks a cell as unreachable. Refuses the report of a leader of another term, as for the loss of a node. An older
/// incarnation changes nothing.
pub(super) fn silent(state: &State, incarnation: Incarnation, term: u64) -> Result<Vec<LrpEvent>, Rejection> {
    if term != state.term() {
        return Err(Rejection::OtherTerm { given: term, now: state.term() });
    }
    Ok(events_if_changed(&state.lrps, incarnation, |cell| cell.silent = true))
}

/// Marks a cell as reachable again. An older incarnation changes nothing.
pub(super) fn heard(state: &State, incarnation: Incarnation) -> Vec<LrpEvent> {
    let is_silent = state.lrps.cell_of(incarnation).is_some_and(|cell| cell.silent);
    let has_instances = state.lrps.on_cell(incarnation).next().is_some();
    sometimes!("a silent cell reports before its instances are replaced", is_silent && has_instances);
    sometimes!("a silent cell reports after its instances were replaced", is_silent && !has_instances);
    if mutant!("reporting-cell-stays-silent") {
        return events_if_changed(&state.lrps, incarnation, |cell| cell.silent = true);
    }
    events_if_changed(&state.lrps, incarnation, |cell| cell.silent = false)
}

/// Replaces what the network policy knows of a cell. An older incarnation changes nothing.
pub(super) fn set_network(
    lrps: &Lrps,
    incarnation: Incarnation,
    network: &Arc<CellNetwork>,
) -> Vec<LrpEvent> {
    events_if_changed(lrps, incarnation, |cell| cell.network = Some(Arc::clone(network)))
}

/// Follows the end of an incarnation whose instances are lost.
pub(super) fn ended(lrps: &Lrps, node: NodeId) -> Vec<LrpEvent> {
    let Some(cell) = lrps.cells.get(&node) else { return vec![] };
    vec![LrpEvent::CellEnded { incarnation: cell.incarnation }]
}

/// Updates the cell of a node after the node has changed. The cell evacuates while the node is drained or leaving.
pub(super) fn follow_node(lrps: &Lrps, node: &NodeRecord) -> Vec<LrpEvent> {
    if mutant!("drained-cell-takes-more") {
        return events_if_changed(lrps, node.incarnation, |cell| cell.evacuating = false);
    }
    events_if_changed(lrps, node.incarnation, |cell| cell.evacuating = node.draining || node.leaving)
}

/// Applies `change` to a copy of the cell, and returns the event for it unless nothing differs or the cell is gone.
fn events_if_changed(lrps: &Lrps, incarnation: Incarnation, change: impl FnOnce(&mut Cell)) -> Vec<LrpEvent> {
    let Some(before) = lrps.cell_of(incarnation) else { return vec![] };
    let mut after = before.clone();
    change(&mut after);
    if after == *before { vec![] } else { vec![LrpEvent::CellChanged(Arc::new(after))] }
}

fn current_node(state: &State, incarnation: Incarnation) -> Result<&NodeRecord, Rejection> {
    let known = state.record(incarnation.node).ok_or(Rejection::NoSuchNode { node: incarnation.node })?;
    let is_current = known.incarnation == incarnation && !known.lost;
    if is_current { Ok(known) } else { Err(Rejection::OldIncarnation { incarnation }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rootfs_is_provided_by_its_name_or_by_its_scheme() {
        let cell = RootfsProviders {
            preloaded: ["host", "cflinuxfs2"].map(Arc::from).to_vec(),
            schemes: vec!["docker".into()],
        };
        let cases = [
            ("preloaded:host", true),
            ("preloaded:cflinuxfs2", true),
            ("preloaded:fruitfs", false),
            ("preloaded:", false),
            ("docker:///busybox#latest", true),
            ("docker://registry:5000/busybox", true),
            ("oci:///busybox", false),
            ("docker", false),
        ];
        for (rootfs, provided) in cases {
            assert_eq!(cell.provide(rootfs), provided, "{rootfs}");
        }
    }
}
