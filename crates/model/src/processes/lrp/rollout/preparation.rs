//! Before an update stops a healthy instance, its cell pulls the next image and checks the next mounts.

use std::sync::Arc;

use capstan_types::Image;

use super::{ReplacementOrder, change::Change, obstacle};
use crate::{
    machine::{state::State, versions},
    processes::{
        lrp::{
            actual::{ActualKey, ActualRecord, InstanceKey, Presence},
            draft::LrpDraft,
            event::LrpEvent,
            handle::LrpDecision,
            report,
        },
        volumes,
    },
    time::Timestamp,
};

/// The version that the cell of an ordinary record has to prepare before the update replaces its instance.
///
/// A return to the good version never waits. Neither does an instance that will run on another cell, or whose
/// successor starts beside it.
pub(crate) fn version_to_prepare(state: &State, key: &ActualKey, actual: &ActualRecord) -> Option<u32> {
    let rollout = state.lrps.rollout(key.guid.as_str()).filter(|rollout| rollout.is_active())?;
    let wanted = rollout.wanted;
    let is_due = actual.is_serving() && wanted != rollout.good? && wanted != actual.version;
    mutant!("stopped-before-pull", return None);
    if !is_due || actual.prepared == Some(wanted) {
        return None;
    }

    let cell = state.lrps.host_of(actual.instance()?.cell)?;
    let next_definition = state.lrps.program(&key.guid, wanted)?.definition;
    let node = cell.incarnation.node;
    let bindings = next_definition.bindings();
    let is_exclusive = actual.bindings.iter().chain(&bindings).any(|bindings| bindings.is_exclusive());
    let pinned_node = bindings.and_then(|bindings| volumes::pin(&state.volumes, &bindings).ok()?);
    let may_stay =
        pinned_node.is_none_or(|pinned| pinned == node) && state.matches(node, next_definition.selector());
    let can_pull = Image::from_rootfs(&next_definition.rootfs).is_some() && cell.rootfs.runs_images();
    let stops_first = is_exclusive || rollout.rules.order == ReplacementOrder::StopFirst;
    let is_useful = stops_first && may_stay && can_pull;
    (is_useful && state.allows_on(node, versions::V6)).then_some(wanted)
}

/// Handles a cell's report that it has prepared `version` for an instance, or has failed to. An error fails the
/// update, and the instance keeps running. A report that the update does not wait for is ignored.
pub(in crate::processes::lrp) fn prepared(
    state: &State,
    at: Timestamp,
    (key, instance): (&ActualKey, InstanceKey),
    version: u32,
    error: Option<&Arc<str>>,
) -> LrpDecision {
    let (presence, actual) = report::find(state, key, instance)?;
    let is_awaited =
        presence == Presence::Ordinary && version_to_prepare(state, key, actual) == Some(version);
    if !is_awaited {
        return Ok(vec![]);
    }

    let Some(rollout) = state.lrps.rollout(key.guid.as_str()) else { return Ok(vec![]) };
    let mut draft = LrpDraft::new(state, at);
    // The command has no random number, so one is derived from the instance and the log index.
    let draw = instance.instance_guid ^ u128::from(state.index());
    let mut change =
        Change { draft: &mut draft, guid: &key.guid, rollout: (**rollout).clone(), term: state.term(), draw };
    if let Some(error) = error {
        let error: String = error.chars().take(2 * obstacle::REASON_CHARS_MAX).collect();
        let reason =
            format!("{key} keeps running, because its cell cannot prepare version {version}: {error}");
        change.fail(&reason.into(), None);
    } else {
        sometimes!("a cell prepares an update before it stops the old instance");
        change.draft.record(LrpEvent::Prepared { key: key.clone(), version });
        change.reset_deadline();
    }
    Ok(draft.into_events())
}
