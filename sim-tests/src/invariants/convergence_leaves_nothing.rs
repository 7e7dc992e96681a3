//! Each convergence gives all instances of drained cells other places, also in the middle of an update, unless
//! they are pinned or proxies, or wait with their data for a node that only stops. System instances wait for the other
//! work there. The cluster gives up nodes that stay away for too long, and at the end no node is away.

use std::collections::BTreeMap;

use capstan_invariants::{has_data_on, verdicts::judged};
use capstan_model::{
    ids::NodeId,
    machine::{command::Command, state::State},
    processes::lrp::{KeyedRecord, actual::ActualKey, command::LrpCommand, restart::Restart},
    time::Timestamp,
};

use super::{Invariant, indexes_keep_their_past::is_awaited, sites_stay_online::keeps_proxy};
use crate::{ledger::Committed, oracle::Observation};

/// A leader gives up an overdue node before it appends more than this many entries. Only one entry in each
/// second of log time counts. A jump of log time is not a long wait, so the check does not use the time itself.
const ENTRIES_MAX: u32 = 8;

#[derive(Default)]
pub(crate) struct ConvergenceLeavesNothing {
    term: u64,
    /// The nodes that are overdue, with the number of entries that count, and the time of the last one.
    overdue: BTreeMap<NodeId, (u32, Timestamp)>,
}

impl Invariant for ConvergenceLeavesNothing {
    fn name(&self) -> &'static str {
        "no instance stays on a drained cell, or waits in vain for its node"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                if has_converged(committed) {
                    check_drained_cells(committed)?;
                }
                self.check_overdue_nodes(committed)
            }
            Observation::Settled { state, .. } => {
                away(state).map_or(Ok(()), |node| Err(format!("node {node} is still away")))
            }
            _ => Ok(()),
        }
    }
}

impl ConvergenceLeavesNothing {
    /// Fails if one leader appends more than [`ENTRIES_MAX`] entries without giving up an overdue node.
    fn check_overdue_nodes(&mut self, committed: &Committed) -> Result<(), String> {
        if self.term != committed.term {
            self.term = committed.term;
            self.overdue = BTreeMap::new();
        }
        let state = &committed.after;
        let now = committed.after.log_time();
        let is_overdue = |node: &NodeId| away_until(state, *node).is_some_and(|until| until <= now);
        self.overdue.retain(|node, _| is_overdue(node));
        for node in nodes(state).filter(is_overdue) {
            let (entries, last_counted_at) = self.overdue.entry(node).or_default();
            // Only one entry in each second of log time counts.
            if now.as_secs() > last_counted_at.as_secs() {
                *entries += 1;
                *last_counted_at = now;
            }
            judged();
            if *entries > ENTRIES_MAX {
                return Err(format!("at {} the cluster still waits for node {node}", committed.index));
            }
        }
        Ok(())
    }
}

fn has_converged(committed: &Committed) -> bool {
    committed
        .commands
        .iter()
        .any(|(command, reply)| matches!(command, Command::Lrp(LrpCommand::Converge { .. })) && reply.is_ok())
}

/// Fails if a convergence leaves an instance on a drained cell. Checks only the cells that were drained before the
/// entry, because the entry may drain another cell after its convergence.
fn check_drained_cells(committed: &Committed) -> Result<(), String> {
    for (key, guid) in on_drained(&committed.before) {
        judged();
        if on_drained(&committed.after).any(|(_, left)| left == guid) {
            return Err(format!("at {} {key} stays on a drained cell", committed.index));
        }
    }
    Ok(())
}

/// A node that the cluster still waits for.
pub(crate) fn away(state: &State) -> Option<NodeId> {
    nodes(state).find(|node| away_until(state, *node).is_some())
}

fn nodes(state: &State) -> impl Iterator<Item = NodeId> {
    state.records().map(|record| record.incarnation.node)
}

/// The time until which the cluster waits for a node that restarts.
fn away_until(state: &State, node: NodeId) -> Option<Timestamp> {
    match state.lrps.restart_of(node)? {
        Restart::Away { until, .. } => Some(*until),
        Restart::Over { .. } => None,
    }
}

/// Returns the key and the guid of each instance that has to leave a drained cell and has no replacement yet.
pub(super) fn on_drained(state: &State) -> impl Iterator<Item = (&ActualKey, u128)> {
    let drained = state.lrps.cells().filter(|(_, cell)| cell.evacuating && !cell.silent);
    let records = drained.flat_map(move |(_, cell)| {
        // System instances leave only after the tasks and the other movable instances have left.
        let is_system = |record: &KeyedRecord<'_>| state.lrps.is_system(&record.key.guid);
        let mut others = state.lrps.on_cell(cell.incarnation).filter(|record| !is_system(record));
        let has_other_work = others.any(|record| !record.actual.is_pinned())
            || state.tasks.on_cell(cell.incarnation).next().is_some();
        state.lrps.on_cell(cell.incarnation).filter(move |record| !has_other_work || !is_system(record))
    });
    records.filter_map(move |record| {
        let group = state.lrps.group(record.key)?;
        let instance = record.actual.instance()?;
        let node = instance.cell.node;
        let is_alone = group.instance.is_some() && group.evacuating.is_none();
        let is_movable = record.actual.stopping().is_none() && !record.actual.is_pinned();
        if !is_alone || !is_movable || keeps_proxy(state, record.key) {
            return None;
        }
        let stays_with_data = has_data_on(state, record.key, node) && is_awaited(state, record.key, node);
        if stays_with_data {
            return None;
        }
        Some((record.key, instance.instance_guid))
    })
}
