//! Steps that are due without a command: replace lost instances, evacuate cells, restart after a wait,
//! continue updates.
//!
//! The leader proposes `Converge` as long as there is a step. Apply lists the steps again, and does the first
//! [`STEPS_MAX`]. Placing instances is not among them: auctions do that. Updates continue when nothing more
//! urgent is due, so that each of their steps finds the state from which it was planned.

use std::{sync::Arc, time::Duration};

use super::{
    Lrps,
    actual::{ActualKey, ActualRecord, InstanceKey, InstancePhase, Presence, StopCause},
    consequences,
    crash::Restarts,
    desired::DesiredRecord,
    draft::LrpDraft,
    event::LrpEvent,
    live::KeyedRecord,
    restart,
    rollout::{self, Rollout, RolloutStage},
    stranded,
    tag::{ModificationTag, Purpose},
};
use crate::{
    cluster::new_cluster::RAISED_BY,
    ids::{Incarnation, NodeId},
    ingress,
    machine::state::State,
    processes::volumes::instance,
    time::Timestamp,
};

/// The most steps of one command.
pub const STEPS_MAX: usize = 256;

/// One reconciliation step that moves the instances of LRPs towards their desired state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConvergenceStep {
    /// The cell of a record is gone, or silent and not its pin. The record is removed, and a desired index
    /// gets a new one.
    Replace { key: ActualKey, presence: Presence },
    /// The cell of an instance is drained. The index is placed elsewhere, and a running instance stays until
    /// the new one runs. A pinned instance has this step only if its node leaves the cluster, and stops. A
    /// system instance stops too.
    Evacuate { key: ActualKey },
    /// The wait after a crash is over.
    Restart { key: ActualKey },
    /// A node that restarts did not return in time, so its instances are lost.
    GiveUp { node: NodeId },
    /// An update continues.
    Update(rollout::RolloutStep),
}

/// Returns the steps that are due, most urgent first. Steps of updates are returned only if no urgent step is due.
pub fn steps(state: &State, at: Timestamp) -> impl Iterator<Item = ConvergenceStep> {
    let nothing_is_urgent = urgent_steps(state, at).next().is_none();
    let update_steps = if nothing_is_urgent { Some(rollout::steps::due(state, at)) } else { None };
    urgent_steps(state, at).chain(update_steps.into_iter().flatten().map(ConvergenceStep::Update))
}

fn urgent_steps(state: &State, at: Timestamp) -> impl Iterator<Item = ConvergenceStep> {
    let lrps = &state.lrps;
    let given_up = restart::overdue(lrps, at).map(|node| ConvergenceStep::GiveUp { node });
    given_up.chain(replacement_steps(lrps)).chain(evacuation_steps(state)).chain(restart_steps(lrps, at))
}

/// The next time at which a step is due, if nothing else happens.
pub fn next_due(state: &State, at: Timestamp) -> Option<Timestamp> {
    let lrps = &state.lrps;
    let crashed = lrps.indexes.restarts.get_min().map(|(at, _)| *at);
    [crashed, restart::next_due(lrps), rollout::steps::next_due(state, at)].into_iter().flatten().min()
}

/// Returns a `Replace` step for each record whose cell is gone, unless its instance still counts, as a pinned one on
/// an unreachable cell does.
fn replacement_steps(lrps: &Lrps) -> impl Iterator<Item = ConvergenceStep> {
    let gone = lrps.indexes.closed.iter().filter(move |cell| is_gone(lrps, **cell));
    let records = gone.flat_map(|cell| lrps.on_cell(*cell)).filter(|record| !lrps.is_hosted(record.actual));
    records.map(|KeyedRecord { key, presence, .. }| ConvergenceStep::Replace { key: key.clone(), presence })
}

fn is_gone(lrps: &Lrps, cell: Incarnation) -> bool {
    mutant!("lost-cells-kept", return false);
    !lrps.is_present(cell)
}

/// The steps that move or stop the instances on drained cells that are still reachable.
fn evacuation_steps(state: &State) -> impl Iterator<Item = ConvergenceStep> {
    let lrps = &state.lrps;
    let closed = lrps.indexes.closed.iter().filter_map(|cell| lrps.cell_of(*cell));
    let drained = closed.filter(|cell| cell.evacuating && !cell.silent).map(|cell| cell.incarnation);
    drained.flat_map(move |cell| {
        // System instances stop last, because they may collect the logs and metrics of the others.
        let must_leave_first = |record: KeyedRecord<'_>| {
            !stays_during_drain(state, record.key, record.actual) && !lrps.is_system(&record.key.guid)
        };
        let has_other_work = state.tasks.count_on(cell) > 0 || lrps.on_cell(cell).any(must_leave_first);
        let records =
            lrps.on_cell(cell).filter(move |record| !has_other_work || !lrps.is_system(&record.key.guid));
        records.filter_map(move |record| drain_step(state, &record))
    })
}

/// The step for a record on a drained cell. During an update, the old copy of an index ends as soon as the
/// new one is healthy. If its version is wanted again, it becomes the ordinary one first, and then moves.
fn drain_step(state: &State, record: &KeyedRecord<'_>) -> Option<ConvergenceStep> {
    let lrps = &state.lrps;
    let key = record.key;
    let has_canaries = |rollout: &Arc<Rollout>| rollout.stage == RolloutStage::Canaries;
    if mutant!("canary-blocks-drain") && lrps.rollout(key.guid.as_str()).is_some_and(has_canaries) {
        return None;
    }
    let is_leaving = |instance: InstanceKey| state.is_leaving(instance.cell.node);
    // Nothing stays on a node that leaves the cluster.
    let stays =
        stays_during_drain(state, key, record.actual) && !record.actual.instance().is_some_and(is_leaving);
    if is_ordinary_and_not_stopping(record) && !stays {
        return Some(ConvergenceStep::Evacuate { key: key.clone() });
    }
    let can_retire_old_copy = record.presence == Presence::Evacuating
        && rollout::is_replaced(lrps, key)
        && !rollout::wants_old_copy(lrps, key);
    can_retire_old_copy.then(|| ConvergenceStep::Update(rollout::RolloutStep::Retire { key: key.clone() }))
}

/// Whether an instance stays on a cell that is drained or shuts down. Pinned instances and proxies always do. One with
/// data on the node stays only during a shutdown. The caller handles nodes that leave the cluster.
pub fn stays_during_drain(state: &State, key: &ActualKey, actual: &ActualRecord) -> bool {
    let node = actual.instance().and_then(|instance| state.record(instance.cell.node));
    let is_shutting_down = node.is_some_and(|node| node.leaving);
    let mut is_proxy = ingress::is_proxy(state, &key.guid);
    mutant!("drain-stops-proxy", is_proxy = false);
    let stays_with_data = is_shutting_down && instance::is_at_home(state, key, actual);
    actual.is_pinned() || stays_with_data || is_proxy
}

/// The instances of a cell that get another place when the cell is drained.
pub(crate) fn movable_instances(lrps: &Lrps, cell: Incarnation) -> impl Iterator<Item = KeyedRecord<'_>> {
    lrps.on_cell(cell).filter(|record| is_movable(lrps, record))
}

pub(super) fn is_movable(lrps: &Lrps, record: &KeyedRecord<'_>) -> bool {
    is_ordinary_and_not_stopping(record) && !record.actual.is_pinned() && !lrps.is_system(&record.key.guid)
}

fn is_ordinary_and_not_stopping(record: &KeyedRecord<'_>) -> bool {
    record.presence == Presence::Ordinary && record.actual.stopping().is_none()
}

fn restart_steps(lrps: &Lrps, mut at: Timestamp) -> impl Iterator<Item = ConvergenceStep> {
    mutant!("restart-before-its-time", at = at.after(Duration::from_secs(20)));
    let due = lrps.indexes.restarts.iter().take_while(move |(due, _)| *due <= at);
    due.map(|(_, key)| ConvergenceStep::Restart { key: key.clone() })
}

/// Executes the first [`STEPS_MAX`] steps that are due. `draw` is the random number for the tags of new records.
pub(super) fn converge(state: &State, at: Timestamp, draw: u128) -> Vec<LrpEvent> {
    let mut draft = LrpDraft::new(state, at);
    // A command without a session may be executed twice. The records of the second time need other epochs.
    let draw = draw ^ u128::from(state.index());
    for step in steps(state, at).take(STEPS_MAX) {
        match step {
            ConvergenceStep::Replace { key, presence } => {
                sometimes!("a lost cell's instance is replaced", presence == Presence::Ordinary);
                sometimes!("an evacuating instance is lost with its cell", presence == Presence::Evacuating);
                replace_lost(state, &mut draft, &key, presence, draw);
            }
            ConvergenceStep::Evacuate { key } => {
                preserving_has_run(&mut draft, &key, |draft| evacuate(draft, &key, draw));
            }
            ConvergenceStep::Restart { key } => {
                sometimes!("an instance is started again after its wait");
                draft.unclaim(&key);
            }
            ConvergenceStep::GiveUp { node } => draft.record(LrpEvent::Restarted { node, new_value: None }),
            ConvergenceStep::Update(step) => rollout::steps::execute(state, &mut draft, &step, draw),
        }
    }
    draft.into_events()
}

/// Replaces a record whose cell is lost, and keeps it as stranded if its instance may return. If the record was the
/// old copy that served during an update, the index may go back to the last good version.
pub(super) fn replace_lost(
    state: &State,
    draft: &mut LrpDraft,
    key: &ActualKey,
    presence: Presence,
    draw: u128,
) {
    let old_copy = if presence == Presence::Evacuating { draft.actual(key, presence) } else { None };
    stranded::remember(state, draft, key, presence);
    preserving_has_run(draft, key, |draft| draft.replace(key, presence, draw));
    if let Some(copy) = old_copy.filter(|copy| !copy.is_idle()) {
        rollout::restore_lost_copy(draft, key, &copy);
    }
}

/// Calls `unassign`, which takes an index from its cell. If the index may run only once and has already run, sets
/// `has_run` in its next record, so that it does not run again.
fn preserving_has_run(draft: &mut LrpDraft, key: &ActualKey, unassign: impl FnOnce(&mut LrpDraft)) {
    let finished = draft.actual(key, Presence::Ordinary).filter(|actual| {
        let Restarts { count_max, has_run, .. } = Restarts::of(actual);
        let runs_once = count_max == Some(0);
        let has_finished = has_run || actual.is_idle();
        runs_once && has_finished && actual.stopping().is_none()
    });
    unassign(draft);
    if let Some(finished) = finished
        && let Some(next) = draft.actual(key, Presence::Ordinary)
        && matches!(next.phase, InstancePhase::Unclaimed { .. })
        && next.version == finished.version
        && !Restarts::of(&next).has_run
    {
        draft.change(key, |next| {
            let bindings = Arc::make_mut(next.bindings.get_or_insert_default());
            bindings.restarts.get_or_insert_default().has_run = true;
        });
    }
}

/// Places an index elsewhere. Its running instance stays until the new one runs, without a time limit; Diego
/// ends it when the new one cannot be placed. An instance that does not run yet is not kept. During an
/// update, an index may have an old copy too. If the cell of that copy stays, or if its version is wanted
/// again, the old copy continues instead.
pub(super) fn evacuate(draft: &mut LrpDraft, key: &ActualKey, draw: u128) {
    let actual = draft.actual(key, Presence::Ordinary).expect("an instance on a cell has a record");
    if actual.is_pinned() || draft.lrps.is_system(&key.guid) {
        // No other cell may run it, so it only stops.
        return draft.stop(key, Presence::Ordinary, StopCause::Killed, draw);
    }
    sometimes!("an instance is evacuated while it runs", actual.is_running());
    sometimes!("an instance is evacuated before it runs", !actual.is_running());
    mutant!("evacuated-before-another-runs", return draft.unclaim(key));
    let keeps_old_copy =
        rollout::has_safe_old_copy(&draft.lrps, key) || rollout::wants_old_copy(&draft.lrps, key);
    if actual.is_running() && !keeps_old_copy {
        draft.remove(key, Presence::Evacuating);
        draft.keep_evacuating(key, &actual, draft.at, draw);
    }
    draft.unclaim(key);
}

/// Replaces all instance records when the state moves to a new cluster, because their cells belong to the old one.
/// All modification tags get new epochs, so clients replace their cached copies, even those that the old cluster has
/// changed since. `draw` is random.
pub(crate) fn begin_anew(state: &State, at: Timestamp, draw: u128) -> Vec<LrpEvent> {
    let mut draft = LrpDraft::new(state, at);
    for before in state.lrps.all_desired() {
        let drawn = ModificationTag::drawn(draw, &before.guid, Purpose::Desired);
        let tag = ModificationTag { index: before.tag.index + RAISED_BY, ..drawn };
        let after = Arc::new(DesiredRecord { tag, ..(**before).clone() });
        draft.record(LrpEvent::DesiredChanged { before: before.clone(), after });
    }
    for key in state.lrps.stranded.keys() {
        stranded::forget(&mut draft, key);
    }
    for (key, group) in state.lrps.groups() {
        for (presence, _) in group.records() {
            draft.replace(key, presence, draw);
        }
    }
    consequences::append_to(state, at, draft.into_events())
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::ConvergenceStep as Step;
