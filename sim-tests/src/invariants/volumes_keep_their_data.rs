//! A cell deletes a directory only after `volume rm`, and in the end it has done so. It never creates an empty
//! one for a volume that was used, and starts nothing without the directory.
//!
//! A transfer replaces a directory only by whole data, and only after its commit. The old cell deletes its copy after
//! that. No instance starts with the replaced data, and in the end no volume is held.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    machine::{event::Event, state::State},
    processes::volumes::{VolumeEvent, VolumeName, Volumes, transfer::TransferPhase},
    sometimes,
};

use super::Invariant;
use crate::{ledger::Committed, net::Place, oracle::Observation, volume_load::directories::DirectoryChange};

#[derive(Default)]
pub(crate) struct VolumesKeepTheirData {
    volumes: Volumes,
    directories: BTreeSet<(Place, String)>,
    /// The volumes and revisions of the transfers whose data has arrived.
    installed: BTreeSet<(String, u64)>,
}

impl Invariant for VolumesKeepTheirData {
    fn name(&self) -> &'static str {
        "the directory of a volume is created once, and deleted only after its removal"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                check_dropped_records(committed)?;
                self.volumes = committed.after.volumes.clone();
                // An imported volume may be used only after its data has arrived.
                let mut usable_imports = self
                    .volumes
                    .iter()
                    .filter(|(_, it)| it.is_imported && !it.is_held() && !committed.after.is_gone(it.node));
                if let Some(stale) = usable_imports
                    .find(|(name, it)| !self.installed.contains(&(name.to_string(), it.revision)))
                {
                    return Err(format!("{stale:?} can be used without its new data"));
                }
            }
            Observation::Directory { node, volume, change } => {
                return self.check_directory_change(*node, volume, *change);
            }
            Observation::UnitStarted { process } => {
                let mut names = process.bindings.iter().flat_map(|bindings| &bindings.volumes);
                if let Some(name) =
                    names.find(|name| !self.directories.contains(&(process.node, name.to_string())))
                {
                    return Err(format!("{process} starts without the directory of {name}"));
                }
            }
            Observation::Settled { state, .. } => {
                return pending_removal_or_transfer(state)
                    .map_or(Ok(()), |name| Err(format!("{name} is still being removed or copied")));
            }
            _ => {}
        }
        Ok(())
    }
}

impl VolumesKeepTheirData {
    /// Notes a change of a volume's directory. Fails if a node creates an empty one for a used volume, deletes one that
    /// is neither removed nor moved away, or installs data that is incomplete or not expected.
    fn check_directory_change(
        &mut self,
        node: Place,
        name: &str,
        change: DirectoryChange,
    ) -> Result<(), String> {
        let volume = self.volumes.get(name).filter(|volume| volume.node.0 == node);
        let is_allowed = match change {
            DirectoryChange::Created => volume.is_none_or(|volume| !volume.was_used),
            DirectoryChange::Copied => true,
            DirectoryChange::Deleted => {
                let transfer = self.volumes.get(name).and_then(|volume| volume.transfer);
                let has_left =
                    transfer.is_some_and(|it| it.phase == TransferPhase::Discarding && it.from.0 == node);
                sometimes!("a volume moves with its data", has_left);
                volume.map_or(has_left, |volume| volume.is_removing)
            }
            DirectoryChange::Installed { revision, is_whole } => {
                self.installed.insert((name.to_owned(), revision));
                is_whole && volume.is_some_and(|volume| volume.revision == revision && volume.is_held())
            }
        };
        if change == DirectoryChange::Deleted {
            sometimes!("a cell deletes the directory of a removed volume");
            self.directories.remove(&(node, name.to_owned()));
        } else {
            self.directories.insert((node, name.to_owned()));
        }
        judged();
        if is_allowed {
            Ok(())
        } else {
            Err(format!("{change:?} {name} on node {node}, which has {volume:?}"))
        }
    }
}

/// Fails if an entry drops the record of a volume without `volume rm`, except after a failed first import or on a
/// removed node.
fn check_dropped_records(committed: &Committed) -> Result<(), String> {
    let mut changed = BTreeMap::new();
    for event in &committed.events {
        let Event::Volume(VolumeEvent { name, new_value }) = event else { continue };
        let earlier_in_entry = changed.insert(name, *new_value);
        let before = earlier_in_entry.unwrap_or_else(|| committed.before.volumes.get(name.as_str()).copied());
        if let (Some(dropped), None) = (before, new_value)
            && !dropped.is_removing
            && !committed.after.is_gone(dropped.node)
        {
            sometimes!("a failed import leaves no volume");
            let is_first_import = !dropped.was_used
                && dropped.transfer.is_some_and(|transfer| transfer.revision == dropped.revision);
            if !is_first_import {
                return Err(format!("index {} drops {name}: {dropped:?}", committed.index));
            }
        }
    }
    Ok(())
}

/// Returns a volume that still waits for its deletion or transfer, although a reachable cell could work on that.
pub(crate) fn pending_removal_or_transfer(state: &State) -> Option<&VolumeName> {
    let has_cell = |node| state.lrps.cell_on(node).is_some_and(|cell| !cell.silent);
    for (name, volume) in state.volumes.iter() {
        let can_be_deleted = volume.is_removing && has_cell(volume.node);
        let can_be_transferred = volume.transfer.is_some_and(|transfer| transfer.actors().any(has_cell));
        if can_be_deleted || can_be_transferred {
            return Some(name);
        }
    }
    None
}
