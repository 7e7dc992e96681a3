//! After a restart, a node continues all instances and tasks that its guardian has kept, as far as they are
//! wanted and fit.

use capstan_model::{
    ids::Incarnation,
    machine::{command::Command, event::Event, state::State},
    processes::lrp::{actual::ResourceNeeds, command::LrpCommand, event::LrpEvent, restart::Restart},
};

use crate::{Committed, Invariant, used, verdicts::judged};

#[derive(Default)]
pub(crate) struct KeptWorkContinues;

impl Invariant for KeptWorkContinues {
    fn name(&self) -> &'static str {
        "a node continues the instances and tasks that its guardian has kept"
    }

    /// Fails if a restarted node announces its kept work in time, but some of that work is not adopted although it
    /// fits.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        for (command, _) in &committed.commands {
            let Command::Lrp(LrpCommand::AnnounceKept { announcement, kept }) = command else { continue };
            let me = announcement.incarnation;
            if has_returned_in_time(committed, me)
                && let Some(Restart::Away { cell, .. }) = committed.before.lrps.restart_of(me.node)
                && let Some(guid) = wrongly_dropped(&committed.after, cell.incarnation, me, kept)
            {
                return Err(format!("at {} {me} has kept {guid:032x}, but loses it", committed.index));
            }
        }
        Ok(())
    }
}

/// Whether this entry ends the wait for a restarting node with the announcement of its new incarnation `me`, which
/// means that the node came back before the wait ran out.
fn has_returned_in_time(committed: &Committed, me: Incarnation) -> bool {
    committed.events.iter().any(|event| match event {
        Event::Lrp(LrpEvent::Restarted { new_value: Some(Restart::Over { incarnation, .. }), .. }) => {
            *incarnation == me
        }
        _ => false,
    })
}

/// Returns the guid of an instance or task that is still on the incarnation `before`, although it is in `kept` and
/// would fit on the cell of the new incarnation `me`.
fn wrongly_dropped(state: &State, before: Incarnation, me: Incarnation, kept: &[u128]) -> Option<u128> {
    let host = state.lrps.cell_of(me)?;
    judged();
    let has_room = |needs: ResourceNeeds| {
        let mut used = used(state, host);
        used.take(needs);
        used.is_within(host.capacity)
    };
    let instances = state.lrps.on_cell(before).filter_map(|record| {
        let instance = record.actual.instance()?;
        Some((instance.instance_guid, record.actual.needs))
    });
    let tasks = state.tasks.on_cell(before).map(|task| (task.instance_guid(), task.definition.needs()));
    let mut not_adopted = instances.chain(tasks);
    not_adopted.find(|(guid, needs)| kept.contains(guid) && has_room(*needs)).map(|(guid, _)| guid)
}
