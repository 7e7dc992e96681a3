//! Grows the write-ahead log of the Raft log to its full size early.
//!
//! The sync of a growing file also commits the journal of the file system. So RocksDB writes to two files in turn, and
//! overwrites their old records. But it makes new files at each start, and small entries take hours to fill them. So once a
//! node is busy, each sync is followed by a record without content, until both files are full.

use capstan_os::Space;
use rocksdb::{DB, FlushOptions, WriteBatch, properties};

/// The files that RocksDB writes in turn.
const FILES: usize = 2;
/// A disk with less free space than so many files is left alone.
const FREE_FILES_MIN: u64 = 16;
/// Not zero: RocksDB would skip zeros after a torn record, instead of ending the log there.
const FILLER_BYTE: u8 = 0xff;

/// When and how the files are filled.
#[derive(Debug, Clone, Copy)]
pub(super) struct FillPlan {
    /// An engine with fewer syncs is idle, and fills nothing.
    pub(super) idle_syncs: usize,
    pub(super) record_bytes: usize,
    pub(super) records_per_file: usize,
}

/// Carries out a [`FillPlan`], one step after each sync.
pub(super) struct Filler {
    plan: FillPlan,
    syncs: usize,
    records: usize,
}

impl Filler {
    pub(super) fn new(plan: FillPlan) -> Self {
        Self { plan, syncs: 0, records: 0 }
    }

    /// Writes the next record, if one is due. The next sync makes it durable.
    pub(super) fn after_sync(&mut self, db: &DB) -> Result<(), rocksdb::Error> {
        let FillPlan { idle_syncs, record_bytes, records_per_file } = self.plan;
        let all_files_are_full = self.records == FILES * records_per_file;
        if all_files_are_full {
            return Ok(());
        }
        self.syncs += 1;
        if self.syncs <= idle_syncs || !self.has_room(db) {
            return Ok(());
        }
        // RocksDB reuses a file only after its entries are in a table file.
        let is_flushing = db.property_int_value(properties::NUM_IMMUTABLE_MEM_TABLE)? > Some(0);
        if is_flushing {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        batch.put_log_data(vec![FILLER_BYTE; record_bytes]);
        db.write(batch)?;
        self.records += 1;
        if self.records.is_multiple_of(records_per_file) {
            switch_files(db)?;
        }
        Ok(())
    }

    fn has_room(&self, db: &DB) -> bool {
        let file_bytes = (self.plan.record_bytes * self.plan.records_per_file) as u64;
        Space::at(db.path()).is_ok_and(|space| space.free >= file_bytes * FREE_FILES_MIN)
    }
}

/// Makes RocksDB switch to its next write-ahead log file by starting a flush. Does not wait for the flush.
fn switch_files(db: &DB) -> Result<(), rocksdb::Error> {
    let mut options = FlushOptions::default();
    options.set_wait(false);
    db.flush_opt(&options)
}
