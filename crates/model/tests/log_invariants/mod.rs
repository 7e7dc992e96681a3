//! Replays a log, and checks every invariant after each entry.

use capstan_invariants::Committed;
use capstan_model::machine::{apply::apply, command::Entry, state::State};

pub(crate) fn check(log: &[Entry]) {
    let mut state = State::default();
    let mut invariants = capstan_invariants::all();
    for (index, entry) in (1..).zip(log) {
        let commands = match entry {
            Entry::V1 { commands, .. } => &commands[..],
            Entry::V2 { .. } => &[],
        };
        let before = state.clone();
        let applied = apply(&mut state, index, entry);
        // No leader acts here. With a term for each entry, none has been idle for too long.
        let committed = Committed::new(index, commands, applied, before, state.clone());
        for invariant in &mut invariants {
            if let Err(found) = invariant.observe(&committed) {
                panic!("{}: {found}", invariant.name());
            }
        }
    }
}
