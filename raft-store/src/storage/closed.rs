//! Reads the data directory of a stopped node as its next start will find it, and changes nothing.

use std::{io, sync::Arc};

use capstan_model::ids::ClusterId;

use super::{
    LOG, OpenError, can_replace_state, check_state_reaches_log, failed, find_state, load_state,
    state_read_failed,
};
use crate::{
    storage::{
        engine::Disk,
        generation::{Generation, GenerationPointer},
        log::LogStore,
        snapshot::{self, SnapshotDir, is_damaged},
    },
    type_config::LogId,
    write::machine::{LoadedState, load, version},
};

/// The data of a stopped node.
pub(crate) struct ClosedStore {
    pub(crate) loaded: LoadedState,
    /// `None` if it lacks the last applied entry. The next start begins a new log after that entry.
    pub(crate) log: Option<LogStore>,
}

impl ClosedStore {
    /// The last entry in the state.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.loaded.applied.map(|applied| applied.log_id)
    }

    /// The last entry of the node.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.log.as_ref().map_or_else(|| self.applied(), LogStore::last)
    }
}

/// Reads a directory whose identity names this cluster. `None` if its node has done nothing yet. `newest_version` is
/// the newest cluster version that this binary knows.
///
/// A state with some unreadable rows is used if no snapshot can replace it.
pub(crate) fn read(
    disk: &Arc<dyn Disk>,
    cluster: Option<ClusterId>,
    newest_version: u32,
) -> Result<Option<ClosedStore>, OpenError> {
    let log = match disk.open_closed(LOG) {
        Ok(engine) => Some(LogStore::read_all(engine, Arc::default()).map_err(failed("read the log"))?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => return Err(OpenError::InUse(error)),
        Err(error) => return Err(failed("open the log")(error)),
    };
    let Some(log) = log.filter(|log| !log.is_untouched()) else {
        // A node that belongs to a cluster must have a log.
        return match cluster {
            Some(_) => Err(OpenError::Incomplete { missing: "the log" }),
            None => Ok(None),
        };
    };

    let load_newest = |accepts_damaged_rows| newest_state(disk, &log, newest_version, accepts_damaged_rows);
    let loaded = match load_newest(false) {
        Err(damage) if damage.repair_snapshot().is_some_and(|repair| repair.is_optional) => {
            load_newest(true)?
        }
        loaded => loaded?,
    };

    let applied = loaded.applied.map(|applied| applied.log_id);
    check_state_reaches_log(&log, applied)?;
    let log_has_last_applied = match applied {
        Some(applied) => log.contains(applied).map_err(failed("read the log"))?,
        None => true,
    };
    Ok(Some(ClosedStore { loaded, log: log_has_last_applied.then_some(log) }))
}

/// Loads the live state, or a snapshot if that is newer or the state is damaged.
fn newest_state(
    disk: &Arc<dyn Disk>,
    log: &LogStore,
    newest_version: u32,
    accepts_damaged_rows: bool,
) -> Result<LoadedState, OpenError> {
    let live = live_state(disk, log, newest_version, accepts_damaged_rows);
    let applied = match &live {
        Ok(live) => live.applied.map(|applied| applied.log_id),
        Err(OpenError::StateDamaged { .. }) => None,
        Err(_) => return live,
    };
    // As the next start does: only a snapshot that replaces a damaged state has to be intact in all its rows.
    let check = if live.is_ok() { SnapshotDir::check } else { SnapshotDir::check_all };
    let snapshot = newest_snapshot_after(disk, applied, check)?;
    let snapshot_last_entry = snapshot.as_ref().map(|snapshot| snapshot.manifest().last_log_id);
    match (live, snapshot) {
        (Err(damage), _) if !can_replace_state(snapshot_last_entry, log) => Err(damage),
        (_, Some(snapshot)) => load_snapshot(&**disk, &snapshot, newest_version),
        (Ok(live), None) => Ok(live),
        // The log alone can rebuild the damaged state.
        (Err(_), None) => Ok(LoadedState::default()),
    }
}

/// Loads the state that the pointer names. Without a pointer, returns the empty state.
fn live_state(
    disk: &Arc<dyn Disk>,
    log: &LogStore,
    newest_version: u32,
    accepts_damaged_rows: bool,
) -> Result<LoadedState, OpenError> {
    let GenerationPointer::Current(number) = find_state(&**disk, log)? else {
        return Ok(LoadedState::default());
    };
    let generation =
        Generation::open_closed(disk, number).map_err(state_read_failed(log, "open the state"))?;
    load_state(&generation, log, newest_version, accepts_damaged_rows)
}

/// Returns the newest snapshot that ends after the entry `applied` and in which `check` finds no damage.
fn newest_snapshot_after(
    disk: &Arc<dyn Disk>,
    applied: Option<LogId>,
    check: fn(&SnapshotDir) -> io::Result<()>,
) -> Result<Option<SnapshotDir>, OpenError> {
    for snapshot in snapshot::list_read_only(disk).map_err(failed("open the snapshots"))? {
        if Some(snapshot.manifest().last_log_id) <= applied {
            break;
        }
        match check(&snapshot) {
            Ok(()) => return Ok(Some(snapshot)),
            Err(error) if is_damaged(&error) => {}
            Err(error) => return Err(failed("check the snapshots")(error)),
        }
    }
    Ok(None)
}

fn load_snapshot(
    disk: &dyn Disk,
    snapshot: &SnapshotDir,
    newest_version: u32,
) -> Result<LoadedState, OpenError> {
    let engine = disk.open_closed(&snapshot.db()).map_err(failed("open the newest snapshot"))?;
    match version::find_unsupported(&*engine, newest_version).map_err(failed("read the cluster version"))? {
        Some(raised) => Err(OpenError::newer_version(raised, newest_version)),
        None => load(&*engine).map_err(failed("load the newest snapshot")),
    }
}
