//! A cell deletes a directory only after `volume rm`, and in the end it has done so. It never creates an empty
//! one for a volume that was used, and starts nothing without the directory.

use std::collections::BTreeSet;

use capstan_model::{
    machine::state::State,
    processes::volumes::{VolumeName, Volumes},
    sometimes,
};

use super::Invariant;
use crate::{net::Place, oracle::Observation, volume_load::directories::DirectoryChange};

#[derive(Default)]
pub(crate) struct VolumesKeepTheirData {
    volumes: Volumes,
    directories: BTreeSet<(Place, String)>,
}

impl Invariant for VolumesKeepTheirData {
    fn name(&self) -> &'static str {
        "the directory of a volume is created once, and deleted only after its removal"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => self.volumes = committed.after.volumes.clone(),
            Observation::Directory { node, volume, change } => return self.changed(*node, volume, *change),
            Observation::UnitStarted { process } => {
                let mut names = process.bindings.iter().flat_map(|bindings| &bindings.volumes);
                if let Some(name) =
                    names.find(|name| !self.directories.contains(&(process.node, name.to_string())))
                {
                    return Err(format!("{process:?} starts without the directory of {name}"));
                }
            }
            Observation::Settled { state, .. } => {
                return being_removed(state)
                    .map_or(Ok(()), |name| Err(format!("{name} is still being removed")));
            }
            _ => {}
        }
        Ok(())
    }
}

impl VolumesKeepTheirData {
    fn changed(&mut self, node: Place, name: &str, change: DirectoryChange) -> Result<(), String> {
        let volume = self.volumes.get(name).filter(|volume| volume.node.0 == node);
        let is_allowed = match change {
            DirectoryChange::Created => volume.is_none_or(|volume| !volume.was_used),
            DirectoryChange::Copied => true,
            DirectoryChange::Deleted => volume.is_some_and(|volume| volume.is_removing),
        };
        if change == DirectoryChange::Deleted {
            sometimes!("a cell deletes the directory of a removed volume");
            self.directories.remove(&(node, name.to_owned()));
        } else {
            self.directories.insert((node, name.to_owned()));
        }
        if is_allowed {
            Ok(())
        } else {
            Err(format!("{change:?} {name} on node {node}, which has {volume:?}"))
        }
    }
}

/// A volume whose cell has yet to delete it, and could.
pub(crate) fn being_removed(state: &State) -> Option<&VolumeName> {
    let has_cell = |node| state.lrps.cell_on(node).is_some_and(|cell| !cell.silent);
    state.volumes.iter().find(|(_, volume)| volume.is_removing && has_cell(volume.node)).map(|(name, _)| name)
}
