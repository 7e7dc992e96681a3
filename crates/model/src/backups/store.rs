//! The backups in State, and their rows.

use std::sync::Arc;

use capstan_types::cluster::{BackupFailure, BackupPolicy, BackupSubject};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::{
    Repository,
    catalog::{BackupRecord, Part, SnapshotId},
    job::RepositoryJob,
};
use crate::{
    machine::{
        encoding::added,
        maps::set_or_remove,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    },
    processes::volumes::VolumeName,
    time::Timestamp,
};

/// All that the cluster stores about its backups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backups {
    repository: Option<Arc<Repository>>,
    records: OrdMap<SnapshotId, Arc<BackupRecord>>,
    /// Follows from `records`.
    by_subject: OrdSet<(BackupSubject, Timestamp, SnapshotId)>,
    statuses: OrdMap<BackupSubject, Arc<SubjectStatus>>,
    policies: OrdMap<VolumeName, Arc<PolicyRow>>,
    jobs: OrdMap<u64, Arc<RepositoryJob>>,
}

/// What this cluster has done for one subject.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectStatus {
    /// When it first wanted a backup.
    pub since: Timestamp,
    /// Its last backup in this repository.
    pub last: Option<SnapshotId>,
    /// The parts of that backup.
    pub parts: Vec<Part>,
    /// The failure of its last backup job, with its time.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub failure: Option<(Timestamp, BackupFailure)>,
    /// The number of those failures in a row.
    pub failures: u32,
    /// The same for its last check.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub check_failure: Option<(Timestamp, BackupFailure)>,
    /// The time of its last check that has passed.
    pub checked_at: Option<Timestamp>,
    /// The release that a stack had when a restore replaced its data, and then failed.
    pub unfit_release: Option<u32>,
}

/// What a user has chosen for a volume, which need not exist yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyRow {
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub(super) policy: BackupPolicy,
    /// Whether a pause has reached its limit. There is no further one until a user acts.
    pub(super) has_overrun: bool,
}

/// A row has changed, or is removed (`None`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupsEvent {
    Repository(Arc<Repository>),
    Record { id: SnapshotId, new_value: Option<Arc<BackupRecord>> },
    Status { subject: BackupSubject, new_value: Option<Arc<SubjectStatus>> },
    Policy { volume: VolumeName, new_value: Option<Arc<PolicyRow>> },
    Job { number: u64, new_value: Option<Arc<RepositoryJob>> },
}

impl Backups {
    pub fn repository(&self) -> Option<&Repository> {
        self.repository.as_deref()
    }

    /// The repository, unless backups are disabled.
    pub fn enabled(&self) -> Option<&Repository> {
        self.repository().filter(|repository| repository.enabled_at.is_some())
    }

    /// The backup with this id, even if it has expired.
    pub fn record(&self, id: SnapshotId) -> Option<&BackupRecord> {
        self.records.get(&id).map(|record| &**record)
    }

    /// All backups, including the expired ones, ordered by id.
    pub fn records(&self) -> impl Iterator<Item = &BackupRecord> {
        self.records.values().map(|record| &**record)
    }

    pub(super) fn record_count(&self) -> usize {
        self.records.len()
    }

    pub(super) fn records_from(&self, lowest: SnapshotId) -> impl Iterator<Item = &BackupRecord> {
        self.records.range(lowest..).map(|(_, record)| &**record)
    }

    pub(super) fn records_of<'a>(
        &'a self,
        subject: &BackupSubject,
    ) -> impl DoubleEndedIterator<Item = &'a BackupRecord> + use<'a> {
        let first = (subject.clone(), Timestamp::ZERO, SnapshotId([0; 32]));
        let last = (subject.clone(), Timestamp(u64::MAX), SnapshotId([u8::MAX; 32]));
        self.by_subject.range(first..=last).filter_map(|(_, _, id)| self.record(*id))
    }

    /// The subjects that have records, in order.
    pub fn recorded_subjects(&self) -> impl Iterator<Item = &BackupSubject> {
        let first_of_next_subject = |(subject, ..): &&(BackupSubject, Timestamp, SnapshotId)| {
            self.by_subject.get_next(&(subject.clone(), Timestamp(u64::MAX), SnapshotId([u8::MAX; 32])))
        };
        std::iter::successors(self.by_subject.get_min(), first_of_next_subject).map(|(subject, ..)| subject)
    }

    pub fn status(&self, subject: &BackupSubject) -> Option<&SubjectStatus> {
        self.statuses.get(subject).map(|status| &**status)
    }

    pub fn statuses(&self) -> impl Iterator<Item = (&BackupSubject, &SubjectStatus)> {
        self.statuses.iter().map(|(subject, status)| (subject, &**status))
    }

    /// The last backup that this cluster has made of a subject, unless that was deleted.
    pub fn last_own(&self, subject: &BackupSubject) -> Option<&BackupRecord> {
        self.record(self.status(subject)?.last?).filter(|record| !record.is_expired)
    }

    pub fn policy(&self, volume: &str) -> Option<&BackupPolicy> {
        self.policies.get(volume).map(|row| &row.policy)
    }

    pub fn has_overrun(&self, volume: &str) -> bool {
        self.policies.get(volume).is_some_and(|row| row.has_overrun)
    }

    pub(super) fn policies(&self) -> &OrdMap<VolumeName, Arc<PolicyRow>> {
        &self.policies
    }

    pub fn job(&self, number: u64) -> Option<&RepositoryJob> {
        self.jobs.get(&number).map(|job| &**job)
    }

    /// The open jobs and the last ones that have ended, the oldest first.
    pub fn jobs(&self) -> impl DoubleEndedIterator<Item = &RepositoryJob> {
        self.jobs.values().map(|job| &**job)
    }

    /// Whether nothing has changed between two states. Compares only pointers.
    pub fn is_unchanged(&self, before: &Self) -> bool {
        self.repository.as_ref().map(Arc::as_ptr) == before.repository.as_ref().map(Arc::as_ptr)
            && self.records.ptr_eq(&before.records)
            && self.statuses.ptr_eq(&before.statuses)
            && self.policies.ptr_eq(&before.policies)
            && self.jobs.ptr_eq(&before.jobs)
    }

    pub(crate) fn evolve(&mut self, event: &BackupsEvent, sink: &mut RowSink) {
        match event {
            BackupsEvent::Repository(new_value) => {
                let before = self.repository.replace(Arc::clone(new_value));
                sink.replace(&Key::new(Table::BackupRepository), before.as_ref(), Some(new_value));
            }
            BackupsEvent::Record { id, new_value } => {
                let before = self.set_record(*id, new_value.clone());
                sink.replace(&Key::new(Table::Backup).fixed(&id.0), before.as_ref(), new_value.as_ref());
            }
            BackupsEvent::Status { subject, new_value } => {
                let before = set_or_remove(&mut self.statuses, subject.clone(), new_value.clone());
                let key = Key::new(Table::BackupSubject).text(&subject.to_string());
                sink.replace(&key, before.as_ref(), new_value.as_ref());
            }
            BackupsEvent::Policy { volume, new_value } => {
                let before = set_or_remove(&mut self.policies, volume.clone(), new_value.clone());
                sink.replace(
                    &Key::new(Table::BackupPolicy).text(volume.as_str()),
                    before.as_ref(),
                    new_value.as_ref(),
                );
            }
            BackupsEvent::Job { number, new_value } => {
                let before = set_or_remove(&mut self.jobs, *number, new_value.clone());
                sink.replace(&Key::new(Table::BackupJob).u64(*number), before.as_ref(), new_value.as_ref());
            }
        }
    }

    /// Inserts, replaces or removes (`None`) a record, updates the index by subject, and returns the old record.
    fn set_record(&mut self, id: SnapshotId, after: Option<Arc<BackupRecord>>) -> Option<Arc<BackupRecord>> {
        let before = set_or_remove(&mut self.records, id, after.clone());
        if let Some(before) = &before {
            self.by_subject.remove(&(before.subject.clone(), before.at, id));
        }
        if let Some(after) = after {
            self.by_subject.insert((after.subject.clone(), after.at, id));
        }
        before
    }

    /// Loads one stored row of a backup table into memory.
    pub(crate) fn load_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let mut parts = KeyReader::new(key);
        match table {
            Table::Backup => {
                drop(self.set_record(SnapshotId(parts.fixed()?), Some(rows::decode(key, value)?)));
            }
            Table::BackupSubject => {
                let subject = parts.text()?.parse().map_err(|_| LoadError::unknown_key(key))?;
                self.statuses.insert(subject, rows::decode(key, value)?);
            }
            Table::BackupPolicy => {
                let volume = parts.text()?.parse().map_err(|_| LoadError::unknown_key(key))?;
                self.policies.insert(volume, rows::decode(key, value)?);
            }
            Table::BackupJob => drop(self.jobs.insert(parts.u64()?, rows::decode(key, value)?)),
            // Only `Table::BackupRepository` remains.
            _ => self.repository = Some(rows::decode(key, value)?),
        }
        parts.end()
    }

    /// Writes every row as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        // Replaying everything into an empty store makes `evolve` write each row.
        let mut copy = Self::default();
        let mut add = |event| copy.evolve(&event, sink);
        if let Some(repository) = &self.repository {
            add(BackupsEvent::Repository(Arc::clone(repository)));
        }
        for (id, record) in &self.records {
            add(BackupsEvent::Record { id: *id, new_value: Some(Arc::clone(record)) });
        }
        for (subject, status) in &self.statuses {
            add(BackupsEvent::Status { subject: subject.clone(), new_value: Some(Arc::clone(status)) });
        }
        for (volume, row) in &self.policies {
            add(BackupsEvent::Policy { volume: volume.clone(), new_value: Some(Arc::clone(row)) });
        }
        for (number, job) in &self.jobs {
            add(BackupsEvent::Job { number: *number, new_value: Some(Arc::clone(job)) });
        }
    }
}
