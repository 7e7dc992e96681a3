//! The versions of an LRP, and its last update.

use std::sync::Arc;

use capstan_model::{
    machine::state::State,
    processes::lrp::{
        desired::DesiredRecord,
        guid::ProcessGuid,
        rollout::{self, RolloutStage},
    },
};
use capstan_types::cluster::{FailedVersion, LrpUpdate, LrpVersion, LrpVersions, UpdateStage};

use crate::http::times::utc;

/// At most `limit` versions, newest first. `None` if the LRP has none.
pub(crate) fn versions(state: &State, guid: &ProcessGuid, limit: usize) -> Option<LrpVersions> {
    let update = update(state, state.lrps.desired(guid.as_str())?)?;
    let mut stored: Vec<_> = state.lrps.versions_of(guid).collect();
    stored.reverse();
    let versions = stored.into_iter().take(limit).filter_map(|(number, version)| {
        let manifest = rollout::manifest(state, guid, number)?;
        Some(LrpVersion {
            version: number,
            created_at: utc(version.at),
            by: version.by.to_string(),
            complete: version.was_complete,
            running: running(state, guid, number),
            manifest: manifest.base,
            extras: manifest.extras,
        })
    });
    Some(LrpVersions { process_guid: guid.to_string(), update, versions: versions.collect() })
}

/// The last update; `None` if the LRP has no versions.
pub(crate) fn update(state: &State, desired: &Arc<DesiredRecord>) -> Option<LrpUpdate> {
    let rollout = state.lrps.rollout(desired.guid.as_str())?;
    let status = rollout::status(state, desired, state.log_time())?;
    let label_of = |version| label(&state.lrps.label(&desired.guid, version));
    Some(LrpUpdate {
        version: rollout.wanted,
        label: label_of(rollout.wanted),
        good: rollout.good,
        stage: stage(rollout.stage, status.waits_for_promotion, rollout.failed.is_some()),
        instances: desired.instances(),
        updated: status.updated,
        replacing: status.replacing,
        waits_for: status.waits_for,
        obstacle: status.obstacle,
        promoted_at: status.promoted_at.map(utc),
        failed: rollout.failed.as_ref().map(|failed| FailedVersion {
            version: failed.version,
            label: label_of(failed.version),
            reason: failed.reason.to_string(),
            cause: failed.cause.clone(),
            at: utc(failed.at),
        }),
    })
}

/// The model stores a missing label as an empty one.
pub(crate) fn label(stored: &str) -> Option<String> {
    (!stored.is_empty()).then(|| stored.to_owned())
}

fn stage(rollout_stage: RolloutStage, waits_for_promotion: bool, has_failed: bool) -> UpdateStage {
    match rollout_stage {
        RolloutStage::Canaries if waits_for_promotion => UpdateStage::Waiting,
        RolloutStage::Canaries => UpdateStage::Canaries,
        // Starting an update clears the last failure, so a rollout that still has one is a revert.
        RolloutStage::Rolling if has_failed => UpdateStage::Reverting,
        RolloutStage::Rolling => UpdateStage::Rolling,
        RolloutStage::Complete => UpdateStage::Complete,
        RolloutStage::Halted => UpdateStage::Halted,
    }
}

/// Counts the instances of a version on all cells, including those that are about to stop.
fn running(state: &State, guid: &ProcessGuid, version: u32) -> u32 {
    let records = state.lrps.groups_of(guid).flat_map(|(_, group)| group.records());
    let running = records.filter(|(_, actual)| actual.version == version && actual.instance().is_some());
    u32::try_from(running.count()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_shows_whether_an_update_waits_or_returns() {
        let cases = [
            (RolloutStage::Canaries, false, false, UpdateStage::Canaries),
            (RolloutStage::Canaries, true, false, UpdateStage::Waiting),
            (RolloutStage::Rolling, false, false, UpdateStage::Rolling),
            (RolloutStage::Rolling, false, true, UpdateStage::Reverting),
            (RolloutStage::Complete, false, true, UpdateStage::Complete),
            (RolloutStage::Halted, false, true, UpdateStage::Halted),
        ];
        for (of, waits_for_promotion, has_failed, expected) in cases {
            assert_eq!(stage(of, waits_for_promotion, has_failed), expected, "{of:?}");
        }
    }
}
