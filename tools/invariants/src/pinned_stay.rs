//! While its cell is only silent, a pinned instance keeps its record. So a short partition restarts none.

use capstan_model::{
    machine::{event::Event, state::State},
    processes::lrp::{actual::Presence, event::LrpEvent},
};

use crate::{
    Committed, Invariant,
    restarts_are_awaited::{awaits_new_cell, is_end_reported},
    verdicts::judged,
};

#[derive(Default)]
pub(crate) struct PinnedStay;

impl Invariant for PinnedStay {
    fn name(&self) -> &'static str {
        "a pinned instance is not replaced while its cell is only silent"
    }

    /// Fails if the entry gives up a pinned instance and waits for a new cell, although its cell is only unreachable
    /// and has not reported its end.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        for event in &committed.events {
            let Event::Lrp(LrpEvent::ActualRemoved { key, presence: Presence::Ordinary, actual }) = event
            else {
                continue;
            };
            let Some(instance) = actual.instance() else { continue };
            let is_pinned = actual.bindings.as_ref().is_some_and(|bindings| bindings.outlasts_silence());
            if !is_pinned {
                continue;
            }
            let is_silent = |state: &State| state.lrps.cell_of(instance.cell).is_some_and(|cell| cell.silent);
            let stays_silent = is_silent(&committed.before) && is_silent(&committed.after);
            judged();
            if stays_silent && awaits_new_cell(committed, key) && !is_end_reported(committed, instance) {
                return Err(format!("at {}: {event:?}", committed.index));
            }
        }
        Ok(())
    }
}
