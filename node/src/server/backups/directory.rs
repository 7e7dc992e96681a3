//! The files of this node in the directory for backups. Other nodes and clusters may use the same directory.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::PathBuf,
};

use capstan_client::spin_cycle::UtcTime;
use capstan_model::{
    ids::{ClusterId, NodeId},
    time::Timestamp,
};
use tokio::task::spawn_blocking;

use super::{BACKUP, LOG};

/// The ending of a backup that is being written.
const PART: &str = "part";

/// This node's files in the backup directory, which other nodes and clusters may share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BackupDirectory {
    path: PathBuf,
    /// The beginning of all names: `capstan-4c532f13-node-3-`.
    prefix: String,
}

impl BackupDirectory {
    pub(super) fn new(path: PathBuf, cluster: ClusterId, node: NodeId) -> Self {
        Self { path, prefix: format!("capstan-{}-node-{node}-", cluster.short()) }
    }

    /// The file of a backup that is made at this time.
    pub(super) fn backup(&self, made_at: Timestamp) -> PathBuf {
        let whole_second = UtcTime::from_unix_nanos(made_at.as_secs() * 1_000_000_000).to_string();
        // `scp` would take the text before a colon for a host, and Windows for a drive.
        self.path.join(format!("{}{}.{BACKUP}", self.prefix, whole_second.replace(':', "-")))
    }

    /// The file of a backup before it is verified.
    pub(super) fn part(&self) -> PathBuf {
        self.path.join(format!("{}{PART}", self.prefix))
    }

    /// The file with the changes after this entry.
    pub(super) fn log(&self, after: u64) -> PathBuf {
        self.path.join(format!("{}{after}.{LOG}", self.prefix))
    }

    /// Makes the names of new files durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }

    /// The finished backups by the time at which they were made.
    pub(super) async fn backups(self) -> io::Result<BTreeMap<Timestamp, PathBuf>> {
        spawn_blocking(move || self.files_by_key(BACKUP, made_at)).await.map_err(io::Error::other).flatten()
    }

    /// The logs by the index of the entry before their first one.
    pub(super) fn logs(&self) -> io::Result<BTreeMap<u64, PathBuf>> {
        self.files_by_key(LOG, |name| name.parse().ok())
    }

    /// This node's files with this ending, by the `key` that is parsed from the middle of each name.
    fn files_by_key<K: Ord>(
        &self,
        ending: &str,
        key: impl Fn(&str) -> Option<K>,
    ) -> io::Result<BTreeMap<K, PathBuf>> {
        let mut found = BTreeMap::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(name) = name.to_str().and_then(|name| name.strip_prefix(&self.prefix)) else { continue };
            let middle = name.strip_suffix(ending).and_then(|name| name.strip_suffix('.'));
            if let Some(key) = middle.and_then(&key) {
                found.insert(key, entry.path());
            }
        }
        Ok(found)
    }

    /// Deletes the oldest backups, so that `keep` of them stay, and the logs that none of these needs.
    pub(super) async fn remove_old(self, keep: usize, now: Timestamp) -> io::Result<()> {
        spawn_blocking(move || self.remove_old_now(keep, now)).await.map_err(io::Error::other).flatten()
    }

    /// The blocking part of [`Self::remove_old`]: keeps the newest `keep` backups, and the logs that they need.
    fn remove_old_now(&self, keep: usize, now: Timestamp) -> io::Result<()> {
        let mut backups: Vec<(Timestamp, PathBuf)> =
            self.files_by_key(BACKUP, made_at)?.into_iter().collect();
        // A backup from the future was made while the clock was wrong. It sorts first, so that it is deleted first.
        backups.sort_by_key(|(made_at, _)| *made_at <= now);
        let (old, kept) = backups.split_at(backups.len().saturating_sub(keep));
        old.iter().try_for_each(|(_, path)| fs::remove_file(path))?;

        let mut logs = self.logs()?;
        if logs.len() > 1
            && let Some(oldest) = oldest_index(kept, now)?
        {
            // This leaves only the obsolete ones in `logs`.
            let _needed = logs.split_off(&first_needed(&logs, oldest));
            logs.values().try_for_each(fs::remove_file)?;
        }
        Ok(())
    }
}

/// Returns the smallest log index in the headers of `backups`. The slice starts with those dated after `now`, in any
/// order of indexes. The others follow oldest first, so only the first of them is read.
fn oldest_index(backups: &[(Timestamp, PathBuf)], now: Timestamp) -> io::Result<Option<u64>> {
    let from_the_future = backups.iter().take_while(|(made_at, _)| *made_at > now).count();
    let mut oldest: Option<u64> = None;
    for (_, path) in backups.iter().take(from_the_future + 1) {
        let backup = capstan_backup::BackupReader::new(File::open(path)?).map_err(io::Error::other)?;
        let index = backup.header().index;
        oldest = Some(oldest.map_or(index, |oldest| oldest.min(index)));
    }
    Ok(oldest)
}

/// Returns the key of the first log that a restore needs after a backup up to `index`. `logs` are those of
/// one node, by the index of the entry before their first one. Each ends where the next one begins, or later.
pub(in super::super) fn first_needed(logs: &BTreeMap<u64, PathBuf>, index: u64) -> u64 {
    logs.range(..=index).next_back().map_or(0, |(after, _)| *after)
}

/// The time in the name of a backup: `2026-12-18T12-05-00Z`.
fn made_at(name: &str) -> Option<Timestamp> {
    let (date, time) = name.split_once('T')?;
    let time = UtcTime::parse(&format!("{date}T{}", time.replace('-', ":")))?;
    u64::try_from(time.unix_nanos()).ok().map(Timestamp)
}

#[cfg(test)]
mod tests {
    use capstan_backup::{Header, Writer};

    use super::*;

    const TIME: Timestamp = Timestamp(1_797_595_500_000_000_000);

    fn dir(path: PathBuf) -> BackupDirectory {
        BackupDirectory::new(path, ClusterId(0x4c53_2f13 << 96), NodeId(3))
    }

    #[test]
    fn names_have_the_owner_and_the_time() {
        let dir = dir("/srv/backup".into());
        let name = dir.backup(Timestamp(TIME.0 + 999_999_999));
        assert_eq!(name.to_str(), Some("/srv/backup/capstan-4c532f13-node-3-2026-12-18T12-05-00Z.backup"));
        assert_eq!(made_at("2026-12-18T12-05-00Z"), Some(TIME));
        assert_eq!(dir.log(7).to_str(), Some("/srv/backup/capstan-4c532f13-node-3-7.log"));
    }

    #[tokio::test]
    async fn only_own_files_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let own = dir(directory.path().to_owned());
        let other =
            BackupDirectory::new(directory.path().to_owned(), ClusterId(0x4c53_2f13 << 96), NodeId(33));
        for path in [own.backup(TIME), other.backup(TIME), own.log(5), other.log(6), own.part()] {
            fs::write(path, "").unwrap();
        }
        fs::write(directory.path().join("notes.backup"), "").unwrap();
        assert_eq!(own.clone().backups().await.unwrap(), BTreeMap::from([(TIME, own.backup(TIME))]));
        assert_eq!(own.logs().unwrap(), BTreeMap::from([(5, own.log(5))]));
    }

    #[test]
    fn the_oldest_backups_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let dir = dir(directory.path().to_owned());
        let made: Vec<_> = (0..5).map(|second| Timestamp(TIME.0 + second * 1_000_000_000)).collect();
        for made_at in &made {
            fs::write(dir.backup(*made_at), "").unwrap();
        }
        let left = || dir.files_by_key(BACKUP, made_at).unwrap().into_keys().collect::<Vec<_>>();
        dir.remove_old_now(2, made[4]).unwrap();
        assert_eq!(left(), made[3..]);
        dir.remove_old_now(2, made[4]).unwrap();
        dir.remove_old_now(1, made[3]).unwrap();
        assert_eq!(left(), made[3..4], "the other one is from the future");
    }

    #[test]
    fn a_backup_from_the_future_takes_no_log_from_an_older_one() {
        let directory = tempfile::tempdir().unwrap();
        let dir = dir(directory.path().to_owned());
        let now = Timestamp(TIME.0 + 9_000_000_000);
        for (made_at, index) in [(TIME, 15), (Timestamp(now.0 * 2), 25)] {
            let header = Header {
                cluster: ClusterId(1).to_string(),
                index,
                term: 1,
                time: String::new(),
                version: 2,
                program: String::new(),
                node: 3,
                checksum: String::new(),
            };
            Writer::new(File::create(dir.backup(made_at)).unwrap(), &header).unwrap().finish().unwrap();
        }
        for after in [0, 10, 20] {
            fs::write(dir.log(after), "").unwrap();
        }
        dir.remove_old_now(2, now).unwrap();
        assert_eq!(dir.logs().unwrap().into_keys().collect::<Vec<_>>(), [10, 20]);
    }

    #[test]
    fn logs_stay_while_a_backup_needs_them() {
        let logs = BTreeMap::from([0, 10, 20, 30].map(|after| (after, PathBuf::from(after.to_string()))));
        assert_eq!([9, 10, 25, 99].map(|index| first_needed(&logs, index)), [0, 10, 20, 30]);
        assert_eq!(first_needed(&BTreeMap::from([(7, PathBuf::new())]), 6), 0, "all logs begin later");
    }
}
