//! The files of a restore: one backup, and the logs with the changes after it.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufReader, ErrorKind},
    path::{Path, PathBuf},
    vec,
};

use capstan_backup::{BackupReader, Header};
use capstan_client::{input::search::quoted, spin_cycle::UtcTime};
use capstan_model::{ids::ClusterId, time::Timestamp};
use capstan_raft_store::entry_log::{EntryReader, LoggedEntry};
use tracing::warn;

use crate::server::backups::{BACKUP, LOG, first_needed};

/// The backup and the log files to restore from.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Files {
    pub(super) backup: PathBuf,
    /// In the order of their first entries.
    pub(super) logs: Vec<PathBuf>,
}

/// Why the backup and log files for a restore cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error("cannot read the backups in {}: {source}", directory.display())]
    Directory { directory: PathBuf, source: io::Error },
    #[error("{} has no backup that can be read", directory.display())]
    NoBackup { directory: PathBuf },
    #[error("the oldest backup in {} is from {oldest}: choose a later time", directory.display())]
    TooEarly { directory: PathBuf, oldest: String },
    #[error(
        "--until needs the changes after the backup of {time}, and there is no log with them: nodes write \
         logs only with backup.log = true\n\
         next: copy the logs into the directory; or, to restore that backup alone, use --restore {}",
        quoted(&backup.to_string_lossy())
    )]
    NoLog { backup: PathBuf, time: String },
    /// The newest backup may be that of the wrong cluster.
    #[error(
        "{} has backups of several clusters:\n  {}\n\
         next: move the files of the other clusters to another directory; or name one of these files, which \
         leaves out later changes",
        directory.display(),
        .newest.join("\n  ")
    )]
    SeveralClusters {
        directory: PathBuf,
        /// One line for each cluster: its id, and its newest backup.
        newest: Vec<String>,
    },
}

/// A backup in a directory. The newest one is the greatest.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Backup {
    /// The log time of its last entry.
    time: Timestamp,
    index: u64,
    cluster: ClusterId,
    path: PathBuf,
}

impl Files {
    /// Chooses the newest backup up to `until`, and the logs of its cluster. `from` may be a backup itself,
    /// and then has no logs.
    ///
    /// # Errors
    /// Several clusters have a backup up to `until`, or none has, or no log leads from the backup to `until`.
    pub(super) fn choose(from: &Path, until: Option<Timestamp>) -> Result<Self, FilesError> {
        if !from.is_dir() {
            return Ok(Self { backup: from.to_owned(), logs: Vec::new() });
        }
        let unreadable = |source| FilesError::Directory { directory: from.to_owned(), source };
        let mut backups = Vec::new();
        for path in files_with_extension(from, BACKUP).map_err(unreadable)? {
            match Backup::read(&path) {
                Ok(backup) => backups.push(backup),
                Err(reason) => warn!(reason, "leaving out {}", path.display()),
            }
        }
        backups.sort_unstable();
        let Some(oldest) = backups.first().map(|oldest| format_time(oldest.time)) else {
            return Err(FilesError::NoBackup { directory: from.to_owned() });
        };

        // A cluster without a backup up to `until` cannot be the wanted one.
        // The backups are sorted, so each cluster ends up with its newest one.
        let mut newest_by_cluster = BTreeMap::new();
        for backup in backups.into_iter().filter(|backup| until.is_none_or(|until| backup.time <= until)) {
            newest_by_cluster.insert(backup.cluster, backup);
        }
        if newest_by_cluster.len() > 1 {
            let newest = newest_by_cluster.values().map(Backup::line).collect();
            return Err(FilesError::SeveralClusters { directory: from.to_owned(), newest });
        }
        let Some((cluster, Backup { time, index, path, .. })) = newest_by_cluster.pop_first() else {
            return Err(FilesError::TooEarly { directory: from.to_owned(), oldest });
        };

        let logs = logs_after(from, index, cluster).map_err(unreadable)?;
        if logs.is_empty() && until.is_some_and(|until| time < until) {
            return Err(FilesError::NoLog { backup: path, time: format_time(time) });
        }
        Ok(Self { backup: path, logs })
    }
}

impl Backup {
    /// Reads the header of a file. The error is a message for the operator.
    fn read(path: &Path) -> Result<Self, String> {
        let file = File::open(path).map_err(|error| error.to_string())?;
        let reader = BackupReader::new(file).map_err(|error| error.to_string())?;
        let Header { cluster, index, time, .. } = reader.header();
        let nanos = UtcTime::parse(time).and_then(|time| u64::try_from(time.unix_nanos()).ok());
        let nanos = nanos.ok_or_else(|| format!("its header has the time \"{time}\""))?;
        let id = u128::from_str_radix(cluster, 16);
        let id = id.map_err(|_| format!("its header has the cluster \"{cluster}\""))?;
        Ok(Self { time: Timestamp(nanos), index: *index, cluster: ClusterId(id), path: path.to_owned() })
    }

    /// The text for an operator who has to choose.
    fn line(&self) -> String {
        let Self { time, cluster, path, .. } = self;
        format!("cluster {}, newest from {}: {}", cluster.short(), format_time(*time), path.display())
    }
}

/// The files in a directory with this ending.
fn files_with_extension(directory: &Path, ending: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == ending) {
            found.push(path);
        }
    }
    Ok(found)
}

/// Returns the logs of `cluster` in `directory` that a restore needs after a backup up to `index`. They come from all
/// nodes, and are sorted by their first entry.
fn logs_after(directory: &Path, index: u64, cluster: ClusterId) -> io::Result<Vec<PathBuf>> {
    let mut by_node: BTreeMap<String, BTreeMap<u64, PathBuf>> = BTreeMap::new();
    for path in files_with_extension(directory, LOG)? {
        let Some(reader) = open(&path)? else { continue };
        let beginning = reader.beginning();
        if beginning.cluster == cluster {
            by_node.entry(node_prefix_of(&path)).or_default().insert(beginning.after, path);
        }
    }
    let needed = by_node.into_values().flat_map(|mut logs| logs.split_off(&first_needed(&logs, index)));
    let mut needed: Vec<(u64, PathBuf)> = needed.collect();
    needed.sort_unstable();
    Ok(needed.into_iter().map(|(_, path)| path).collect())
}

/// The part of a log's name that all logs of its node have.
fn node_prefix_of(path: &Path) -> String {
    path.to_string_lossy().rsplit_once('-').map_or_else(String::new, |(owner, _)| owner.to_owned())
}

/// Opens a log; `None` if it has no valid header.
fn open(path: &Path) -> io::Result<Option<EntryReader<BufReader<File>>>> {
    match EntryReader::open(BufReader::new(File::open(path)?)) {
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            warn!(%error, "leaving out {}", path.display());
            Ok(None)
        }
        opened => opened,
    }
}

/// The entries of these logs in their order, each once.
pub(super) fn entries(logs: Vec<PathBuf>) -> impl Iterator<Item = io::Result<LoggedEntry>> {
    Entries { logs: logs.into_iter(), open: None, next: 0 }
}

struct Entries {
    logs: vec::IntoIter<PathBuf>,
    open: Option<EntryReader<BufReader<File>>>,
    /// Entries before this one were returned, or come before the first log.
    next: u64,
}

impl Iterator for Entries {
    type Item = io::Result<LoggedEntry>;

    /// Returns the next entry that no earlier log had. Opens the next log when one ends or is damaged.
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let Some(reader) = &mut self.open else {
                match open(&self.logs.next()?) {
                    Ok(opened) => self.open = opened,
                    Err(error) => return Some(Err(error)),
                }
                continue;
            };
            match reader.next() {
                // The logs of several nodes have the same entries.
                Some(Ok(entry)) if entry.index < self.next => {}
                Some(Ok(entry)) => {
                    self.next = entry.index + 1;
                    return Some(Ok(entry));
                }
                // A power cut damages the end of a log. The next log begins with the damaged entry.
                Some(Err(error)) if error.kind() == ErrorKind::InvalidData => {
                    warn!(%error, after = self.next.saturating_sub(1), "the end of a log is damaged");
                    self.open = None;
                }
                Some(Err(error)) => return Some(Err(error)),
                None => self.open = None,
            }
        }
    }
}

pub(super) fn format_time(time: Timestamp) -> String {
    UtcTime::from_unix_nanos(time.0).to_string()
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use capstan_backup::Writer;
    use capstan_raft_store::entry_log::FileHeader;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    fn backup(directory: &Path, name: &str, index: u64, minute: u64) -> PathBuf {
        backup_of(CLUSTER, directory, name, index, minute)
    }

    fn backup_of(cluster: ClusterId, directory: &Path, name: &str, index: u64, minute: u64) -> PathBuf {
        let path = directory.join(name);
        let header = Header {
            cluster: cluster.to_string(),
            index,
            term: 1,
            time: format!("2026-12-18T12:{minute:02}:00Z"),
            version: 2,
            program: "0.2.0".to_owned(),
            node: 1,
            checksum: String::new(),
        };
        Writer::new(File::create(&path).unwrap(), &header).unwrap().finish().unwrap();
        path
    }

    fn log(directory: &Path, node: u64, cluster: ClusterId, after: u64) -> PathBuf {
        let path = directory.join(format!("capstan-00000000-node-{node}-{after}.log"));
        File::create(&path).unwrap().write_all(&FileHeader { cluster, after }.encode()).unwrap();
        path
    }

    fn time(text: &str) -> Option<Timestamp> {
        UtcTime::parse(text).map(|time| Timestamp(time.unix_nanos().try_into().unwrap()))
    }

    #[test]
    fn the_newest_backup_before_the_wanted_time_is_chosen() {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        let choose = |until| Files::choose(at, until);
        assert!(matches!(choose(None), Err(FilesError::NoBackup { .. })));
        let early = backup(at, "a.backup", 10, 5);
        let late = backup(at, "b.backup", 20, 30);
        fs::write(at.join("c.backup"), "CAPSTAN BACKUP 1\n").unwrap();
        assert_eq!(choose(None).unwrap().backup, late);
        assert_eq!(choose(time("2026-12-18T12:30:00Z")).unwrap().backup, late);
        let error = choose(time("2026-12-18T12:29:59Z")).unwrap_err().to_string();
        assert!(error.contains("backup.log") && error.ends_with("/a.backup"), "{error}");
        log(at, 1, CLUSTER, 10);
        assert_eq!(choose(time("2026-12-18T12:29:59Z")).unwrap().backup, early);
        let error = choose(time("2026-12-18T12:04:00Z")).unwrap_err().to_string();
        assert!(error.ends_with("is from 2026-12-18T12:05:00Z: choose a later time"), "{error}");
        assert_eq!(Files::choose(&early, Some(Timestamp(0))).unwrap(), Files { backup: early, logs: vec![] });
    }

    #[test]
    fn backups_of_two_clusters_are_not_mixed() {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        let [old, new] = [0x4c53_2f13, 0x9f00_0001].map(|id| ClusterId(id << 96));
        backup_of(old, at, "a.backup", 10, 5);
        let last = backup_of(old, at, "b.backup", 20, 10);
        let other = backup_of(new, at, "c.backup", 1 << 40, 30);
        let error = Files::choose(at, None).unwrap_err().to_string();
        let expected = format!(
            "{} has backups of several clusters:\n  \
             cluster 4c532f13, newest from 2026-12-18T12:10:00Z: {}\n  \
             cluster 9f000001, newest from 2026-12-18T12:30:00Z: {}\n\
             next: move the files",
            at.display(),
            last.display(),
            other.display()
        );
        assert!(error.starts_with(&expected), "{error}");
        // The new cluster was restored after this moment.
        log(at, 1, old, 20);
        assert_eq!(Files::choose(at, time("2026-12-18T12:29:59Z")).unwrap().backup, last);
        fs::remove_file(last).unwrap();
        fs::remove_file(at.join("a.backup")).unwrap();
        assert_eq!(Files::choose(at, None).unwrap().backup, other);
    }

    #[test]
    fn logs_of_all_nodes_of_the_cluster_are_read_from_the_backup_on() {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        backup(at, "a.backup", 25, 5);
        let [_, needed, later] = [0, 20, 30].map(|after| log(at, 1, CLUSTER, after));
        let other_node = log(at, 2, CLUSTER, 22);
        log(at, 3, ClusterId(8), 20);
        fs::write(at.join("x-5.log"), "notes").unwrap();
        let chosen = Files::choose(at, None).unwrap();
        assert_eq!(chosen.logs, [needed, other_node, later]);
    }
}
