//! Reports of cells about their instances. If the instance is not current, the report is refused, and the
//! cell has to stop the instance.

use std::sync::Arc;

use capstan_types::cluster::CrashCause;

use super::{
    actual::{ActualKey, ActualRecord, InstanceKey, InstancePhase, NetInfo, Presence, StopCause},
    crash,
    draft::LrpDraft,
    event::LrpEvent,
    handle::LrpDecision,
    rollout, stranded,
};
use crate::{
    machine::{
        rejection::{Rejection, check_size},
        state::State,
        versions,
    },
    time::Timestamp,
};

/// In bytes. The reporting cell cuts longer ones.
pub const REASON_BYTES_MAX: usize = 10_240;

/// The LRP instance whose end a node reports.
#[derive(Debug, Clone, Copy)]
pub(super) struct EndedInstance<'a> {
    pub(super) key: &'a ActualKey,
    pub(super) instance: InstanceKey,
    pub(super) draw: u128,
}

/// Records that an instance is healthy. Nothing changes if it is known to run, is evacuating, or has to stop.
pub(super) fn running(
    state: &State,
    at: Timestamp,
    key: &ActualKey,
    instance: InstanceKey,
    net: &Arc<NetInfo>,
) -> LrpDecision {
    let (presence, actual) = find(state, key, instance)?;
    let is_known = matches!(&actual.phase, InstancePhase::Running { net: known, .. } if known == net);
    if presence == Presence::Evacuating || is_known || actual.stopping().is_some() {
        return Ok(vec![]);
    }
    let mut draft = LrpDraft::new(state, at);
    draft.mark_running(key, instance, net);
    Ok(draft.into_events())
}

/// Records the crash of an instance. One that had to stop counts as stopped instead. So does an evacuating
/// one, since another record has its place already.
pub(super) fn crashed(
    state: &State,
    at: Timestamp,
    end: EndedInstance<'_>,
    reason: &Arc<str>,
    cause: Option<CrashCause>,
) -> LrpDecision {
    // The index of a stranded instance has a new record already, so its crash counts as a stop too.
    if find_stranded(state, end.key, end.instance).is_some() {
        return stopped(state, at, end);
    }
    let (presence, actual) = find(state, end.key, end.instance)?;
    sometimes!("an instance ends by itself just before its stop", actual.stopping().is_some());
    sometimes!("an evacuating copy crashes", presence == Presence::Evacuating);
    if presence == Presence::Evacuating || actual.stopping().is_some() {
        return stopped(state, at, end);
    }
    check_size("the reason of a crash", reason, REASON_BYTES_MAX)?;
    let count = crash::count_after(actual, at);
    sometimes!("an instance waits after a crash", count >= crash::WAITS_FROM);
    let mut draft = LrpDraft::new(state, at);
    // If the only earlier crash was forgotten, the count stays the same, so triggers need an event of their own.
    if count == actual.crash_count && state.allows(versions::V5) {
        draft.record(LrpEvent::CrashedAgain { key: end.key.clone(), reason: reason.clone(), at });
    }
    draft.change(end.key, |actual| {
        actual.phase = crash::Restarts::of(actual).phase_after(count);
        actual.crash_count = count;
        actual.crash_reason = reason.clone();
        actual.crash_cause = cause.map(|cause| (end.instance.cell.node, cause));
        actual.since = at;
    });
    Ok(draft.into_events())
}

/// Records that an instance has ended. A stranded one is forgotten. Otherwise its record is removed, and a desired
/// index gets a new one.
pub(super) fn stopped(state: &State, at: Timestamp, end: EndedInstance<'_>) -> LrpDecision {
    let mut draft = LrpDraft::new(state, at);
    if find_stranded(state, end.key, end.instance).is_some() {
        stranded::forget(&mut draft, end.key);
        return Ok(draft.into_events());
    }
    let (presence, actual) = find(state, end.key, end.instance)?;
    draft.replace(end.key, presence, end.draw);
    if actual.stopping() == Some(StopCause::Renewed) {
        rollout::reset_deadline_after_stop(&mut draft, &end.key.guid);
    }
    Ok(draft.into_events())
}

/// Counts the crashes after which a cell has restarted an instance in place. A late duplicate never lowers the count.
pub(super) fn healed(
    state: &State,
    at: Timestamp,
    (key, instance): (&ActualKey, InstanceKey),
    count: u32,
    reason: &Arc<str>,
) -> LrpDecision {
    check_size("the reason of a crash", reason, REASON_BYTES_MAX)?;
    let is_new_crash =
        |actual: &ActualRecord| count >= crash::count_after(actual, at) && actual.stopping().is_none();
    let with_crash = |actual: &ActualRecord| ActualRecord {
        crash_count: count,
        crash_reason: reason.clone(),
        since: at,
        ..actual.clone()
    };
    let mut draft = LrpDraft::new(state, at);
    if let Some(actual) = find_stranded(state, key, instance).filter(|actual| is_new_crash(actual)) {
        draft.record(LrpEvent::Stranded { key: key.clone(), new_value: Some(Arc::new(with_crash(actual))) });
    } else if let (Presence::Ordinary, actual) = find(state, key, instance)?
        && is_new_crash(actual)
    {
        // If the only earlier crash was forgotten, the count stays the same, so triggers need an event of their own.
        if count == actual.crash_count {
            draft.record(LrpEvent::CrashedAgain { key: key.clone(), reason: reason.clone(), at });
        }
        draft.change(key, |actual| *actual = with_crash(actual));
    }
    Ok(draft.into_events())
}

fn find_stranded<'a>(
    state: &'a State,
    key: &ActualKey,
    instance: InstanceKey,
) -> Option<&'a Arc<ActualRecord>> {
    state.lrps.stranded(key).filter(|actual| actual.instance() == Some(instance))
}

/// Returns the record of an instance with its presence. Fails if the index has no record of this instance.
pub(super) fn find<'a>(
    state: &'a State,
    key: &ActualKey,
    instance: InstanceKey,
) -> Result<(Presence, &'a ActualRecord), Rejection> {
    let group = state.lrps.group(key);
    if mutant!("stale-instance-accepted")
        && let Some(group) = group.filter(|group| group.presence_of(instance).is_none())
        && let Some(actual) = group.instance.as_deref().filter(|actual| actual.instance().is_some())
    {
        return Ok((Presence::Ordinary, actual));
    }
    let found = group.and_then(|group| {
        let presence = group.presence_of(instance)?;
        group.get(presence).map(|actual| (presence, &**actual))
    });
    sometimes!("a report names an instance that is not current", found.is_none());
    found.ok_or_else(|| Rejection::StaleInstance { guid: key.guid.clone(), index: key.index })
}
