//! The cluster waits for a node that restarts: 80 s after an announced restart, 10 s after the first join.
//! Until then no other instance takes the place of those on its cell.

use std::{collections::BTreeMap, time::Duration};

use capstan_model::{
    cluster::workers::WorkersCommand,
    ids::{Incarnation, NodeId},
    machine::{command::Command, event::Event},
    processes::lrp::{
        actual::{ActualKey, InstanceKey, InstancePhase, Presence},
        command::LrpCommand,
        event::LrpEvent,
        restart::Restart,
    },
    time::Timestamp,
};

use crate::{Committed, Invariant, verdicts::judged};

const AFTER_ANNOUNCEMENT: Duration = Duration::from_secs(80);
const AFTER_JOIN: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct RestartsAreAwaited {
    newest: BTreeMap<NodeId, Incarnation>,
    /// The incarnations whose nodes are away, and the end of each wait.
    away: BTreeMap<NodeId, (Incarnation, Timestamp)>,
}

impl Invariant for RestartsAreAwaited {
    fn name(&self) -> &'static str {
        "the cluster waits for a node that restarts, for a bounded time"
    }

    /// Checks that each wait for a restarting node has the right deadline and does not end early, and that no instance
    /// of an awaited cell is replaced unless the cell has reported its end.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let now = committed.after.log_time();
        for event in &committed.events {
            let is_legal = match event {
                Event::NodeJoined(joined) => {
                    self.newest.insert(joined.node(), joined.incarnation);
                    true
                }
                Event::Lrp(LrpEvent::Restarted { node, new_value: Some(Restart::Away { cell, until }) }) => {
                    let expected = self.end_of_wait(now, cell.incarnation);
                    self.away.insert(*node, (cell.incarnation, *until));
                    judged();
                    *until == expected
                }
                Event::Lrp(LrpEvent::Restarted { node, new_value: next }) => {
                    let waited = self.away.remove(node);
                    let is_wait_over = waited.is_none_or(|(_, until)| until <= now);
                    let has_returned = next.is_some();
                    has_returned || is_wait_over || is_gone_for_good(committed)
                }
                Event::Lrp(LrpEvent::ActualRemoved { key, presence: Presence::Ordinary, actual }) => {
                    let awaited = actual.instance().filter(|instance| self.is_awaited(instance.cell));
                    awaited.is_none_or(|instance| {
                        is_end_reported(committed, instance) || !awaits_new_cell(committed, key)
                    })
                }
                _ => true,
            };
            if !is_legal {
                return Err(format!("at {}, {now:?}: {event:?}", committed.index));
            }
        }
        Ok(())
    }
}

impl RestartsAreAwaited {
    /// Returns until when the cluster must wait for the node of the incarnation `away`. The wait is long if `away` is
    /// still the node's newest incarnation. Once a later one has joined, it is short, and never extends an earlier
    /// wait.
    fn end_of_wait(&self, now: Timestamp, away: Incarnation) -> Timestamp {
        if self.newest.get(&away.node) == Some(&away) {
            return now.after(AFTER_ANNOUNCEMENT);
        }
        let until = now.after(AFTER_JOIN);
        self.away.get(&away.node).map_or(until, |(_, earlier)| until.min(*earlier))
    }

    fn is_awaited(&self, cell: Incarnation) -> bool {
        self.away.get(&cell.node).is_some_and(|(away, _)| *away == cell)
    }
}

/// Whether the entry may remove a node, or begins a new cluster. The latter is an entry without commands.
fn is_gone_for_good(committed: &Committed) -> bool {
    let may_remove = |(command, _): &(Command, _)| {
        matches!(command, Command::Members(_) | Command::Workers(WorkersCommand::Forget))
    };
    committed.commands.is_empty() || committed.commands.iter().any(may_remove)
}

/// Whether the cell itself reported the end of the instance, before its node ended.
pub(super) fn is_end_reported(committed: &Committed, ended: InstanceKey) -> bool {
    committed.commands.iter().any(|(command, reply)| match command {
        Command::Lrp(LrpCommand::Crashed { instance, .. } | LrpCommand::Stopped { instance, .. }) => {
            *instance == ended && reply.is_ok()
        }
        _ => false,
    })
}

/// Whether the index waits for another cell now.
pub(super) fn awaits_new_cell(committed: &Committed, key: &ActualKey) -> bool {
    let group = committed.after.lrps.group(key);
    let instance = group.and_then(|group| group.instance.as_ref());
    instance.is_some_and(|actual| matches!(actual.phase, InstancePhase::Unclaimed { .. }))
}
