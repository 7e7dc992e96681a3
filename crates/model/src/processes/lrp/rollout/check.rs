//! Invariants of versions and updates.

use super::{Rollout, RolloutStage};
use crate::processes::lrp::{
    Lrps,
    actual::{ActualKey, ActualRecord},
    guid::ProcessGuid,
};

/// Returns the first invariant that does not hold.
pub(in crate::processes::lrp) fn check(lrps: &Lrps) -> Result<(), String> {
    if let Some((guid, number)) = lrps.versions.keys().find(|(guid, _)| lrps.rollout(guid.as_str()).is_none())
    {
        return Err(format!("{guid} has a version {number} without an update"));
    }
    for (guid, rollout) in &lrps.rollouts {
        check_rollout(lrps, guid, rollout).map_err(|reason| format!("{guid}: {reason}"))?;
    }
    Ok(())
}

fn check_rollout(lrps: &Lrps, guid: &ProcessGuid, rollout: &Rollout) -> Result<(), String> {
    let Rollout { wanted, good, newest, stage, waits_since, .. } = rollout;
    let desired = lrps.desired(guid.as_str()).ok_or("it is updated, but not desired")?;
    let stored = |version: u32| lrps.versions.get(&(guid.clone(), version));
    let present = stored(*wanted).ok_or_else(|| format!("version {wanted} is wanted, but not stored"))?;
    if present.definition != desired.definition {
        return Err(format!("its definition is not that of version {wanted}"));
    }
    if good.is_some_and(|good| stored(good).is_none()) {
        return Err("its good version is not stored".to_owned());
    }
    if lrps.versions_of(guid).any(|(number, _)| number > *newest) {
        return Err(format!("it has a version after {newest}"));
    }
    if waits_since.is_some() && *stage != RolloutStage::Canaries {
        return Err("it waits for a promotion without canaries".to_owned());
    }
    for (key, group) in lrps.desired_groups(desired) {
        for (_, actual) in group.records().filter(|(_, actual)| actual.stopping().is_none()) {
            if stored(actual.version).is_none() {
                return Err(format!("{key} has version {}, which is not stored", actual.version));
            }
            if *stage == RolloutStage::Complete && actual.version != *wanted {
                return Err(format!("{key} has version {} after the update", actual.version));
            }
        }
    }
    Ok(())
}

/// Whether both copies of an index may be healthy: during an update, or while they stop.
pub(in crate::processes::lrp) fn may_both_run(
    lrps: &Lrps,
    key: &ActualKey,
    new: &ActualRecord,
    old: &ActualRecord,
) -> bool {
    let is_updated = lrps.rollout(key.guid.as_str()).is_some_and(|rollout| rollout.is_active());
    new.version != old.version && (is_updated || new.stopping().is_some())
}
