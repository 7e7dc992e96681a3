//! Collects the events of one command, and applies them to a copy of the LRPs, so that later steps see the
//! earlier ones.

use std::sync::Arc;

use super::{
    Lrps,
    actual::{
        ActualKey, ActualRecord, InstanceKey, InstancePhase, NetInfo, Presence, ResourceNeeds, StopCause,
    },
    definition::Definition,
    event::LrpEvent,
    guid::ProcessGuid,
    rollout, stranded,
    tag::{ModificationTag, Purpose},
};
use crate::{
    ingress::{PROXY, routes},
    machine::{state::State, versions},
    time::Timestamp,
};

/// Collects the events of one command, and applies them to a copy of the LRPs.
pub(super) struct LrpDraft {
    pub(super) lrps: Lrps,
    pub(super) at: Timestamp,
    cluster_version: u32,
    events: Vec<LrpEvent>,
}

impl LrpDraft {
    pub(super) fn new(state: &State, at: Timestamp) -> Self {
        Self { lrps: state.lrps.clone(), at, cluster_version: state.version(), events: vec![] }
    }

    /// See [`State::allows`].
    pub(super) fn allows(&self, version: u32) -> bool {
        self.cluster_version >= version
    }

    pub(super) fn into_events(self) -> Vec<LrpEvent> {
        self.events
    }

    /// Applies an event to the copy, and appends it. First sets the fields of a desired LRP that the cluster
    /// derives.
    pub(super) fn record(&mut self, mut event: LrpEvent) {
        if let LrpEvent::DesiredCreated(after) | LrpEvent::DesiredChanged { after, .. } = &mut event
            && self.allows(versions::V5)
        {
            if self.allows(versions::V6) {
                routes::update_has_route_options(&self.lrps, after);
            }
            routes::rank(&self.lrps, after, self.allows(versions::V7));
        }
        // The list of dropped fields describes the old definition, so a new definition clears it.
        if let LrpEvent::DesiredChanged { before, after } = &mut event
            && !after.changeable.dropped_fields.is_empty()
            && before.definition != after.definition
        {
            Arc::make_mut(after).changeable.dropped_fields.clear();
        }
        self.lrps.apply_to_copy(&event);
        self.events.push(event);
    }

    pub(super) fn actual(&self, key: &ActualKey, presence: Presence) -> Option<Arc<ActualRecord>> {
        self.lrps.group(key)?.get(presence).cloned()
    }

    /// Creates the ordinary records that these indices of a desired LRP lack.
    pub(super) fn create_missing(&mut self, guid: &ProcessGuid, indices: std::ops::Range<u32>, draw: u128) {
        for index in indices {
            let key = ActualKey::new(guid, index);
            if self.actual(&key, Presence::Ordinary).is_none() {
                self.create_if_desired(&key, None, draw);
            }
        }
    }

    /// Creates the ordinary record of an index if the index is desired. `before` is its last ordinary record.
    fn create_if_desired(&mut self, key: &ActualKey, before: Option<&ActualRecord>, draw: u128) {
        // A system LRP has no range of indexes: an index is desired until it is retired.
        let is_desired = if self.lrps.is_system(&key.guid) {
            before.is_some_and(|before| before.stopping() != Some(StopCause::Retired))
        } else {
            key.index < self.lrps.instances(&key.guid)
        };
        if is_desired {
            self.create(key, before, draw);
        }
    }

    /// Creates the ordinary record of an index, which waits for a cell. `before` is the record that it replaces, if
    /// any. `draw` is a random number for the new tag.
    pub(super) fn create(&mut self, key: &ActualKey, before: Option<&ActualRecord>, draw: u128) {
        let Some(desired) = self.lrps.desired(key.guid.as_str()) else { return };
        let version = rollout::next_version(&self.lrps, desired, before);
        let definition = self.lrps.definition_of(desired, version);
        let purpose = Purpose::Record { index: key.index, presence: Presence::Ordinary };
        let tag = ModificationTag::drawn(draw, &key.guid, purpose);
        let mut actual = unclaimed_record(&definition, version, self.at, tag);
        // The new record has a crash count of 0, but keeps the crash reason. Otherwise a deployment could mistake
        // the next start for a recovery.
        if let Some(crashed) = before
            && crashed.phase == InstancePhase::Crashed
            && crashed.version == version
            && self.allows(versions::V6)
            && self.lrps.rollout(key.guid.as_str()).is_some()
        {
            let has_reason = !crashed.crash_reason.is_empty();
            actual.crash_reason =
                if has_reason { crashed.crash_reason.clone() } else { "Exited with status 0".into() };
        }
        let actual = Arc::new(actual);
        self.record(LrpEvent::ActualCreated { key: key.clone(), presence: Presence::Ordinary, actual });
    }

    /// Copies a running instance into the evacuating record of its index. The counter of the new tag starts at 1
    /// instead of 0, because the instance is not new.
    pub(super) fn keep_evacuating(
        &mut self,
        key: &ActualKey,
        running: &ActualRecord,
        since: Timestamp,
        draw: u128,
    ) {
        let purpose = Purpose::Record { index: key.index, presence: Presence::Evacuating };
        let tag = ModificationTag::drawn(draw, &key.guid, purpose).next();
        let actual = Arc::new(ActualRecord { since, tag, ..running.clone() });
        self.record(LrpEvent::ActualCreated { key: key.clone(), presence: Presence::Evacuating, actual });
    }

    /// Makes a running instance the ordinary record of its index again. The counter of the new tag starts at 1
    /// instead of 0, because the instance is not new.
    pub(super) fn reinstate(&mut self, key: &ActualKey, running: &ActualRecord, draw: u128) {
        self.remove(key, Presence::Ordinary);
        let purpose = Purpose::Record { index: key.index, presence: Presence::Ordinary };
        let tag = ModificationTag::drawn(draw, &key.guid, purpose).next();
        let actual = Arc::new(ActualRecord { tag, ..running.clone() });
        self.record(LrpEvent::ActualCreated { key: key.clone(), presence: Presence::Ordinary, actual });
        stranded::forget(self, key);
    }

    /// Changes the ordinary record of an index, raises its tag, and clears the fields that its new phase does not use.
    pub(super) fn change(&mut self, key: &ActualKey, change: impl FnOnce(&mut ActualRecord)) {
        let before = self.actual(key, Presence::Ordinary).expect("only a record that exists changes");
        let mut after = ActualRecord { tag: before.tag.next(), ..(*before).clone() };
        change(&mut after);
        let found_no_cell = matches!(&after.phase, InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty());
        if !found_no_cell {
            after.placement_cause = None;
        }
        if after.instance().is_none() || after.is_idle() {
            after.attachment = None;
            after.prepared = None;
        }
        let after = Arc::new(after);
        self.record(LrpEvent::ActualChanged {
            key: key.clone(),
            presence: Presence::Ordinary,
            before,
            after,
        });
    }

    /// Puts an index back among those that wait for a cell.
    pub(super) fn unclaim(&mut self, key: &ActualKey) {
        let at = self.at;
        self.change(key, |actual| {
            actual.phase = InstancePhase::unclaimed();
            actual.since = at;
        });
    }

    /// Puts an index among those that wait for a cell, with another version and without its earlier crashes.
    pub(super) fn requeue_with_version(&mut self, key: &ActualKey, version: u32) {
        let Some(desired) = self.lrps.desired(key.guid.as_str()) else { return };
        let definition = self.lrps.definition_of(desired, version);
        let at = self.at;
        self.change(key, |actual| *actual = unclaimed_record(&definition, version, at, actual.tag));
    }

    /// Assigns an index to a new instance on a cell.
    pub(super) fn claim(&mut self, key: &ActualKey, instance: InstanceKey) {
        // A stranded instance with data or a pin must not return beside the new one.
        if self.lrps.stranded(key).is_some_and(|stranded| stranded.has_data_or_pin()) {
            stranded::forget(self, key);
        }
        let is_proxy =
            key.guid.as_str() == PROXY && self.lrps.is_system(&key.guid) && self.allows(versions::V5);
        self.change(key, |actual| {
            actual.phase = InstancePhase::Claimed { instance, stopping: None };
            if is_proxy {
                Arc::make_mut(actual.bindings.get_or_insert_default()).is_proxy = true;
            }
        });
    }

    /// Records that an instance is healthy. The evacuating one is no longer needed, unless an update keeps it
    /// for a while.
    pub(super) fn mark_running(&mut self, key: &ActualKey, instance: InstanceKey, net: &Arc<NetInfo>) {
        let at = self.at;
        let updates_cell_address = self.allows(versions::V6);
        self.change(key, |actual| {
            actual.phase = InstancePhase::Running { instance, net: net.clone(), stopping: None };
            // The node may have restarted with another address.
            if updates_cell_address && let Some(attachment) = &mut actual.attachment {
                Arc::make_mut(attachment).cell = net.address.clone();
            }
            actual.since = at;
        });
        stranded::forget(self, key);
        rollout::record_progress(self, &key.guid);

        if rollout::keeps_old_copy(&self.lrps, key) {
            sometimes!("an old copy stays for a while beside the new one");
            return;
        }
        if let Some(instance) = self.actual(key, Presence::Evacuating).and_then(|actual| actual.instance()) {
            sometimes!("an evacuating copy goes when another one runs");
            let is_drained = self.lrps.cell_of(instance.cell).is_some_and(|cell| cell.evacuating);
            sometimes!("an evacuating copy outlives its cell's drain", !is_drained);
        }
        mutant!("evacuating-never-reaped", return);
        self.remove(key, Presence::Evacuating);
    }

    pub(super) fn remove(&mut self, key: &ActualKey, presence: Presence) {
        if let Some(actual) = self.actual(key, presence) {
            self.record(LrpEvent::ActualRemoved { key: key.clone(), presence, actual });
        }
    }

    /// Removes a record without a running instance. A desired index gets a new one.
    pub(super) fn replace(&mut self, key: &ActualKey, presence: Presence, draw: u128) {
        let before = self.actual(key, presence);
        self.remove(key, presence);
        mutant!("index-not-begun-anew", return);
        if presence == Presence::Ordinary {
            self.create_if_desired(key, before.as_deref(), draw);
        }
    }

    /// Asks the cell to stop the instance. If there is no instance or no cell, the record is replaced at
    /// once.
    pub(super) fn stop(&mut self, key: &ActualKey, presence: Presence, cause: StopCause, draw: u128) {
        let Some(actual) = self.actual(key, presence) else { return };
        match actual.instance() {
            Some(instance) if self.lrps.is_hosted(&actual) => {
                if actual.stopping().is_none() {
                    self.record(LrpEvent::StopAsked { key: key.clone(), presence, cause });
                    if presence == Presence::Ordinary && actual.is_running() {
                        self.remove_from_routing(key, instance, cause);
                    }
                }
            }
            _ => {
                sometimes!("an index is stopped that runs nowhere");
                self.replace(key, presence, draw);
            }
        }
    }

    /// Takes an instance that has to stop out of RUNNING. Diego's routers send traffic to every RUNNING
    /// record, and must drop this one during `stop.after`. Only LRPs with versions have that delay.
    fn remove_from_routing(&mut self, key: &ActualKey, instance: InstanceKey, cause: StopCause) {
        if self.allows(versions::V4) && self.lrps.rollout(key.guid.as_str()).is_some() {
            let at = self.at;
            self.change(key, |actual| {
                actual.phase = InstancePhase::Claimed { instance, stopping: Some(cause) };
                actual.since = at;
            });
        }
    }
}

/// The record of an index that waits for its first cell.
fn unclaimed_record(
    definition: &Definition,
    version: u32,
    at: Timestamp,
    tag: ModificationTag,
) -> ActualRecord {
    ActualRecord {
        domain: definition.domain.clone(),
        needs: ResourceNeeds { memory_mb: definition.memory_mb, disk_mb: definition.disk_mb },
        phase: InstancePhase::unclaimed(),
        crash_count: 0,
        crash_reason: "".into(),
        crash_cause: None,
        placement_cause: None,
        prepared: None,
        since: at,
        tag,
        version,
        bindings: definition.bindings(),
        attachment: None,
    }
}
