//! One client that saves backups, the entries after them, and sometimes the whole disk of a node.

use std::{
    cell::{Ref, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use capstan_backup::{BackupError, BackupReader, Header, verify};
use capstan_model::{
    machine::{
        rows::{RowChange, Table},
        versions,
    },
    sometimes,
};
use capstan_raft_store::entry_log::{EncodedEntries, FileHeader};
use http::Method;
use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};

use super::{Backups, damage::damaged, recovering::Survivor};
use crate::{
    calls::Call,
    console,
    events::EventLog,
    ledger::{Broken, Committed},
    net::Place,
};

/// The most backups that are left at the end.
const KEPT: usize = 3;
/// The number of damaged copies of each backup.
const DAMAGED: usize = 4;
/// The probability that a backup need not have the newest writes.
const STALE_ODDS: f64 = 0.2;

/// A backup, and the entries after it.
pub(super) struct Backup {
    pub(super) file: Vec<u8>,
    /// The last entry in it.
    pub(super) index: u64,
    /// A file with the entries after it, and the index of the last one.
    log: RefCell<(Vec<u8>, u64)>,
}

impl Backup {
    /// The file with the entries after it.
    pub(super) fn log(&self) -> Ref<'_, [u8]> {
        Ref::map(self.log.borrow(), |(bytes, _)| bytes.as_slice())
    }

    /// The index of the last saved entry.
    fn end(&self) -> u64 {
        self.log.borrow().1
    }

    /// Appends entries that a node has applied after `after`, unless some are missing before them or another
    /// client was faster.
    fn append(&self, after: u64, entries: &EncodedEntries) {
        let (bytes, end) = &mut *self.log.borrow_mut();
        let is_end_unchanged = *end == after;
        let has_no_gap = entries.first == after + 1;
        let has_entries = entries.last > after;
        if is_end_unchanged && has_no_gap && has_entries {
            bytes.extend_from_slice(&entries.bytes);
            *end = entries.last;
        }
    }
}

pub(crate) struct Saver {
    shared: Backups,
    rng: SmallRng,
    think_max: Duration,
}

impl Saver {
    pub(super) fn new(shared: Backups, rng: SmallRng, think_max: Duration) -> Self {
        Self { shared, rng, think_max }
    }

    /// Saves a backup, saves later log entries, or copies a disk, at random times until the future is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            tokio::time::sleep(self.rng.random_range(Duration::ZERO..=self.think_max)).await;
            if self.shared.world.machines.oracle.committed_state().version() < versions::MEMBERS {
                continue;
            }
            match self.rng.random_range(0..6) {
                0..3 => {
                    self.save().await;
                }
                3..5 => self.save_later_entries().await,
                _ => self.copy_disk(),
            }
        }
    }

    /// Fetches a backup through any node, compares it with the log, and checks that damaged copies are refused. Keeps a
    /// correct backup, in place of a random one if there are [`KEPT`] already. Returns whether it arrived.
    pub(super) async fn save(&mut self) -> bool {
        let oracle = &self.shared.world.machines.oracle;
        let is_stale = self.rng.random_bool(STALE_ODDS);
        let path = if is_stale { "/cluster/v1/backup?stale" } else { "/cluster/v1/backup" };
        let index_min = if is_stale { 0 } else { oracle.with_event_log(EventLog::acknowledged) };
        let call = Call::new(Method::GET, path);
        let Some((index, file)) = self.shared.calls.stream(&mut self.rng, &call).await else { return false };
        let cluster = oracle.committed_state().cluster.expect("only a founded cluster makes a backup").id;
        let judged = oracle.with_log(|log| check(&file, index, index_min, log));
        if let Err((invariant, found)) = judged {
            oracle.violated(invariant, found);
            return true;
        }

        for _ in 0..DAMAGED {
            let (damage, copy) = damaged(&file, &mut self.rng);
            if verify(&*copy).is_ok() {
                let found = format!("{damage}: {} of {} bytes", copy.len(), file.len());
                oracle.violated("a damaged backup is refused", found);
            }
        }

        let log = RefCell::new((FileHeader { cluster, after: index }.encode(), index));
        let mut saved = self.shared.saved.borrow_mut();
        if saved.backups.len() == KEPT {
            saved.backups.remove(self.rng.random_range(0..KEPT));
        }
        saved.backups.push(Rc::new(Backup { file, index, log }));
        true
    }

    /// Saves the entries that any node has applied after each backup.
    async fn save_later_entries(&mut self) {
        let backups = self.shared.saved.borrow().backups.clone();
        for backup in backups {
            let world = &self.shared.world;
            let after = backup.end();
            let node = world.machines.net.any(&mut self.rng);
            let entries = console::at(world, node, move |handle| async move {
                // If the disk has failed, the node stops by itself.
                handle.applied_entries(after).await.ok()
            });
            if let Some(entries) = entries.await.flatten() {
                backup.append(after, &entries);
            }
        }
    }

    /// Copies the disk of a node, as if that were the only one left.
    fn copy_disk(&mut self) {
        let world = &self.shared.world;
        let is_copyable = |node: &Place| {
            let handle = world.machines.handle(*node);
            !world.machines.disk(*node).has_failed() && handle.is_some_and(|handle| handle.view().index() > 0)
        };
        let copyable: Vec<Place> = world.serving().into_iter().filter(is_copyable).collect();
        if let Some(node) = copyable.choose(&mut self.rng) {
            let machine = world.machines.machine(*node);
            let survivor = Survivor { endpoint: machine.setup().endpoint, disk: machine.disk.copy() };
            self.shared.saved.borrow_mut().survivor = Some(survivor);
        }
    }
}

/// Checks that a backup file is intact and has exactly the rows that the log produces up to `index`, the index in the
/// response header. The backup must end at `index`, and not before the acknowledged entry `index_min`.
fn check(file: &[u8], index: u64, index_min: u64, log: &[Committed]) -> Result<(), Broken> {
    let broken = |error: BackupError| {
        ("a backup that has arrived is intact", format!("{} bytes: {error}", file.len()))
    };
    let Header { index: last, .. } = verify(file).map_err(broken)?.header;
    if last != index || last < index_min {
        let found = format!("it ends at {last}, the answer said {index}, and {index_min} was acknowledged");
        return Err(("a backup has all acknowledged writes", found));
    }
    let expected = rows_at(log, index);
    let mut count = 0;
    for row in BackupReader::new(file).map_err(broken)? {
        let (key, value) = row.map_err(broken)?;
        if expected.get(&*key) != Some(&&*value) {
            return Err((SAME_ROWS, format!("at index {index} there is {key:?} with {value:?}")));
        }
        count += 1;
    }
    if count != expected.len() {
        return Err((SAME_ROWS, format!("at index {index} there are {count} of {} rows", expected.len())));
    }
    sometimes!("a backup is compared with the log");
    Ok(())
}

const SAME_ROWS: &str = "a backup has the rows of its index";

/// All rows after the entry at `index`, without public events.
fn rows_at(log: &[Committed], index: u64) -> BTreeMap<&[u8], &[u8]> {
    let mut rows = BTreeMap::new();
    let entries = log.iter().take_while(|committed| committed.index <= index);
    for change in entries.flat_map(|committed| &committed.rows) {
        match change {
            RowChange::Put { key, value } => rows.insert(&**key, &**value),
            RowChange::Delete { key } => rows.remove(&**key),
        };
    }
    rows.retain(|key, _| Table::of(key) != Some(Table::Event));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entries_after_a_backup_have_no_gaps() {
        let log = RefCell::new((Vec::new(), 5));
        let backup = Backup { file: Vec::new(), index: 5, log };
        let entries = |first, last| EncodedEntries { first, last, bytes: vec![first as u8] };
        for (after, first, last) in [(5, 7, 9), (5, 6, 5), (5, 6, 8), (5, 6, 9), (8, 9, 9)] {
            backup.append(after, &entries(first, last));
        }
        assert_eq!((&*backup.log(), backup.end()), (&[6, 9][..], 9));
    }
}
