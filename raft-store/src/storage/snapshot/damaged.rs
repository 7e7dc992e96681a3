//! Snapshots whose files were damaged after they were complete.
//!
//! They stay on the disk until the state is live, but the node does not use them any more.

use std::{
    io, mem,
    sync::{Arc, Mutex, atomic::Ordering},
};

use super::{SnapshotDir, SnapshotHandle, Snapshots};
use crate::{
    storage::engine::{Direction, is_damage},
    write::machine,
};

/// Rows in one read.
const READ_ROWS: usize = 1_024;
/// Greater than the key of every row.
const END: &[u8] = &[u8::MAX];

/// Whether the error means that data of a snapshot is damaged or missing, so that it stays unreadable.
pub(crate) fn is_damaged(error: &io::Error) -> bool {
    is_damage(error) || error.kind() == io::ErrorKind::NotFound
}

/// The paths and numbers of damaged snapshots.
#[derive(Debug, Default)]
pub(super) struct DamagedSnapshots(Mutex<Vec<(String, u64)>>);

impl DamagedSnapshots {
    /// Records a snapshot as damaged. If `error` does not indicate damage, returns it instead.
    pub(super) fn add(&self, path: String, number: u64, error: io::Error) -> io::Result<()> {
        if !is_damaged(&error) {
            return Err(error);
        }
        tracing::error!(path, %error, "a snapshot is damaged: it is not used any more");
        #[cfg(feature = "simulation")]
        crate::witness::report(&crate::witness::StorageChange::DamageFound(&error.to_string()));
        self.0.lock().expect("nothing panics while holding it").push((path, number));
        Ok(())
    }
}

impl SnapshotDir {
    /// Checks everything: all files, all rows, and the state in them. The files may match their hashes and
    /// still have damaged rows, because the disk of the node that built the snapshot was damaged before.
    pub(crate) fn check_all(&self) -> io::Result<()> {
        self.check()?;
        let engine = self.disk.open_closed(&self.db())?;
        // Reading a row checks it. Appending a zero byte to a key gives the smallest key after it.
        let mut next = Some(vec![0_u8]);
        while let Some(from) = next {
            let rows = engine.scan(&from, END, READ_ROWS, Direction::Forward)?;
            next = rows.last().map(|(key, _)| [key, &[0_u8][..]].concat());
        }
        machine::load(&*engine).map(drop)
    }
}

impl Snapshots {
    /// The newest snapshot without any damage. Sets damaged ones aside. Blocks.
    pub(crate) fn newest_intact(&self) -> io::Result<Option<SnapshotHandle>> {
        while let Some(newest) = self.newest() {
            match newest.check_all() {
                Ok(()) => return Ok(Some(newest)),
                Err(error) => self.set_aside(&newest, error)?,
            }
        }
        Ok(None)
    }

    /// Stops the use of a damaged snapshot. Fails with `error` if that has another cause than damage.
    pub(crate) fn set_aside(&self, snapshot: &SnapshotHandle, error: io::Error) -> io::Result<()> {
        self.damaged.add(snapshot.path.clone(), snapshot.number, error)?;
        let mut kept = self.lock();
        kept.retain(|other| !Arc::ptr_eq(other, snapshot));
        // The log may be purged only as far as the remaining snapshots cover it.
        let end = kept.iter().map(|other| other.manifest.last_log_id.index() + 1).max();
        self.durable.end.store(end.unwrap_or(0), Ordering::Release);
        Ok(())
    }

    /// Removes the damaged snapshots, and returns whether there were any. Call it once the state is live.
    pub(crate) fn remove_damaged(&self) -> io::Result<bool> {
        let damaged = mem::take(&mut *self.damaged.0.lock().expect("nothing panics while holding it"));
        damaged.iter().try_for_each(|(path, number)| self.remove(path, *number))?;
        Ok(!damaged.is_empty())
    }
}
