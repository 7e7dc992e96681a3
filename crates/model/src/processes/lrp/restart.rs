//! Nodes that restart while their guardians keep the instances and tasks of their cells.
//!
//! 1. The node announces its restart (`CellAway`). Its cell takes no more work, but keeps what it has. A
//!    crash leaves this step out.
//! 2. The next incarnation joins.
//! 3. It announces its cell, with the work that the guardian has kept (`AnnounceKept`). This work continues.
//!
//! Convergence replaces the rest, and everything if the node does not return in time.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    Lrps,
    actual::ResourceNeeds,
    cell::{self, Announcement, Cell, UsedResources},
    command::LrpCommand,
    event::LrpEvent,
    handle::LrpDecision,
    live::KeyedRecord,
    stranded,
};
use crate::{
    cluster::members::Member,
    ids::{Incarnation, NodeId},
    machine::{state::State, versions},
    processes::task::{Task, TaskEvent},
    time::Timestamp,
};

/// The longest duration of an announced restart. The node hands over its requests for at most 14 s, and needs
/// 2 s more to end. Its guardian ends all instances and tasks 60 s later. So no index runs twice.
const RETURNS_WITHIN: Duration = Duration::from_secs(80);
/// The longest time from the join of a node to the announcement of its cell.
const ANNOUNCES_WITHIN: Duration = Duration::from_secs(10);

/// The last restart of a node that kept instances or tasks. Stored by node id: new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restart {
    /// The node is away, or its next incarnation has not announced a cell yet.
    Away {
        /// The cell before the restart. Its instances and tasks still belong to its incarnation.
        cell: Arc<Cell>,
        /// The log time at which the cluster replaces them.
        until: Timestamp,
    },
    /// The next incarnation has the instances and tasks now.
    Over {
        incarnation: Incarnation,
        at: Timestamp,
        /// The number of instances and tasks that it kept.
        kept: u32,
        /// The number of instances and tasks that it did not keep.
        lost: u32,
    },
}

impl Lrps {
    /// The cell of a node, also while the node restarts.
    pub fn cell_on(&self, node: NodeId) -> Option<&Cell> {
        let away = || match self.restart_of(node) {
            Some(Restart::Away { cell, .. }) => Some(cell),
            Some(Restart::Over { .. }) | None => None,
        };
        self.cells.get(&node).or_else(away).map(|cell| &**cell)
    }

    /// As [`Lrps::cell_of`], also while the node restarts.
    pub fn host_of(&self, incarnation: Incarnation) -> Option<&Cell> {
        self.cell_on(incarnation.node).filter(|cell| cell.incarnation == incarnation)
    }
}

/// The nodes for which the cluster waits, and the end of each wait.
fn awaited(lrps: &Lrps) -> impl Iterator<Item = (NodeId, Timestamp)> {
    let mut awaited = lrps.indexes.awaited.iter().map(|(node, until)| (*node, *until));
    mutant!("away-for-ever", awaited.by_ref().for_each(drop));
    awaited
}

/// The nodes that did not return in time.
pub(super) fn overdue(lrps: &Lrps, at: Timestamp) -> impl Iterator<Item = NodeId> {
    awaited(lrps).filter(move |(_, until)| *until <= at).map(|(node, _)| node)
}

/// The next time at which a node is overdue.
pub(super) fn next_due(lrps: &Lrps) -> Option<Timestamp> {
    awaited(lrps).map(|(_, until)| until).min()
}

/// Handles `CellAway`: ends the cell of a node that restarts, and keeps its work until it returns. Nothing changes if
/// the incarnation has no cell, or an unreachable one without pinned instances, whose work is being replaced already.
pub(super) fn away(state: &State, at: Timestamp, incarnation: Incarnation) -> LrpDecision {
    let present = present_cell(&state.lrps, incarnation.node);
    let Some(cell) = present.filter(|cell| cell.incarnation == incarnation) else {
        sometimes!("a silent cell announces a restart", state.lrps.cell_of(incarnation).is_some());
        return Ok(vec![]);
    };
    mutant!("kept-twice", return Ok(await_return(cell, at.after(ANNOUNCES_WITHIN))));
    Ok(await_return(cell, at.after(RETURNS_WITHIN)))
}

/// Handles the join of a node's next incarnation: keeps the work of its old cell for a short time, in which it has to
/// announce the new cell. A deadline that is already set never moves later, however often the node restarts.
pub(super) fn joined(state: &State, node: NodeId) -> Vec<LrpEvent> {
    let lrps = &state.lrps;
    let until = state.log_time().after(ANNOUNCES_WITHIN);
    if let Some(Restart::Away { cell, until: old_deadline }) = lrps.restart_of(node) {
        sometimes!("a restart gives a node no more time", *old_deadline < until);
        let new_value = Restart::Away { cell: cell.clone(), until: until.min(*old_deadline) };
        return vec![LrpEvent::Restarted { node, new_value: Some(new_value) }];
    }
    match present_cell(lrps, node) {
        Some(cell) if state.allows(versions::UPDATES) => await_return(cell, until),
        _ => cell::ended(lrps, node),
    }
}

/// The cell of a node, if its instances still count. Of a silent cell, only those that outlast its silence do.
fn present_cell(lrps: &Lrps, node: NodeId) -> Option<&Arc<Cell>> {
    let bindings = || lrps.bound_to(node).filter_map(|record| record.actual.bindings.as_ref());
    lrps.cells.get(&node).filter(|cell| !cell.silent || bindings().any(|it| it.outlasts_silence()))
}

/// Ends a cell, and keeps its instances and tasks for its node's next incarnation.
fn await_return(cell: &Arc<Cell>, until: Timestamp) -> Vec<LrpEvent> {
    let incarnation = cell.incarnation;
    let new_value = Some(Restart::Away { cell: cell.clone(), until });
    vec![LrpEvent::CellEnded { incarnation }, LrpEvent::Restarted { node: incarnation.node, new_value }]
}

/// Follows a change of a member: a removed node never returns.
pub(super) fn member_changed(lrps: &Lrps, node: NodeId, member: &Member) -> Vec<LrpEvent> {
    if matches!(member, Member::Removed(_)) { give_up(lrps, node).collect() } else { vec![] }
}

/// Ends all waits for a node that never returns.
pub(crate) fn give_up(lrps: &Lrps, node: NodeId) -> impl Iterator<Item = LrpEvent> {
    let ended = lrps.restart_of(node).map(|_| LrpEvent::Restarted { node, new_value: None });
    ended.into_iter().chain(stranded::forget_on(lrps, node))
}

/// Ends all waits, because no instance or task belongs to the new cluster.
pub(crate) fn end_all(lrps: &Lrps) -> impl Iterator<Item = LrpEvent> {
    lrps.restarts.keys().map(|node| LrpEvent::Restarted { node: *node, new_value: None })
}

/// Adds the cell that a node announces. After a restart, the new cell adopts the instances whose guids its guardian has
/// `kept`. A repeat changes nothing. [`adopted_tasks`] has the events of tasks.
pub(super) fn announce_kept(
    state: &State,
    at: Timestamp,
    announcement: &Announcement,
    kept: &[u128],
) -> LrpDecision {
    let mut events = cell::announce(state, announcement)?;
    let incarnation = announcement.incarnation;
    let Some(ReturnedWork { instances, tasks, lost }) = ReturnedWork::new(state, announcement, kept) else {
        sometimes!(
            "a node returns after its instances were replaced",
            !events.is_empty() && !kept.is_empty()
        );
        return Ok(events);
    };
    sometimes!("a node restarts and keeps an instance", !instances.is_empty());
    sometimes!("a node restarts and keeps a task", !tasks.is_empty());
    let kept_count = saturating_u32(instances.len() + tasks.len());
    events.extend(instances.into_iter().map(|KeyedRecord { key, presence, .. }| LrpEvent::Adopted {
        key: key.clone(),
        presence,
        cell: incarnation,
    }));
    let new_value = Some(Restart::Over { incarnation, at, kept: kept_count, lost });
    events.push(LrpEvent::Restarted { node: incarnation.node, new_value });
    Ok(events)
}

/// The tasks that continue because of this command.
pub(crate) fn adopted_tasks(state: &State, command: &LrpCommand) -> Vec<TaskEvent> {
    let LrpCommand::AnnounceKept { announcement, kept } = command else { return vec![] };
    let cell = announcement.incarnation;
    let Some(returned) = ReturnedWork::new(state, announcement, kept) else { return vec![] };
    returned.tasks.into_iter().map(|task| TaskEvent::Adopted { guid: task.guid.clone(), cell }).collect()
}

/// The work of a cell whose node has restarted.
struct ReturnedWork<'a> {
    /// The instances that continue.
    instances: Vec<KeyedRecord<'a>>,
    /// The tasks that continue.
    tasks: Vec<&'a Arc<Task>>,
    /// The number of instances and tasks that do not continue.
    lost: u32,
}

impl<'a> ReturnedWork<'a> {
    /// Decides which instances and tasks continue: those whose guids the guardian has `kept`, as far as they
    /// fit, since the cell may have less room than before. `None` if the cluster does not wait for this
    /// announcement.
    fn new(state: &'a State, announcement: &Announcement, kept: &[u128]) -> Option<Self> {
        let incarnation = announcement.incarnation;
        let old_cell = match state.lrps.restart_of(incarnation.node)? {
            Restart::Away { cell, .. } if cell.incarnation != incarnation => cell.incarnation,
            Restart::Away { .. } | Restart::Over { .. } => return None,
        };
        let kept: BTreeSet<u128> = kept.iter().copied().collect();
        let mut used = UsedResources::default();
        // Returns whether an instance or a task continues, and if so reserves its resources.
        let mut try_adopt = |is_kept: bool, needs: ResourceNeeds| {
            let mut used_after = used;
            used_after.take(needs);
            let fits = used_after.is_within(announcement.capacity);
            sometimes!("a node has no room for a kept instance", is_kept && !fits);
            if is_kept && fits {
                used = used_after;
            }
            is_kept && fits
        };
        let (instances, replaced): (Vec<_>, Vec<_>) = state.lrps.on_cell(old_cell).partition(|record| {
            let instance = record.actual.instance().expect("a record on a cell has an instance");
            // An idle instance has no process that could be kept.
            try_adopt(kept.contains(&instance.instance_guid) || record.actual.is_idle(), record.actual.needs)
        });
        let on_cell = state.tasks.on_cell(old_cell);
        let (tasks, failed): (Vec<_>, Vec<_>) = on_cell
            .partition(|task| try_adopt(kept.contains(&task.instance_guid()), task.definition.needs()));
        Some(Self { instances, tasks, lost: saturating_u32(replaced.len() + failed.len()) })
    }
}

fn saturating_u32(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}
