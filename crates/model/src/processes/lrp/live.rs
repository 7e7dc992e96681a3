//! All LRPs in State. Events change them, their rows and their indexes together.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use imbl::OrdMap;

use super::{
    actual::{ActualKey, ActualRecord, ActualRow, Group, InstanceKey, Presence},
    cell::{Cell, UsedResources},
    counts::Counts,
    definition::Definition,
    desired::DesiredRecord,
    domain::Domains,
    event::LrpEvent,
    guid::{Guid, ProcessGuid},
    indexes::Indexes,
    live_rows::{
        actual_key, cell_key, changeable_key, definition_key, domain_key, restart_key, rollout_key,
        stranded_key, version_key,
    },
    publish::Publish,
    restart::Restart,
    rollout::{Rollout, RolloutCounts},
    version::{self, LrpVersion, Program},
};
use crate::{
    ids::{Incarnation, NodeId},
    ingress::routes::HostClaims,
    machine::{maps::set_or_remove, rows::RowSink},
    processes::volumes::VolumeName,
    time::Timestamp,
};

/// The part of State that holds LRPs, instances and cells.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Lrps {
    pub(super) desired: OrdMap<ProcessGuid, Arc<DesiredRecord>>,
    pub(super) actual: OrdMap<ActualKey, Group>,
    pub domains: Domains,
    pub(super) cells: OrdMap<NodeId, Arc<Cell>>,
    pub(super) versions: OrdMap<(ProcessGuid, u32), Arc<LrpVersion>>,
    pub(super) rollouts: OrdMap<ProcessGuid, Arc<Rollout>>,
    /// The last restart of each node that kept instances or tasks.
    pub(super) restarts: OrdMap<NodeId, Restart>,
    /// The last records of [stranded](super::stranded) instances.
    pub(super) stranded: OrdMap<ActualKey, Arc<ActualRecord>>,
    pub(super) indexes: Indexes,
    /// Definitions whose second row is still to come; empty outside a load.
    pub(super) loading: BTreeMap<ProcessGuid, Definition>,
}

/// A record with its key.
#[derive(Debug, Clone, Copy)]
pub struct KeyedRecord<'a> {
    pub key: &'a ActualKey,
    pub presence: Presence,
    pub actual: &'a Arc<ActualRecord>,
}

impl Lrps {
    pub fn desired(&self, guid: &str) -> Option<&Arc<DesiredRecord>> {
        self.desired.get(guid)
    }

    /// Whether no LRP, record, cell, update or restart has changed between two states. Compares only
    /// pointers, so it also returns `false` after a change that was undone.
    pub fn is_unchanged(&self, before: &Self) -> bool {
        self.desired.ptr_eq(&before.desired)
            && self.actual.ptr_eq(&before.actual)
            && self.cells.ptr_eq(&before.cells)
            && self.rollouts.ptr_eq(&before.rollouts)
            && self.restarts.ptr_eq(&before.restarts)
            && self.stranded.ptr_eq(&before.stranded)
    }

    /// Ordered by guid.
    pub fn all_desired(&self) -> impl Iterator<Item = &Arc<DesiredRecord>> {
        self.desired.values()
    }

    /// The desired LRPs after this guid, which need not be a legal one; without it all of them.
    pub fn desired_after(&self, after: Option<&str>) -> impl Iterator<Item = &Arc<DesiredRecord>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.desired.range::<_, str>((from, Bound::Unbounded)).map(|(_, desired)| desired)
    }

    /// Like [`Lrps::desired_after`], but returns only the LRPs with an ordinary instance that is not running.
    pub fn down_after(&self, after: Option<&str>) -> impl Iterator<Item = &Arc<DesiredRecord>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let guids = self.indexes.down.range::<_, str>((from, Bound::Unbounded));
        guids.filter_map(|(guid, _)| self.desired.get(guid))
    }

    /// Returns the LRPs that visitors can reach and that look healthy, although an instance is idle. An idle instance
    /// has exited with status 0 and is not restarted, but still counts as running.
    pub fn idle_sites(&self) -> impl Iterator<Item = &Arc<DesiredRecord>> {
        let guids = BTreeSet::from_iter(self.indexes.idle.iter().map(|key| &key.guid));
        let not_down = guids.into_iter().filter(|guid| !self.indexes.down.contains_key(*guid));
        not_down.filter_map(|guid| self.desired.get(guid)).filter(|desired| desired.is_site())
    }

    /// The number of instances of a site that have exited with 0. For other LRPs that is a regular end.
    pub fn exited_of_site(&self, desired: &DesiredRecord) -> u32 {
        let is_exited = |(key, _): &(&ActualKey, _)| self.indexes.idle.contains(*key);
        if desired.is_site() { self.desired_groups(desired).filter(is_exited).count() as u32 } else { 0 }
    }

    pub(crate) fn host_claims(&self) -> &HostClaims {
        &self.indexes.hosts
    }

    pub fn desired_len(&self) -> usize {
        self.desired.len()
    }

    pub fn counts(&self) -> Counts {
        self.indexes.counts
    }

    pub fn group(&self, key: &ActualKey) -> Option<&Group> {
        self.actual.get(key)
    }

    /// Ordered by index.
    pub fn groups_of(&self, guid: &ProcessGuid) -> impl Iterator<Item = (&ActualKey, &Group)> {
        self.groups_from(ActualKey::new(guid, 0))
    }

    pub(super) fn groups_from(&self, from: ActualKey) -> impl Iterator<Item = (&ActualKey, &Group)> {
        let guid = from.guid.clone();
        self.actual.range(from..).take_while(move |(key, _)| key.guid == guid)
    }

    /// Ordered by guid and index.
    pub fn groups(&self) -> impl Iterator<Item = (&ActualKey, &Group)> {
        self.actual.iter()
    }

    /// The records after this index, ordered by guid and index; without it all of them.
    pub fn groups_after(&self, after: Option<&ActualKey>) -> impl Iterator<Item = (&ActualKey, &Group)> {
        let from = after.map_or(Bound::Unbounded, |key| Bound::Excluded(key.clone()));
        self.actual.range((from, Bound::Unbounded))
    }

    /// The records on a cell, ordered by guid and index: its instances, which run or have to stop.
    pub fn on_cell(&self, cell: Incarnation) -> impl Iterator<Item = KeyedRecord<'_>> {
        self.indexes.on_cell(cell).filter_map(|(_, key, presence)| self.record(key, *presence))
    }

    /// The records with bindings on any incarnation of a node, ordered by guid and index.
    pub fn bound_to(&self, node: NodeId) -> impl Iterator<Item = KeyedRecord<'_>> {
        let from = (node, ActualKey::new(&Guid::lowest(), 0), Presence::Ordinary);
        let bound = self.indexes.bound.range(from..).take_while(move |(on, ..)| *on == node);
        bound.filter_map(|(_, key, presence)| self.record(key, *presence))
    }

    /// The pinned instances of a node. A drain leaves them where they are.
    pub fn pinned_to(&self, node: NodeId) -> impl Iterator<Item = KeyedRecord<'_>> {
        self.bound_to(node).filter(|record| record.actual.is_pinned())
    }

    /// The fixed ports that instances hold on a node, also those that are stopping.
    pub fn fixed_ports(&self, node: NodeId) -> impl Iterator<Item = &Publish> {
        self.bound_to(node).flat_map(|record| record.actual.fixed_ports())
    }

    /// The LRPs whose target version mounts a volume, or whose update may return to one that does.
    pub(crate) fn mounting<'a>(&'a self, volume: &'a VolumeName) -> impl Iterator<Item = &'a ProcessGuid> {
        let from = self.indexes.mounts.range((volume.clone(), Guid::lowest())..);
        let by_target = from.take_while(move |(name, _)| name == volume).map(|(_, guid)| guid);
        let by_good_version = self.indexes.updates.keys().filter(move |guid| {
            let good = self.rollout(guid.as_str()).and_then(|rollout| self.program(guid, rollout.good?));
            good.is_some_and(|good| good.definition.sandbox.mounts(volume))
        });
        by_target.chain(by_good_version)
    }

    /// The indices that wait for a cell, oldest first: those that were in no auction yet, then those that
    /// found no cell before `failed_before`.
    pub fn unclaimed(&self, failed_before: Timestamp) -> impl Iterator<Item = KeyedRecord<'_>> {
        let due_for_retry = self.indexes.unplaced.iter().take_while(move |(since, _)| *since < failed_before);
        let keys = self.indexes.waiting.iter().chain(due_for_retry).map(|(_, key)| key);
        keys.filter_map(|key| self.record(key, Presence::Ordinary))
    }

    /// The indices that found no cell, oldest first.
    pub fn unplaced(&self) -> impl Iterator<Item = KeyedRecord<'_>> {
        self.indexes.unplaced.iter().filter_map(|(_, key)| self.record(key, Presence::Ordinary))
    }

    /// The time since which the oldest unplaced index waits.
    pub fn first_unplaced(&self) -> Option<Timestamp> {
        self.indexes.unplaced.get_min().map(|(since, _)| *since)
    }

    /// The resources that instances take of a cell, without those of tasks.
    pub fn used(&self, cell: Incarnation) -> UsedResources {
        self.indexes.used.get(&cell).copied().unwrap_or_default()
    }

    /// The cells of current incarnations, ordered by node.
    pub fn cells(&self) -> impl Iterator<Item = (NodeId, &Cell)> {
        self.cells.iter().map(|(node, cell)| (*node, &**cell))
    }

    /// `None` if the incarnation is over, or has not announced a cell.
    pub fn cell_of(&self, incarnation: Incarnation) -> Option<&Cell> {
        self.cells.get(&incarnation.node).map(|cell| &**cell).filter(|cell| cell.incarnation == incarnation)
    }

    /// Whether a cell still runs the instances it received, or its guardian does while its node restarts.
    pub fn is_present(&self, incarnation: Incarnation) -> bool {
        self.cell_of(incarnation).is_some_and(|cell| !cell.silent) || self.is_away(incarnation)
    }

    /// Whether the instance of a record is presumed to exist on its cell, so that only the cell can end it. A pinned
    /// instance counts even while its cell is unreachable, because no other cell could run it.
    pub(super) fn is_hosted(&self, actual: &ActualRecord) -> bool {
        let Some(InstanceKey { cell, .. }) = actual.instance() else { return false };
        mutant!("pinned-replaced", return self.is_present(cell));
        let outlasts_silence = actual.bindings.as_ref().is_some_and(|bindings| bindings.outlasts_silence());
        self.is_present(cell) || (outlasts_silence && self.cell_of(cell).is_some())
    }

    /// Whether the guardian of a node keeps the instances and tasks of this incarnation while the node
    /// restarts.
    pub fn is_away(&self, incarnation: Incarnation) -> bool {
        let restart = self.restart_of(incarnation.node);
        matches!(restart, Some(Restart::Away { cell, .. }) if cell.incarnation == incarnation)
    }

    /// The last restart of a node that kept instances or tasks.
    pub fn restart_of(&self, node: NodeId) -> Option<&Restart> {
        self.restarts.get(&node)
    }

    /// The last update of an LRP. `None` if its owner never applied a manifest.
    pub fn rollout(&self, guid: &str) -> Option<&Arc<Rollout>> {
        self.rollouts.get(guid)
    }

    /// The last updates of all LRPs with versions, ordered by guid.
    pub fn rollouts(&self) -> impl Iterator<Item = (&ProcessGuid, &Arc<Rollout>)> {
        self.rollouts.iter()
    }

    /// The stored versions of an LRP, oldest first.
    pub fn versions_of(&self, guid: &ProcessGuid) -> impl Iterator<Item = (u32, &Arc<LrpVersion>)> {
        let guid = guid.clone();
        let versions = self.versions.range((guid.clone(), 0)..);
        versions
            .take_while(move |((lrp, _), _)| *lrp == guid)
            .map(|((_, number), version)| (*number, version))
    }

    /// The parts of a version that a cell needs to run an instance. `None` if the version is gone.
    pub fn program(&self, guid: &ProcessGuid, version: u32) -> Option<Program> {
        if let Some(stored) = self.versions.get(&(guid.clone(), version)) {
            return Some(Program { definition: stored.definition.clone(), health: stored.health.clone() });
        }
        // An LRP without updates has only its first version, which is not stored.
        let is_only_version = version == version::FIRST && self.rollout(guid.as_str()).is_none();
        if !is_only_version {
            return None;
        }
        let desired = self.desired(guid.as_str())?;
        Some(Program { definition: desired.definition.clone(), health: None })
    }

    /// The label of a version; empty if it has none.
    pub fn label(&self, guid: &ProcessGuid, version: u32) -> Arc<str> {
        self.versions.get(&(guid.clone(), version)).map(|stored| stored.label.clone()).unwrap_or_default()
    }

    /// The definition of a version, for its records.
    pub(crate) fn definition_of(&self, desired: &DesiredRecord, version: u32) -> Arc<Definition> {
        let program = self.program(&desired.guid, version);
        program.map_or_else(|| desired.definition.clone(), |program| program.definition)
    }

    /// Zero if the LRP is not desired.
    pub(super) fn instances(&self, guid: &ProcessGuid) -> u32 {
        self.desired(guid.as_str()).map_or(0, |desired| desired.instances())
    }

    pub fn is_desired(&self, key: &ActualKey) -> bool {
        self.desired(key.guid.as_str()).is_some_and(|desired| desired.wants(key.index, self.group(key)))
    }

    /// The records of the desired indexes of an LRP, in order.
    pub fn desired_groups(&self, desired: &DesiredRecord) -> impl Iterator<Item = (&ActualKey, &Group)> {
        self.groups_of(&desired.guid).filter(move |(key, group)| desired.wants(key.index, Some(*group)))
    }

    /// Whether a guid is that of a desired [system LRP](super::system).
    pub fn is_system(&self, guid: &ProcessGuid) -> bool {
        self.indexes.system.contains(guid)
    }

    /// The incarnations that have records and take no work: drained, unreachable, restarting or ended ones.
    pub fn unschedulable_cells(&self) -> impl Iterator<Item = Incarnation> {
        self.indexes.closed.iter().copied()
    }

    /// The number of cells that take work.
    pub fn schedulable_cell_count(&self) -> usize {
        self.cells.len() - self.indexes.unavailable.len()
    }

    /// The number of other indexes of the same LRP that have an instance on a cell.
    pub(super) fn other_indexes_on(&self, cell: Incarnation, key: &ActualKey) -> usize {
        let first = (cell, ActualKey::new(&key.guid, 0), Presence::Ordinary);
        let records = self.indexes.by_cell.range(first..);
        let of_lrp = records.take_while(|(host, other, _)| *host == cell && other.guid == key.guid);
        let indexes: BTreeSet<u32> =
            of_lrp.map(|(_, other, _)| other.index).filter(|index| *index != key.index).collect();
        indexes.len()
    }

    pub(super) fn record<'a>(&'a self, key: &'a ActualKey, presence: Presence) -> Option<KeyedRecord<'a>> {
        let actual = self.actual.get(key)?.get(presence)?;
        Some(KeyedRecord { key, presence, actual })
    }

    pub(crate) fn evolve(&mut self, event: &LrpEvent, sink: &mut RowSink) {
        self.evolve_into(event, Some(sink));
    }

    /// Applies an event to a copy that has no rows.
    pub(super) fn apply_to_copy(&mut self, event: &LrpEvent) {
        self.evolve_into(event, None);
    }

    /// Applies an event to the maps and the indexes. With a sink, it also writes the changed rows.
    fn evolve_into(&mut self, event: &LrpEvent, sink: Option<&mut RowSink>) {
        match event {
            LrpEvent::DesiredCreated(desired) => self.set_desired(&desired.guid, Some(desired), sink),
            LrpEvent::DesiredChanged { after, .. } => self.set_desired(&after.guid, Some(after), sink),
            LrpEvent::DesiredRemoved(desired) => self.set_desired(&desired.guid, None, sink),
            LrpEvent::ActualCreated { key, presence, actual } => {
                self.set_actual(key, *presence, Some(actual), sink);
            }
            LrpEvent::ActualChanged { key, presence, before, after } => {
                let from = &before.phase;
                let to = &after.phase;
                let restarted_in_place = from == to && after.crash_count > before.crash_count;
                assert!(
                    restarted_in_place || from.may_become(to),
                    "record {key} went from {from:?} to {to:?}"
                );
                self.set_actual(key, *presence, Some(after), sink);
            }
            LrpEvent::ActualRemoved { key, presence, .. } => self.set_actual(key, *presence, None, sink),
            LrpEvent::StopAsked { key, presence, cause } => {
                let record = self.record(key, *presence).expect("only an instance that exists is stopped");
                let asked = Arc::new(record.actual.asked_to_stop(*cause));
                self.set_actual(key, *presence, Some(&asked), sink);
            }
            LrpEvent::Attached { key, attachment } => {
                let record = self.record(key, Presence::Ordinary).expect("only an instance gets an address");
                let attached = ActualRecord {
                    attachment: Some(attachment.clone()),
                    ..ActualRecord::clone(record.actual)
                };
                self.set_actual(key, Presence::Ordinary, Some(&Arc::new(attached)), sink);
            }
            LrpEvent::DomainFresh { domain, until } => {
                let before = self.domains.set(domain, *until);
                if let Some(sink) = sink {
                    sink.replace(&domain_key(domain), before.as_ref(), Some(until));
                }
            }
            LrpEvent::DomainExpired { domain } => {
                let before = self.domains.remove(domain);
                if let Some(sink) = sink {
                    sink.replace(&domain_key(domain), before.as_ref(), None);
                }
            }
            LrpEvent::CellChanged(cell) => self.set_cell(cell.incarnation.node, Some(cell), sink),
            LrpEvent::CellEnded { incarnation } => self.set_cell(incarnation.node, None, sink),
            LrpEvent::VersionChanged { guid, number, new_value } => {
                let key = (guid.clone(), *number);
                let before = set_or_remove(&mut self.versions, key, new_value.clone());
                if let Some(sink) = sink {
                    sink.replace(&version_key(guid, *number), before.as_deref(), new_value.as_deref());
                }
            }
            LrpEvent::RolloutChanged { guid, new_value } => {
                let before = set_or_remove(&mut self.rollouts, guid.clone(), new_value.clone());
                self.rebuild_rollout_counts(guid);
                if let Some(sink) = sink {
                    sink.replace(&rollout_key(guid), before.as_deref(), new_value.as_deref());
                }
            }
            LrpEvent::Stranded { key, new_value } => self.set_stranded(key, new_value.as_ref(), sink),
            LrpEvent::Prepared { key, version } => {
                let record =
                    self.record(key, Presence::Ordinary).expect("only the cell of an instance prepares");
                let prepared =
                    ActualRecord { prepared: Some(*version), ..ActualRecord::clone(record.actual) };
                self.set_actual(key, Presence::Ordinary, Some(&Arc::new(prepared)), sink);
            }
            LrpEvent::Updated(_) | LrpEvent::CrashedAgain { .. } => {}
            LrpEvent::Adopted { key, presence, cell } => {
                let record = self.record(key, *presence).expect("only an instance that exists is adopted");
                let adopted = Arc::new(record.actual.adopted_by(*cell));
                self.set_actual(key, *presence, Some(&adopted), sink);
            }
            LrpEvent::Restarted { node, new_value } => {
                let before = set_or_remove(&mut self.restarts, *node, new_value.clone());
                self.indexes.note_restart(*node, new_value.as_ref());
                self.index_plain_node(*node);
                if let Some(sink) = sink {
                    sink.replace(&restart_key(*node), before.as_ref(), new_value.as_ref());
                }
            }
        }
    }

    /// Replaces or removes a desired LRP, and updates its indexes and its two rows.
    fn set_desired(&mut self, guid: &Guid, after: Option<&Arc<DesiredRecord>>, sink: Option<&mut RowSink>) {
        let before = set_or_remove(&mut self.desired, guid.clone(), after.cloned());
        if let Some(before) = &before {
            self.indexes.remove_desired(before);
        }
        if let Some(after) = after {
            self.indexes.add_desired(after);
        }
        let Some(sink) = sink else { return };
        let definition = |desired: &Arc<DesiredRecord>| desired.definition.clone();
        let old = before.as_ref().map(definition);
        let new = after.map(definition);
        // The definition may be large, so it is encoded again only when an update has replaced it.
        let has_same_definition =
            old.as_ref().zip(new.as_ref()).is_some_and(|(old, new)| Arc::ptr_eq(old, new));
        if !has_same_definition {
            sink.replace(&definition_key(guid), old.as_deref(), new.as_deref());
        }
        let row = |desired: &Arc<DesiredRecord>| desired.row();
        sink.replace(&changeable_key(guid), before.as_ref().map(row).as_ref(), after.map(row).as_ref());
    }

    /// Replaces or removes one record of an index, and updates the indexes and its row.
    fn set_actual(
        &mut self,
        key: &ActualKey,
        presence: Presence,
        after: Option<&Arc<ActualRecord>>,
        sink: Option<&mut RowSink>,
    ) {
        // The counts of an update depend on both records of the index, so they are redone around the change.
        let is_updating = self.indexes.updates.contains_key(&key.guid);
        if is_updating {
            self.change_rollout_counts(key, RolloutCounts::remove);
        }
        let group = self.actual.entry(key.clone()).or_default();
        let before = std::mem::replace(group.slot(presence), after.cloned());
        if group.is_empty() {
            self.actual.remove(key);
        }
        if is_updating {
            self.change_rollout_counts(key, RolloutCounts::add);
        }

        if let Some(before) = &before {
            self.indexes.remove(key, presence, before);
        }
        if let Some(after) = after {
            self.indexes.add(key, presence, after);
        }
        let old_cell = before.as_ref().and_then(|actual| actual.instance()).map(|instance| instance.cell);
        let new_cell = after.and_then(|actual| actual.instance()).map(|instance| instance.cell);
        if old_cell != new_cell {
            for cell in [old_cell, new_cell].into_iter().flatten() {
                self.indexes.note_cell(cell, self.cells.get(&cell.node));
            }
        }

        if let Some(sink) = sink {
            let old = before.as_deref().map(ActualRow::from);
            let new = after.map(|after| ActualRow::from(&**after));
            sink.replace_form(&actual_key(key, presence), old.as_ref(), new.as_ref());
        }
    }

    fn set_stranded(
        &mut self,
        key: &ActualKey,
        after: Option<&Arc<ActualRecord>>,
        sink: Option<&mut RowSink>,
    ) {
        let before = set_or_remove(&mut self.stranded, key.clone(), after.cloned());
        self.indexes.note_stranded(key, before.as_ref(), after);
        if let Some(sink) = sink {
            let old = before.as_deref().map(ActualRow::from);
            let new = after.map(|after| ActualRow::from(&**after));
            sink.replace_form(&stranded_key(key), old.as_ref(), new.as_ref());
        }
    }

    /// Replaces or removes the cell of a node, and updates its row and the indexes of cells that take no work.
    fn set_cell(&mut self, node: NodeId, after: Option<&Arc<Cell>>, sink: Option<&mut RowSink>) {
        let before = set_or_remove(&mut self.cells, node, after.cloned());
        if after.is_some_and(|cell| !cell.is_available()) {
            self.indexes.unavailable.insert(node);
        } else {
            self.indexes.unavailable.remove(&node);
        }
        for cell in before.iter().chain(after) {
            self.indexes.note_cell(cell.incarnation, after);
        }
        self.index_plain_node(node);
        if let Some(sink) = sink {
            sink.replace(&cell_key(node), before.as_deref(), after.map(|after| &**after));
        }
    }

    /// Updates the index of nodes that may call without TLS. Call it when the cell or the restart of a node changes.
    fn index_plain_node(&mut self, node: NodeId) {
        if self.is_plain_node(node) {
            self.indexes.plain_nodes.insert(node);
        } else {
            self.indexes.plain_nodes.remove(&node);
        }
    }

    fn is_plain_node(&self, node: NodeId) -> bool {
        self.cell_on(node).is_some_and(Cell::may_call_without_tls)
    }

    /// Rebuilds or drops the [`RolloutCounts`] of an LRP whose update has begun, ended, or got another target
    /// version.
    fn rebuild_rollout_counts(&mut self, guid: &ProcessGuid) {
        let active = self.rollouts.get(guid).filter(|rollout| rollout.is_active());
        let wanted = active.map(|rollout| rollout.wanted);
        let counted_version = self.indexes.updates.get(guid).map(RolloutCounts::wanted);
        if counted_version == wanted {
            return;
        }
        let progress = wanted.map(|wanted| RolloutCounts::of(wanted, self.groups_of(guid)));
        set_or_remove(&mut self.indexes.updates, guid.clone(), progress);
    }

    /// Calls `change` with the [`RolloutCounts`] of an LRP and the records of one index, if both exist.
    fn change_rollout_counts(
        &mut self,
        key: &ActualKey,
        change: impl FnOnce(&mut RolloutCounts, u32, &Group),
    ) {
        let progress = self.indexes.updates.get_mut(&key.guid);
        if let (Some(progress), Some(group)) = (progress, self.actual.get(key)) {
            change(progress, key.index, group);
        }
    }

    /// Builds the indexes again from the records.
    pub(super) fn rebuild_indexes(&self) -> Indexes {
        let mut indexes = Indexes::default();
        for desired in self.desired.values() {
            indexes.add_desired(desired);
        }
        for (key, group) in &self.actual {
            for (presence, actual) in group.records() {
                indexes.add(key, presence, actual);
            }
        }
        for (guid, rollout) in self.rollouts.iter().filter(|(_, rollout)| rollout.is_active()) {
            let progress = RolloutCounts::of(rollout.wanted, self.groups_of(guid));
            indexes.updates.insert(guid.clone(), progress);
        }
        for cell in indexes.used.clone().keys() {
            indexes.note_cell(*cell, self.cells.get(&cell.node));
        }
        indexes.unavailable =
            self.cells().filter(|(_, cell)| !cell.is_available()).map(|(node, _)| node).collect();
        for (key, actual) in &self.stranded {
            indexes.note_stranded(key, None, Some(actual));
        }
        for (node, restart) in &self.restarts {
            indexes.note_restart(*node, Some(restart));
        }
        let nodes = self.cells.keys().chain(self.restarts.keys());
        indexes.plain_nodes = nodes.copied().filter(|node| self.is_plain_node(*node)).collect();
        indexes
    }
}
