//! An index keeps its own volume while that cell is open and has the labels for it, and never gets an earlier one back.
//! An index that runs once starts no process after it has lost its cell as an idle one.

use std::collections::BTreeSet;

use capstan_invariants::{may_run, verdicts::judged};
use capstan_model::{
    machine::{event::Event, state::State},
    processes::{
        lrp::{crash::Restarts, event::LrpEvent},
        volumes::{VolumeEvent, VolumeName, instance},
    },
    sometimes,
};

use super::Invariant;
use crate::{instances::UnitId, oracle::Observation};

#[derive(Default)]
pub(crate) struct IndexesKeepTheirPast {
    /// The instances that must not start.
    done: BTreeSet<UnitId>,
}

impl Invariant for IndexesKeepTheirPast {
    fn name(&self) -> &'static str {
        "an index keeps its volume while its cell is open, and does not repeat its only run"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                for event in &committed.events {
                    match event {
                        Event::Volume(VolumeEvent { name, now: Some(now) })
                            if now.is_attached
                                && !may_be_attached(name, &committed.before, &committed.after) =>
                        {
                            return Err(format!("at {}: {event:?}", committed.index));
                        }
                        Event::Lrp(LrpEvent::ActualChanged { after, .. }) if Restarts::of(after).has_run => {
                            self.done.extend(after.instance().map(|it| UnitId::Instance(it.instance_guid)));
                        }
                        _ => {}
                    }
                }
                Ok(())
            }
            Observation::UnitStarted { process } if self.done.contains(&process.unit.id()) => {
                Err(format!("{process:?} runs a second time"))
            }
            _ => Ok(()),
        }
    }
}

fn may_be_attached(name: &VolumeName, before: &State, after: &State) -> bool {
    judged();
    if let Some(known) = before.volumes.get(name.as_str()) {
        return known.is_attached;
    }
    let Some(key) = instance::owner(name.as_str()) else { return false };
    instance::attached(&before.volumes, &key).is_none_or(|(_, old)| {
        let placed = after.lrps.group(&key).and_then(|group| group.instance.as_ref());
        [before, after].iter().any(|state| {
            let is_closed = state.lrps.cell_on(old.node).is_none_or(|cell| cell.evacuating);
            let is_excluded = placed.is_some_and(|actual| !may_run(state, &key, actual, old.node));
            sometimes!("an index leaves its volume because of labels", is_excluded && !is_closed);
            is_closed || is_excluded
        })
    })
}
