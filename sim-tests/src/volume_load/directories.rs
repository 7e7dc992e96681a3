//! The directories of volumes on all machines. They outlive nodes and losses of power.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use crate::{
    net::Place,
    oracle::{Observation, Oracle},
    trace::Trace,
};

/// Why a directory appears or disappears.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectoryChange {
    /// A cell has created an empty one.
    Created,
    /// An operator has copied it from another machine.
    Copied,
    /// A cell has deleted it.
    Deleted,
    /// A cell has replaced it by the data of a transfer.
    Installed { revision: u64, is_whole: bool },
}

pub(crate) struct VolumeDirectories {
    trace: Arc<Trace>,
    oracle: Arc<Oracle>,
    present: Mutex<BTreeSet<(Place, String)>>,
    /// Whether the new data of each transfer is whole, by its number.
    staged: Mutex<BTreeMap<(Place, u128), bool>>,
}

impl VolumeDirectories {
    pub(crate) fn new(trace: Arc<Trace>, oracle: Arc<Oracle>) -> Self {
        Self { trace, oracle, present: Mutex::default(), staged: Mutex::default() }
    }

    pub(crate) fn has(&self, node: Place, volume: &str) -> bool {
        self.lock().contains(&(node, volume.to_owned()))
    }

    /// Creates or deletes the directory of a volume on a node, and reports that to the trace and the oracle. A creation
    /// or deletion that changes nothing is not reported. An installation always is, because it replaces the data.
    pub(crate) fn change(&self, node: Place, volume: &str, change: DirectoryChange) {
        let directory = (node, volume.to_owned());
        let has_effect = match change {
            DirectoryChange::Created | DirectoryChange::Copied => self.lock().insert(directory),
            DirectoryChange::Installed { .. } => {
                self.lock().insert(directory);
                true
            }
            DirectoryChange::Deleted => self.lock().remove(&directory),
        };
        if has_effect {
            self.trace.event(node, "directory", &[], format!("{volume} {change:?}").as_bytes());
            self.oracle.observe(&Observation::Directory { node, volume, change });
        }
    }

    pub(crate) fn staged(&self) -> MutexGuard<'_, BTreeMap<(Place, u128), bool>> {
        self.staged.lock().expect("nothing panics while holding it")
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<(Place, String)>> {
        self.present.lock().expect("nothing panics while holding it")
    }
}
