//! A pause outlasts the removal of its trigger, so that undoing a wrong push starts nothing that an operator had paused.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::TriggerEvent;
use crate::{
    machine::{state::State, versions},
    requests::{run::control::Pause, spec_store::SpecsId},
};

/// The row of a paused trigger that the current specs lack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedPause {
    pause: Pause,
    /// The last specs that had the trigger. The pause ends when the cluster drops them, which bounds these rows.
    specs: SpecsId,
}

impl RetainedPause {
    fn has_ended(&self, state: &State) -> bool {
        state.specs.version(self.specs).is_none()
    }
}

/// The pause with which a new trigger begins. It counts even if the revert itself has displaced the last specs with the
/// trigger.
pub(super) fn of_new_trigger(state: &State, name: &str) -> Option<Pause> {
    mutant!("pause-lost-with-trigger", return None);
    state.triggers.retained_pauses.get(name).map(|retained| retained.pause.clone())
}

/// Returns the events that retain the pauses of the triggers that `declared` lacks, and that forget each retained pause
/// whose trigger is back or whose specs are gone.
pub(super) fn retain(state: &State, declared: &BTreeSet<&Arc<str>>) -> Vec<TriggerEvent> {
    let Some(specs) = state.triggers.specs() else { return Vec::new() };
    if !state.allows(versions::V7) {
        return Vec::new();
    }
    let mut events = Vec::new();
    for (name, retained) in &state.triggers.retained_pauses {
        if declared.contains(name) || retained.has_ended(state) {
            events.push(TriggerEvent::PauseRetained { name: name.clone(), retained: None });
        }
    }
    for (name, removed) in state.triggers.iter().filter(|(name, _)| !declared.contains(name)) {
        if let Some(pause) = removed.paused.clone() {
            let retained = Some(RetainedPause { pause, specs });
            events.push(TriggerEvent::PauseRetained { name: name.clone(), retained });
        }
    }
    events
}
