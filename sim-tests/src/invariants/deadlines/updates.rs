//! The deadlines of `docs/guides/updates.md`.

use std::time::Duration;

use capstan_model::processes::lrp::{
    actual::{ActualKey, Group},
    desired::DesiredRecord,
    rollout::{Rollout, RolloutStage},
};

use super::{AT_ONCE, Duty};
use crate::world::Conditions;

/// Lists the duties of all LRPs: an active update must make progress, a halted one has no duties, and outside an update
/// replaced copies must stop.
pub(super) fn duties(conditions: &Conditions) -> Vec<Duty> {
    let lrps = &conditions.state.lrps;
    let mut duties = Vec::new();
    for desired in lrps.all_desired() {
        let rollout = lrps.rollout(desired.guid.as_str()).map(|rollout| &**rollout);
        match rollout {
            Some(rollout) if rollout.is_active() => duties.extend(update_duty(conditions, desired, rollout)),
            Some(rollout) if rollout.stage == RolloutStage::Halted => {}
            _ => duties.extend(
                lrps.groups_of(&desired.guid).filter_map(|(key, group)| replaced_copy_duty(key, group)),
            ),
        }
    }
    duties
}

/// Returns the duty of an active update: a version that waits must be promoted after `promote_after`, and an update
/// that makes no progress must fail.
fn update_duty(conditions: &Conditions, desired: &DesiredRecord, rollout: &Rollout) -> Option<Duty> {
    let guid = &desired.guid;
    let version = rollout.wanted;
    let rules = rollout.rules;
    if let Some(since) = rollout.waits_since {
        let is_due = since.after(rules.promote_after()?) <= conditions.log_time;
        let condition =
            || format!("version {version} of {guid} has waited for promote_after, and is not promoted");
        return is_due.then(|| Duty::new(AT_ONCE, condition()));
    }
    // An update has a time limit only if it can return to a good version.
    if rollout.good.is_none_or(|good| good == version) {
        return None;
    }
    // No deadline applies while the node of one of its instances does not work.
    let mut records = conditions.state.lrps.groups_of(guid).flat_map(|(_, group)| group.records());
    if records.any(|(_, actual)| actual.instance().is_some_and(|it| !conditions.is_working(it.cell))) {
        return None;
    }
    // A pull and the end of an old copy each reset the limit, and so does a change of the LRP.
    let stop = Duration::from_millis(rules.stop_after_ms + rules.stop_within_ms);
    let within = 2 * rules.within() + stop + rules.healthy_for();
    let healthy = rollout.healthy_max;
    let revision = desired.tag.index;
    let condition = format!(
        "the update of {guid} (revision {revision}) to version {version} stays at {healthy} healthy instances, and does not fail"
    );
    Some(Duty::new(within, condition))
}

/// Returns the duty to stop the old copy on a drained node, if its replacement is healthy. This applies outside
/// updates.
fn replaced_copy_duty(key: &ActualKey, group: &Group) -> Option<Duty> {
    let is_replaced =
        group.instance.as_ref()?.is_serving() && group.evacuating.as_ref()?.stopping().is_none();
    is_replaced
        .then(|| Duty::new(AT_ONCE, format!("{key} has a healthy replacement, but its old copy stays")))
}
