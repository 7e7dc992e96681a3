//! The versions of records, and the changes of records that an update follows.

use std::{collections::BTreeSet, sync::Arc};

use super::{ReplacementOrder, Rollout, RolloutStage, progress::ReplacementState};
use crate::{
    machine::versions,
    processes::lrp::{
        Lrps,
        actual::{ActualKey, ActualRecord, Group, Presence, StopCause},
        cell::Cell,
        desired::DesiredRecord,
        draft::LrpDraft,
        event::LrpEvent,
        guid::ProcessGuid,
        version,
    },
};

/// The version that the next record of an index gets. `before` is the last one: an index that moves because
/// of a drain, a lost cell or a kill keeps its version.
pub(in crate::processes::lrp) fn next_version(
    lrps: &Lrps,
    desired: &DesiredRecord,
    before: Option<&ActualRecord>,
) -> u32 {
    let Some(rollout) = lrps.rollout(desired.guid.as_str()) else { return version::FIRST };
    let keeps_version = |before: &&ActualRecord| {
        let is_replaced = matches!(before.stopping(), Some(StopCause::Renewed | StopCause::Retired));
        rollout.stage != RolloutStage::Complete && !is_replaced
    };
    let kept_version = before.filter(keeps_version).map(|before| before.version);
    let kept_version =
        kept_version.filter(|version| lrps.versions.contains_key(&(desired.guid.clone(), *version)));
    kept_version.unwrap_or_else(|| version_of_new(lrps, desired, rollout))
}

/// Returns the version for a new record: the wanted one, or the good one if the update has halted or already has
/// all its canaries.
fn version_of_new(lrps: &Lrps, desired: &DesiredRecord, rollout: &Rollout) -> u32 {
    let Rollout { stage, wanted, good, rules, .. } = rollout;
    let has_all_canaries = || {
        let progress = lrps.indexes.updates.get(&desired.guid);
        let canaries = progress.map_or(0, |progress| {
            let moving = progress.moving.iter().map(|(replacement, _)| *replacement);
            let pending_canaries = moving
                .filter(|replacement| replacement.is_wanted() || *replacement == ReplacementState::Renewing);
            progress.healthy.len() + pending_canaries.count()
        });
        canaries >= rules.canaries.min(desired.instances()) as usize
    };
    let gets_good_version = match stage {
        RolloutStage::Canaries => has_all_canaries(),
        RolloutStage::Halted => true,
        RolloutStage::Rolling | RolloutStage::Complete => false,
    };
    if gets_good_version { good.unwrap_or(*wanted) } else { *wanted }
}

/// Removes the oldest versions beyond [`version::KEPT`]. The wanted one, the good one, and those that still
/// run stay. So do the newest that were complete, to which a release may have to return after many failures.
pub(super) fn prune_versions(draft: &mut LrpDraft, guid: &ProcessGuid) {
    let lrps = &draft.lrps;
    let surplus = lrps.versions_of(guid).count().saturating_sub(version::KEPT);
    if surplus == 0 {
        return;
    }
    let Some(rollout) = lrps.rollout(guid.as_str()) else { return };

    let records = lrps.groups_of(guid).flat_map(|(_, group)| group.records());
    let mut needed: BTreeSet<u32> = records.map(|(_, actual)| actual.version).collect();
    needed.insert(rollout.wanted);
    needed.extend(rollout.good);
    if draft.allows(versions::V6) {
        let complete = lrps.versions_of(guid).filter(|(_, stored)| stored.was_complete);
        let numbers: Vec<u32> = complete.map(|(number, _)| number).collect();
        needed.extend(numbers.into_iter().rev().take(version::COMPLETE_KEPT));
    }

    let oldest = lrps.versions_of(guid).map(|(number, _)| number).take(surplus);
    let dropped: Vec<u32> = oldest.filter(|number| !needed.contains(number)).collect();
    for number in dropped {
        draft.record(LrpEvent::VersionChanged { guid: guid.clone(), number, new_value: None });
    }
}

/// Removes the update and all versions of an LRP that is no longer desired.
pub(in crate::processes::lrp) fn forget(draft: &mut LrpDraft, guid: &ProcessGuid) {
    if draft.lrps.rollout(guid.as_str()).is_none() {
        return;
    }
    draft.record(LrpEvent::RolloutChanged { guid: guid.clone(), new_value: None });
    let numbers: Vec<u32> = draft.lrps.versions_of(guid).map(|(number, _)| number).collect();
    for number in numbers {
        draft.record(LrpEvent::VersionChanged { guid: guid.clone(), number, new_value: None });
    }
}

/// Whether the old copy of an index stays although the new one is healthy. During a start-first update, it stays
/// until the new one has been healthy for long enough. It does not stay on an evacuating cell, so that it cannot
/// delay a drain.
pub(in crate::processes::lrp) fn keeps_old_copy(lrps: &Lrps, key: &ActualKey) -> bool {
    let rollout = lrps.rollout(key.guid.as_str()).filter(|rollout| rollout.is_active());
    if rollout.is_none_or(|rollout| rollout.rules.order == ReplacementOrder::StopFirst) {
        return false;
    }
    let Some(Group { instance: Some(actual), evacuating: Some(copy) }) = lrps.group(key) else {
        return false;
    };
    let cell = copy.instance().and_then(|instance| lrps.cell_of(instance.cell));
    copy.version != actual.version && copy.stopping().is_none() && cell.is_none_or(|cell| !cell.evacuating)
}

/// Whether the target version of an active update is that of an index's old copy, and not that of its new copy. A
/// copy that is stopping does not count.
pub(in crate::processes::lrp) fn wants_old_copy(lrps: &Lrps, key: &ActualKey) -> bool {
    let rollout = lrps.rollout(key.guid.as_str()).filter(|rollout| rollout.is_active());
    let (Some(rollout), Some(group)) = (rollout, lrps.group(key)) else { return false };
    let is_wanted =
        |actual: &Arc<ActualRecord>| actual.version == rollout.wanted && actual.stopping().is_none();
    group.evacuating.as_ref().is_some_and(is_wanted) && !group.instance.as_ref().is_some_and(is_wanted)
}

/// Whether an index has a healthy ordinary copy on a cell that keeps it, so that it needs no old copy.
pub(in crate::processes::lrp) fn is_replaced(lrps: &Lrps, key: &ActualKey) -> bool {
    has_healthy_copy(lrps, key, Presence::Ordinary)
}

/// Whether the old copy of an index serves it while the new one moves to another cell.
pub(in crate::processes::lrp) fn has_safe_old_copy(lrps: &Lrps, key: &ActualKey) -> bool {
    has_healthy_copy(lrps, key, Presence::Evacuating)
}

/// Whether an index has a healthy copy of this kind on a cell that keeps it. While the node of that cell
/// restarts, the copy does not count, because no node checks its health.
fn has_healthy_copy(lrps: &Lrps, key: &ActualKey, presence: Presence) -> bool {
    let actual = lrps.group(key).and_then(|group| group.get(presence));
    let healthy = actual.filter(|actual| actual.is_running() && actual.stopping().is_none());
    let cell = healthy.and_then(|actual| actual.instance()).and_then(|instance| lrps.cell_of(instance.cell));
    cell.is_some_and(Cell::is_available)
}

/// Notes that an instance is healthy. If more indexes have the wanted version and are healthy than ever
/// before in this update, it resets the progress deadline.
pub(in crate::processes::lrp) fn record_progress(draft: &mut LrpDraft, guid: &ProcessGuid) {
    let Some(progress) = draft.lrps.indexes.updates.get(guid) else { return };
    let healthy = u32::try_from(progress.updated()).unwrap_or(u32::MAX);
    let at = draft.at;
    update_rollout(draft, guid, |rollout| {
        if healthy <= rollout.healthy_max {
            return None;
        }
        Some(Rollout { healthy_max: healthy, progress_at: at, ..rollout.clone() })
    });
}

/// Resets the progress deadline after an old instance has stopped, so the new one gets the full time to start.
pub(in crate::processes::lrp) fn reset_deadline_after_stop(draft: &mut LrpDraft, guid: &ProcessGuid) {
    let at = draft.at;
    if draft.allows(versions::V6) {
        update_rollout(draft, guid, |rollout| {
            rollout.is_active().then(|| Rollout { progress_at: at, ..rollout.clone() })
        });
    }
}

/// Resets the progress deadline of an update after the number of instances has changed. An update that completed with
/// zero instances has never tried its version. It resumes, so that the version becomes the good one or fails.
pub(in crate::processes::lrp) fn scaled(draft: &mut LrpDraft, guid: &ProcessGuid) {
    let at = draft.at;
    update_rollout(draft, guid, |rollout| {
        let is_untried = rollout.stage == RolloutStage::Complete && rollout.good != Some(rollout.wanted);
        let stage = if is_untried { RolloutStage::Rolling } else { rollout.stage };
        Some(Rollout { stage, healthy_max: 0, progress_at: at, ..rollout.clone() }).filter(Rollout::is_active)
    });
}

/// Gives an index the good version back, if its old copy was lost before the new one is healthy: that may never
/// happen. Only the first loss resets the progress deadline, so that the update ends.
pub(in crate::processes::lrp) fn restore_lost_copy(
    draft: &mut LrpDraft,
    key: &ActualKey,
    lost_copy: &ActualRecord,
) {
    let lrps = &draft.lrps;
    let at = draft.at;

    let lost_good_version = lrps.rollout(key.guid.as_str()).is_some_and(|rollout| {
        rollout.is_active() && rollout.good == Some(lost_copy.version) && rollout.wanted != lost_copy.version
    });
    let can_replace_new_copy = draft.actual(key, Presence::Ordinary).is_some_and(|new_copy| {
        let serves = new_copy.is_running() && lrps.is_hosted(&new_copy);
        let has_exclusive_bindings =
            new_copy.bindings.as_ref().is_some_and(|bindings| bindings.is_exclusive());
        let is_exclusive = has_exclusive_bindings && (!new_copy.overlaps() || lrps.is_hosted(&new_copy));
        new_copy.version != lost_copy.version && new_copy.stopping().is_none() && !serves && !is_exclusive
    });

    if draft.allows(versions::V5)
        && lost_good_version
        && lost_copy.stopping().is_none()
        && can_replace_new_copy
    {
        sometimes!("an index returns to the good version after the loss of its old copy");
        draft.requeue_with_version(key, lost_copy.version);
        update_rollout(draft, &key.guid, |rollout| {
            if rollout.has_lost_copy {
                return None;
            }
            Some(Rollout { has_lost_copy: true, progress_at: at, ..rollout.clone() })
        });
    }
}

/// Replaces the rollout of an LRP by the result of `next`, unless that is `None`. Callers use it to reset the
/// progress deadline.
fn update_rollout(
    draft: &mut LrpDraft,
    guid: &ProcessGuid,
    change: impl FnOnce(&Rollout) -> Option<Rollout>,
) {
    let new_value = draft.lrps.rollout(guid.as_str()).and_then(|rollout| change(rollout)).map(Arc::new);
    if new_value.is_some() {
        draft.record(LrpEvent::RolloutChanged { guid: guid.clone(), new_value });
    }
}
