//! Lookups over the records of LRPs, for auctions and cells.
//!
//! They follow from the records and are not stored.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::{
    actual::{ActualKey, ActualRecord, InstancePhase, Presence},
    cell::{Cell, UsedResources},
    counts::Counts,
    crash,
    desired::DesiredRecord,
    guid::{Guid, ProcessGuid},
    restart::Restart,
    rollout::RolloutCounts,
};
use crate::{
    ids::{Incarnation, NodeId},
    ingress::routes::HostClaims,
    processes::volumes::VolumeName,
    time::Timestamp,
};

/// The secondary indexes over LRPs and their instances.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Indexes {
    pub(super) by_cell: OrdSet<(Incarnation, ActualKey, Presence)>,
    /// The resources that the records of a cell take; absent without records.
    pub(super) used: OrdMap<Incarnation, UsedResources>,
    /// Indices that were in no auction yet, oldest first.
    pub(super) waiting: OrdSet<(Timestamp, ActualKey)>,
    /// Indices that found no cell, oldest first.
    pub(super) unplaced: OrdSet<(Timestamp, ActualKey)>,
    /// Crashed indices, by the time of their restart.
    pub(super) restarts: OrdSet<(Timestamp, ActualKey)>,
    /// The number of ordinary records that do not run, by LRP; absent if there are none.
    pub(super) down: OrdMap<ProcessGuid, u32>,
    /// The ordinary instances that have exited with 0, and stay so.
    pub(super) idle: OrdSet<ActualKey>,
    /// The indexes of each LRP that is being updated.
    pub(super) updates: OrdMap<ProcessGuid, RolloutCounts>,
    pub(super) counts: Counts,
    /// The records on a cell that have bindings.
    pub(super) bound: OrdSet<(NodeId, ActualKey, Presence)>,
    /// Desired LRPs by the names of their networks.
    pub(super) networks: OrdSet<(Arc<str>, ProcessGuid)>,
    /// The addresses of instances. Within a command, both records of an index may have the same.
    pub(super) addresses: OrdSet<(u32, Presence)>,
    /// The number of records, stranded ones included, for which [`ActualRecord::has_plain_tunnel`] holds.
    pub(super) plain_tunnels: usize,
    /// The nodes for whose cells [`Cell::may_call_without_tls`] holds, including nodes that restart.
    pub(super) plain_nodes: OrdSet<NodeId>,
    /// Desired LRPs by their volumes.
    pub(super) mounts: OrdSet<(VolumeName, ProcessGuid)>,
    pub(super) hosts: HostClaims,
    /// The desired system LRPs.
    pub(super) system: OrdSet<ProcessGuid>,
    /// The incarnations with records that take no work: drained, unreachable, restarting or ended ones.
    pub(super) closed: OrdSet<Incarnation>,
    /// The nodes whose cells are unreachable or drained.
    pub(super) unavailable: OrdSet<NodeId>,
    /// The nodes that restart, and the ends of the waits for them.
    pub(super) awaited: OrdMap<NodeId, Timestamp>,
    pub(super) stranded: OrdSet<(NodeId, ActualKey)>,
}

impl Indexes {
    pub(super) fn add_desired(&mut self, desired: &DesiredRecord) {
        let DesiredRecord { guid, definition, .. } = desired;
        self.counts.desired_instances += u64::from(desired.instances());
        self.hosts.add(desired);
        if desired.is_system() {
            self.system.insert(guid.clone());
        }
        for (network, _) in definition.sandbox.networks() {
            self.networks.insert((network.into(), guid.clone()));
        }
        self.mounts.extend(definition.sandbox.volume_names().map(|name| (name.clone(), guid.clone())));
    }

    pub(super) fn remove_desired(&mut self, desired: &DesiredRecord) {
        let DesiredRecord { guid, definition, .. } = desired;
        self.counts.desired_instances -= u64::from(desired.instances());
        self.hosts.remove(desired);
        if desired.is_system() {
            self.system.remove(guid);
        }
        for (network, _) in definition.sandbox.networks() {
            self.networks.remove(&(network.into(), guid.clone()));
        }
        for name in definition.sandbox.volume_names() {
            self.mounts.remove(&(name.clone(), guid.clone()));
        }
    }

    /// Adds an instance record to all counters and indexes.
    pub(super) fn add(&mut self, key: &ActualKey, presence: Presence, actual: &ActualRecord) {
        *self.counts.counter_mut(presence, &actual.phase) += 1;
        self.plain_tunnels += usize::from(actual.has_plain_tunnel());
        self.addresses.extend(actual.attachment.as_ref().map(|attachment| (attachment.address, presence)));
        if let Some(instance) = actual.instance() {
            self.by_cell.insert((instance.cell, key.clone(), presence));
            self.used.entry(instance.cell).or_default().take(actual.needs);
            if actual.bindings.is_some() {
                self.bound.insert((instance.cell.node, key.clone(), presence));
            }
        }
        if let Some((queue, at)) = self.queue_of(actual) {
            queue.insert((at, key.clone()));
        }
        if presence == Presence::Ordinary && actual.is_idle() {
            self.idle.insert(key.clone());
        }
        if is_down(presence, actual) {
            *self.down.entry(key.guid.clone()).or_default() += 1;
        }
    }

    /// Removes an instance record from all counters and indexes. It undoes [`Self::add`] for the same record.
    pub(super) fn remove(&mut self, key: &ActualKey, presence: Presence, actual: &ActualRecord) {
        *self.counts.counter_mut(presence, &actual.phase) -= 1;
        self.plain_tunnels -= usize::from(actual.has_plain_tunnel());
        if let Some(attachment) = &actual.attachment {
            self.addresses.remove(&(attachment.address, presence));
        }
        if let Some(instance) = actual.instance() {
            self.by_cell.remove(&(instance.cell, key.clone(), presence));
            if actual.bindings.is_some() {
                self.bound.remove(&(instance.cell.node, key.clone(), presence));
            }
            let used = self.used.get_mut(&instance.cell).expect("each instance on a cell was counted");
            used.give_back(actual.needs);
            if used.containers == 0 {
                self.used.remove(&instance.cell);
            }
        }
        if let Some((queue, at)) = self.queue_of(actual) {
            queue.remove(&(at, key.clone()));
        }
        if presence == Presence::Ordinary {
            self.idle.remove(key);
        }
        if is_down(presence, actual) {
            let count = self.down.get_mut(&key.guid).expect("each record that does not run was counted");
            *count -= 1;
            if *count == 0 {
                self.down.remove(&key.guid);
            }
        }
    }

    /// Updates `closed`, the set of incarnations that still have records but take no work. Call it when the records
    /// of `incarnation` change, or `cell`, the current cell of its node.
    pub(super) fn note_cell(&mut self, incarnation: Incarnation, cell: Option<&Arc<Cell>>) {
        let is_open = cell.is_some_and(|cell| cell.incarnation == incarnation && cell.is_available());
        if !is_open && self.used.contains_key(&incarnation) {
            self.closed.insert(incarnation);
        } else {
            self.closed.remove(&incarnation);
        }
    }

    pub(super) fn note_stranded(
        &mut self,
        key: &ActualKey,
        before: Option<&Arc<ActualRecord>>,
        after: Option<&Arc<ActualRecord>>,
    ) {
        let entry = |actual: &Arc<ActualRecord>| Some((actual.instance()?.cell.node, key.clone()));
        if let Some(before) = before.and_then(entry) {
            self.stranded.remove(&before);
        }
        self.stranded.extend(after.and_then(entry));
        self.plain_tunnels -= usize::from(before.is_some_and(|actual| actual.has_plain_tunnel()));
        self.plain_tunnels += usize::from(after.is_some_and(|actual| actual.has_plain_tunnel()));
    }

    pub(super) fn note_restart(&mut self, node: NodeId, restart: Option<&Restart>) {
        match restart {
            Some(Restart::Away { until, .. }) => self.awaited.insert(node, *until),
            Some(Restart::Over { .. }) | None => self.awaited.remove(&node),
        };
    }

    pub(super) fn on_cell(
        &self,
        cell: Incarnation,
    ) -> impl Iterator<Item = &(Incarnation, ActualKey, Presence)> {
        let from = (cell, ActualKey { guid: Guid::lowest(), index: 0 }, Presence::Ordinary);
        self.by_cell.range(from..).take_while(move |(on, _, _)| *on == cell)
    }

    /// Returns the queue in which a record waits, and its time in that queue. `None` if it is on a cell, or
    /// never restarts.
    fn queue_of(
        &mut self,
        actual: &ActualRecord,
    ) -> Option<(&mut OrdSet<(Timestamp, ActualKey)>, Timestamp)> {
        match &actual.phase {
            InstancePhase::Unclaimed { placement_error } if placement_error.is_empty() => {
                Some((&mut self.waiting, actual.since))
            }
            InstancePhase::Unclaimed { .. } => Some((&mut self.unplaced, actual.since)),
            InstancePhase::Crashed => crash::restart_at(actual).map(|at| (&mut self.restarts, at)),
            InstancePhase::Claimed { .. } | InstancePhase::Running { .. } => None,
        }
    }
}

fn is_down(presence: Presence, actual: &ActualRecord) -> bool {
    presence == Presence::Ordinary && !actual.is_running()
}
