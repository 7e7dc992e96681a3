//! Scheduled backups, and the changes between them.
//!
//! Each node with a directory for backups writes its own backups. So the nodes need not choose one of them
//! for this, and there are several copies. A failure never stops the node: it tries again, and raises an
//! alarm.
//!
//! * `directory`: the names of the files, and the deletion of old ones.
//! * `save`: one backup, which is verified before it gets its name.
//! * `changes`: the log entries that this node applies, for restores to a point in time.

mod changes;
mod directory;
mod save;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_api::{metrics::Metric, ports::SecretKeys};
use capstan_client::{cluster::BackupStatus, spin_cycle::UtcTime};
use capstan_model::time::Timestamp;
use capstan_raft_store::{handle::ClusterHandle, ports::Clock};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout_at},
};
use tracing::{info, warn};

pub(super) use self::directory::first_needed;
use self::{changes::Changes, directory::BackupDirectory};
use crate::{actors::BackupFirst, config::BackupSettings, os::clock::SystemClock};

const AGE: Metric = Metric::gauge(
    "capstan_backup_age_seconds",
    &[],
    "Age of the newest backup that this node has made and verified; without one, the time since its start",
);
pub(super) const METRICS: &[Metric] = &[AGE];

/// The ending of the name of a backup.
pub(super) const BACKUP: &str = "backup";
/// The ending of the name of a log with changes.
pub(super) const LOG: &str = "log";

/// The pause after a failed backup, if backups are not even more frequent.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The longest time for which a raise of the cluster version waits for a backup. A directory that fails must
/// not prevent the raise for ever.
const UPGRADE_WAIT_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The backups that this node makes. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Backups(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    directory: PathBuf,
    every: Duration,
    keep: usize,
    has_log: bool,
    has_keys: bool,
    since: Timestamp,
    progress: Mutex<Progress>,
    /// Notified if a backup is needed before its time: changes are missing in the log, secrets have a new
    /// key, or the cluster version is about to rise.
    wanted: Notify,
}

#[derive(Debug, Default)]
struct Progress {
    /// The time of the newest verified backup.
    newest: Option<Timestamp>,
    /// The reason why the last attempt failed.
    failure: Option<String>,
    /// The reason why the log lacks the newest changes.
    log_failure: Option<String>,
    /// The time at which a raise of the cluster version first needed a backup.
    needed_at: Option<Timestamp>,
}

impl Backups {
    /// `None` if the configuration names no directory.
    pub(super) fn new(settings: &BackupSettings) -> Option<Self> {
        let inner = Inner {
            directory: settings.directory.clone()?,
            every: *settings.every,
            keep: usize::try_from(settings.keep).unwrap_or(usize::MAX),
            has_log: settings.log,
            has_keys: settings.keys,
            since: SystemClock.wall(),
            progress: Mutex::default(),
            wanted: Notify::new(),
        };
        Some(Self(Arc::new(inner)))
    }

    /// The facts for `capstan cluster doctor`.
    pub(super) fn status(&self) -> BackupStatus {
        BackupStatus {
            directory: self.directory().display().to_string(),
            every_seconds: self.every().as_secs(),
            newest_at: self.newest_at().map(|newest| UtcTime::from_unix_nanos(newest.0)),
            problem: self.alarm(),
        }
    }

    fn directory(&self) -> &Path {
        &self.0.directory
    }

    fn every(&self) -> Duration {
        self.0.every
    }

    fn newest_at(&self) -> Option<Timestamp> {
        self.progress().newest
    }

    /// The problem for an operator: the backups are too old, or their log lacks the newest changes.
    pub(super) fn alarm(&self) -> Option<String> {
        self.alarm_at(SystemClock.wall())
    }

    /// Returns an alarm if there was no backup for two intervals, or else if the log of changes cannot be written.
    fn alarm_at(&self, now: Timestamp) -> Option<String> {
        let directory = self.directory().display();
        let newest = self.newest_at();
        let age = self.age(now);
        let progress = self.progress();
        if age > 2 * self.every() {
            let age_in_whole_minutes = Duration::from_secs(age.as_secs() / 60 * 60);
            let age = humantime::format_duration(age_in_whole_minutes);
            let reason = progress.failure.as_deref().unwrap_or("the next one is still being written");
            return Some(match newest {
                Some(_) => format!("the newest backup in {directory} is {age} old: {reason}"),
                None => format!("there has been no backup in {directory} for {age}: {reason}"),
            });
        }

        let reason = progress.log_failure.as_deref()?;
        Some(format!("cannot add the newest changes to the backups in {directory}: {reason}"))
    }

    /// The age of the newest backup, or else the time since the start. A backup from the future shows that the clock
    /// was wrong, and counts as new.
    fn age(&self, now: Timestamp) -> Duration {
        now.since(self.newest_at().unwrap_or(self.0.since))
    }

    /// Makes backups for as long as the node runs.
    pub(super) async fn follow(self, cluster: ClusterHandle, keys: Arc<dyn SecretKeys>) {
        let dir = self.directory_of(&cluster).await;
        tokio::spawn(self.clone().report_age());
        if self.0.has_log {
            tokio::spawn(Changes::new(dir.clone(), cluster.clone(), self.clone()).follow());
        }
        if self.0.has_log && self.0.has_keys {
            tokio::spawn(self.clone().follow_key(cluster.clone()));
        }

        let mut due = Instant::now() + self.until_due(&dir).await;
        loop {
            let is_failing = self.progress().failure.is_some();
            if is_failing {
                // Ignore requests for an early backup, or they would form a loop: a failing directory takes no changes
                // either, each attempt may take a snapshot that purges these changes from the Raft log, and the gap
                // would request the next backup at once.
                sleep_until(due).await;
            } else {
                // Either the time has come, changes are missing, or a backup is needed now.
                let _ = timeout_at(due, self.0.wanted.notified()).await;
            }

            let now = SystemClock.wall();
            let saved = save::save(&cluster, keys.for_backup(&cluster, self.0.has_keys), &dir, now).await;
            let pause = match saved {
                Ok(header) => {
                    info!(index = header.index, directory = %self.directory().display(), "made a backup");
                    let mut progress = self.progress();
                    progress.newest = Some(now);
                    progress.failure = None;
                    self.every()
                }
                Err(error) => {
                    let directory = self.directory().display();
                    warn!(%error, %directory, "cannot make a backup: trying again");
                    self.progress().failure = Some(error.to_string());
                    self.every().min(RETRY_AFTER)
                }
            };
            due = Instant::now() + pause;

            if let Err(error) = dir.clone().remove_old(self.0.keep, now).await {
                warn!(%error, "cannot delete old backups");
            }
        }
    }

    /// Waits until this node has a cluster id, and returns its backup directory.
    async fn directory_of(&self, cluster: &ClusterHandle) -> BackupDirectory {
        loop {
            if let Some(id) = cluster.cluster_id() {
                return BackupDirectory::new(self.directory().to_owned(), id, cluster.node_id());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the time until the next backup, and records the newest one in `dir`, which an earlier start may have
    /// made. Ignores backups that are dated in the future.
    async fn until_due(&self, dir: &BackupDirectory) -> Duration {
        let backups = dir.clone().backups().await.unwrap_or_default();
        let now = SystemClock.wall();
        let Some(newest) = backups.into_keys().rfind(|made_at| *made_at <= now) else {
            return Duration::ZERO;
        };
        self.progress().newest = Some(newest);
        self.every().saturating_sub(now.since(newest))
    }

    /// Requests a backup whenever the key that encrypts secrets changes. The backup log contains the secrets that are
    /// encrypted with the new key, but not the key itself.
    async fn follow_key(self, cluster: ClusterHandle) {
        let current = || cluster.view().state().secrets.current_key();
        let mut known = current();
        loop {
            sleep(POLL_INTERVAL).await;
            let newest = current();
            if newest != known {
                known = newest;
                self.0.wanted.notify_one();
            }
        }
    }

    async fn report_age(self) {
        loop {
            AGE.as_gauge(&[]).set(self.age(SystemClock.wall()).as_secs_f64());
            sleep(POLL_INTERVAL).await;
        }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.progress.lock().expect("no holder of this lock panics")
    }
}

impl BackupFirst for Backups {
    /// Whether a backup was made since the first call, which requests one. Also true after [`UPGRADE_WAIT_MAX`], so
    /// that a failing directory cannot block the upgrade.
    fn is_made(&self) -> bool {
        let mut progress = self.progress();
        let needed_at = *progress.needed_at.get_or_insert_with(|| {
            info!("making a backup before the cluster version rises");
            let now = SystemClock.wall();
            self.0.wanted.notify_one();
            now
        });
        let has_waited_too_long = SystemClock.wall().since(needed_at) > UPGRADE_WAIT_MAX;
        has_waited_too_long || progress.newest.is_some_and(|newest| newest >= needed_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backups() -> Backups {
        let directory = Some("/srv/backup".into());
        let settings = BackupSettings { directory, ..BackupSettings::default() };
        Backups::new(&settings).unwrap()
    }

    #[test]
    fn no_directory_means_no_backups() {
        assert!(Backups::new(&BackupSettings::default()).is_none());
    }

    #[test]
    fn an_alarm_names_backups_that_are_too_old() {
        let backups = backups();
        let hour = Duration::from_secs(3_600);
        let start = backups.0.since;
        assert_eq!(backups.alarm_at(start.after(2 * hour)), None);
        assert_eq!(
            backups.alarm_at(start.after(3 * hour)).as_deref(),
            Some("there has been no backup in /srv/backup for 3h: the next one is still being written")
        );
        backups.progress().failure = Some("the disk is full".to_owned());
        backups.progress().newest = Some(start.after(hour));
        assert_eq!(backups.alarm_at(start.after(3 * hour)), None);
        assert_eq!(
            backups.alarm_at(start.after(4 * hour)).as_deref(),
            Some("the newest backup in /srv/backup is 3h old: the disk is full")
        );
    }

    #[test]
    fn only_a_backup_from_after_the_need_counts() {
        let backups = backups();
        backups.progress().newest = Some(Timestamp::ZERO);
        assert!(!backups.is_made() && !backups.is_made());
        backups.progress().newest = Some(SystemClock.wall());
        assert!(backups.is_made());
    }

    #[test]
    fn an_alarm_names_changes_that_are_not_written() {
        let backups = backups();
        backups.progress().log_failure = Some("the disk is full".to_owned());
        let expected = "cannot add the newest changes to the backups in /srv/backup: the disk is full";
        assert_eq!(backups.alarm().as_deref(), Some(expected));
    }
}
