//! Only an operator ends the pause of a trigger. From version 7 on that also holds for a trigger that a push has removed,
//! as long as a revert can bring it back.

use std::{collections::BTreeMap, sync::Arc};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    machine::{command::Command, event::Event, versions::V7},
    requests::{
        spec_store::SpecsId,
        triggers::{TriggerCommand, TriggerEvent},
    },
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

#[derive(Default)]
pub(crate) struct PausesLast {
    /// The triggers that were removed while they were paused, each with the last specs that had it.
    removed: BTreeMap<Arc<str>, SpecsId>,
}

impl Invariant for PausesLast {
    fn name(&self) -> &'static str {
        "a paused trigger stays paused until it is resumed"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let Committed { before, after, index, .. } = committed;
        for event in &committed.events {
            let Event::Trigger(TriggerEvent::Changed { name, trigger }) = event else { continue };
            // A trigger that was removed while paused is still paused if the specs that last had it still exist.
            let last_specs = self.removed.remove(name);
            let is_revertible = last_specs.is_some_and(|id| after.specs.version(id).is_some());
            let was_paused = before.triggers.get(name).map_or(is_revertible, |old| old.paused.is_some());
            if !was_paused || is_resumed(committed, name) {
                continue;
            }
            judged();
            match (trigger, before.triggers.specs()) {
                (Some(trigger), _) if trigger.paused.is_none() => {
                    return Err(format!("index {index}: {name} is no longer paused"));
                }
                (None, Some(specs)) if before.allows(V7) => drop(self.removed.insert(name.clone(), specs)),
                _ => {}
            }
        }
        Ok(())
    }
}

fn is_resumed(committed: &Committed, name: &Arc<str>) -> bool {
    committed.commands.iter().any(|(command, _)| {
        matches!(command, Command::Trigger(TriggerCommand::Resume { trigger, .. }) if trigger == name)
    })
}
