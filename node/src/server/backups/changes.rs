//! Writes the log entries that this node applies into the directory for backups, every second.
//!
//! The entries come from the node's own Raft log, which keeps the newest ones. If the directory fails for so
//! long that the Raft log has purged some of them, the node makes a new backup, and continues after it. It
//! does the same if another program moves, deletes or truncates the file that it writes.

use std::{
    fs::{self, File},
    io::{self, BufReader, ErrorKind, Seek, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_raft_store::{
    entry_log::{EncodedEntries, EntryReader, FileHeader},
    handle::ClusterHandle,
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, MissedTickBehavior, interval},
};
use tracing::warn;

use super::{Backups, directory::BackupDirectory};

const WRITE_EVERY: Duration = Duration::from_secs(1);

/// Appends the applied log entries to the backup directory.
pub(super) struct Changes {
    dir: BackupDirectory,
    cluster: ClusterHandle,
    backups: Backups,
    /// The last entry in the files.
    last: u64,
    open: Option<OpenLog>,
}

/// The newest file.
struct OpenLog {
    file: File,
    path: PathBuf,
    begun: Instant,
}

impl OpenLog {
    /// Begins a file. It replaces one of the same name, which an interrupted attempt has left.
    fn begin(dir: &BackupDirectory, header: FileHeader) -> io::Result<Self> {
        let path = dir.log(header.after);
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        file.write_all(&header.encode())?;
        dir.sync()?;
        Ok(Self { file, path, begun: Instant::now() })
    }

    /// Whether a restore would find everything that was written to this file.
    fn is_intact(&self) -> io::Result<bool> {
        let at_path = fs::metadata(&self.path)?;
        let opened = self.file.metadata()?;
        let written = (&self.file).stream_position()?;
        // A write after a truncation leaves a hole of zeros at the start, and the right length.
        let has_header = open_log(&self.path)?.is_some();
        let is_same_file = at_path.dev() == opened.dev() && at_path.ino() == opened.ino();
        Ok(is_same_file && at_path.len() == written && has_header)
    }
}

impl Changes {
    pub(super) fn new(dir: BackupDirectory, cluster: ClusterHandle, backups: Backups) -> Self {
        Self { dir, cluster, backups, last: 0, open: None }
    }

    /// Writes changes for as long as the node runs.
    pub(super) async fn follow(mut self) {
        self.last = self.last_written().await;
        let mut tick = interval(WRITE_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let failure = self.catch_up().await.err().map(|error| error.to_string());
            if failure.is_some() {
                // The file may end with a part of an entry.
                self.open = None;
            }
            let mut progress = self.backups.progress();
            let was_failing = progress.log_failure.is_some();
            if !was_failing && let Some(reason) = &failure {
                warn!(reason, "cannot add the newest changes to the backups: trying again");
            }
            progress.log_failure = failure;
        }
    }

    /// Returns the index of the last log entry that an earlier run of the node has written to the backup directory,
    /// or 0 if there is none.
    async fn last_written(&self) -> u64 {
        let dir = self.dir.clone();
        let last = spawn_blocking(move || match dir.logs()?.pop_last() {
            Some((after, path)) => last_index_in(&path).map(|last| last.unwrap_or(after)),
            None => Ok(0),
        });
        last.await.map_err(io::Error::other).flatten().unwrap_or_else(|error| {
            warn!(%error, "cannot read the changes beside the backups: beginning with a new backup");
            0
        })
    }

    /// Writes all entries that were applied since the last call. First closes the open file if it is old or damaged.
    /// Damage, or a gap in the Raft log, also requests a new backup.
    async fn catch_up(&mut self) -> io::Result<()> {
        if let Some(open) = self.open.take() {
            // A file that cannot be checked counts as damaged.
            let checked = spawn_blocking(move || (open.is_intact().unwrap_or(false), open));
            let (is_intact, open) = checked.await.map_err(io::Error::other)?;
            if is_intact {
                // Old files can be deleted once no backup needs them, so none may grow for ever.
                self.open = Some(open).filter(|open| open.begun.elapsed() < self.backups.every());
            } else {
                warn!(file = %open.path.display(), "the backup log was taken away: making a new backup");
                self.restart_log_after(self.last);
            }
        }
        loop {
            let entries = self.cluster.applied_entries(self.last).await?;
            let has_gap = entries.first != self.last + 1;
            if has_gap {
                self.restart_log_after(entries.first - 1);
            }
            if entries.last == self.last {
                return Ok(());
            }
            self.write(entries).await?;
        }
    }

    /// Continues the backup log in a new file, with the entry after `index`. It also requests a full backup, because
    /// the existing files lack some of the entries up to `index`.
    fn restart_log_after(&mut self, index: u64) {
        self.last = index;
        self.open = None;
        self.backups.0.wanted.notify_one();
    }

    /// Appends entries to the open file, or to a new one, and syncs it. After a failure no file is open.
    async fn write(&mut self, entries: EncodedEntries) -> io::Result<()> {
        let open = self.open.take();
        let dir = self.dir.clone();
        let after = self.last;
        let cluster = self.cluster.cluster_id().ok_or_else(|| io::Error::other("there is no cluster"))?;
        let last = entries.last;
        let written = spawn_blocking(move || {
            let mut open = match open {
                Some(open) => open,
                None => OpenLog::begin(&dir, FileHeader { cluster, after })?,
            };
            open.file.write_all(&entries.bytes)?;
            open.file.sync_data()?;
            Ok::<_, io::Error>(open)
        });
        self.open = Some(written.await.map_err(io::Error::other).flatten()?);
        self.last = last;
        Ok(())
    }
}

/// `None` if the file has no valid header.
fn open_log(path: &Path) -> io::Result<Option<EntryReader<BufReader<File>>>> {
    match EntryReader::open(BufReader::new(File::open(path)?)) {
        Err(error) if error.kind() == ErrorKind::InvalidData => Ok(None),
        opened => opened,
    }
}

/// The last whole entry of a file; `None` if there is none.
fn last_index_in(path: &Path) -> io::Result<Option<u64>> {
    let Some(reader) = open_log(path)? else { return Ok(None) };
    let mut last = None;
    for entry in reader {
        match entry {
            Ok(entry) => last = Some(entry.index),
            // A power cut damages the end of a file.
            Err(error) if error.kind() == ErrorKind::InvalidData => break,
            Err(error) => return Err(error),
        }
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::{ClusterId, NodeId};

    use super::*;

    #[test]
    fn a_file_without_a_whole_entry_begins_again() {
        let directory = tempfile::tempdir().unwrap();
        let dir = BackupDirectory::new(directory.path().to_owned(), ClusterId(1), NodeId(1));
        let beginning = FileHeader { cluster: ClusterId(1), after: 7 };
        let path = dir.log(7);
        for end in [&b""[..], b"\x07\0\0", b"\x01\0\0\0x", b"\0\0\0\0\0\0"] {
            OpenLog::begin(&dir, beginning).unwrap().file.write_all(end).unwrap();
            assert_eq!(last_index_in(&path).unwrap(), None, "{end:?}");
        }
        for damaged in ["", "CAPSTAN", "something else"] {
            fs::write(&path, damaged).unwrap();
            assert_eq!(last_index_in(&path).unwrap(), None, "{damaged}");
        }
        last_index_in(&dir.log(8)).unwrap_err();
    }

    #[test]
    fn a_file_that_another_program_has_taken_away_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let dir = BackupDirectory::new(directory.path().to_owned(), ClusterId(1), NodeId(1));
        let changes: [fn(&mut OpenLog) -> io::Result<()>; 5] = [
            |open| fs::remove_file(&open.path),
            |open| fs::rename(&open.path, open.path.with_extension("1")),
            |open| {
                let copy = open.path.with_extension("copy");
                fs::copy(&open.path, &copy).and_then(|_| fs::rename(&copy, &open.path))
            },
            |open| fs::write(&open.path, ""),
            |open| fs::write(&open.path, "").and_then(|()| open.file.write_all(b"more")),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut open = OpenLog::begin(&dir, FileHeader { cluster: ClusterId(1), after: 7 }).unwrap();
            assert!(open.is_intact().unwrap());
            change(&mut open).unwrap();
            assert!(!open.is_intact().unwrap_or(false), "{number}");
        }
    }
}
