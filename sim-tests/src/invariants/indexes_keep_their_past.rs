//! An index keeps its own volume while that cell is open, and never gets an earlier one back. Once it has used the volume,
//! labels move it only if its manifest asks for others, and a single instance also waits for a node that is away.
//! An index that runs once starts no process after it has lost its cell as an idle one.

use std::collections::BTreeSet;

use capstan_invariants::{has_data_on, may_run, verdicts::judged};
use capstan_model::{
    ids::NodeId,
    machine::{event::Event, state::State},
    processes::{
        lrp::{actual::ActualKey, crash::Restarts, event::LrpEvent},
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
                        Event::Volume(VolumeEvent { name, new_value: Some(new_value) })
                            if new_value.is_attached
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
                Err(format!("{process} runs a second time"))
            }
            _ => Ok(()),
        }
    }
}

/// Whether a volume may be attached after an entry: it was so before, or it is new and its index has no other volume
/// that it must keep.
fn may_be_attached(name: &VolumeName, before: &State, after: &State) -> bool {
    judged();
    if let Some(known) = before.volumes.get(name.as_str()) {
        return known.is_attached;
    }
    let Some(key) = instance::owner(name.as_str()) else { return false };
    let Some((_, old_volume)) = instance::attached(&before.volumes, &key) else { return true };
    let placed = after.lrps.group(&key).and_then(|group| group.instance.as_ref());
    // A reason to leave the old volume counts if it holds before or after the entry.
    [before, after].iter().any(|state| {
        let is_closed = state.lrps.cell_on(old_volume.node).is_none_or(|cell| cell.evacuating);
        let is_excluded = placed.is_some_and(|actual| !may_run(state, &key, actual, old_volume.node));
        sometimes!("an index leaves its volume because of labels", is_excluded && !is_closed);
        if !has_data_on(before, &key, old_volume.node) {
            return is_closed || is_excluded;
        }
        let is_given_up = is_closed && !is_awaited(state, &key, old_volume.node);
        is_given_up || (is_excluded && has_other_selectors(state, &key))
    })
}

fn has_other_selectors(state: &State, key: &ActualKey) -> bool {
    let mut selectors = state.lrps.versions_of(&key.guid).map(|(_, version)| version.definition.selector());
    selectors.next().is_some_and(|first| selectors.any(|other| other != first))
}

/// Whether the only instance of an LRP must still wait for a node. It waits unless the node is drained or removed, or
/// has been lost for longer than `instance_volume_wait`.
pub(super) fn is_awaited(state: &State, key: &ActualKey, node: NodeId) -> bool {
    let Some((record, wait)) = state.record(node).zip(state.settings.instance_volume_wait()) else {
        return false;
    };
    let is_only_instance = state.lrps.desired(key.guid.as_str()).is_some_and(|lrp| lrp.instances() == 1);
    let is_withdrawn = record.draining || state.is_leaving(node) || state.is_gone(node);
    if !is_only_instance || is_withdrawn {
        return false;
    }
    !record.lost || record.lost_at.is_some_and(|at| u128::from(state.log_time().0 - at.0) < wait.as_nanos())
}
