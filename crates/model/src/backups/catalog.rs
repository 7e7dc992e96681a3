//! The backups in the repository, and the parts of which they consist.

use std::{str::FromStr, sync::Arc};

use capstan_types::cluster::{BackupMethod, BackupSubject};
use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::{BackupRefusal, Backups};
use crate::{
    ids::{self, ClusterId, InvalidId},
    time::Timestamp,
};

pub const BACKUPS_MAX: usize = 200_000;
/// Ids have at least so many digits in commands, and exactly so many in lists.
pub const SHORT_ID_DIGITS: usize = 8;

/// The id of a snapshot of restic. That of its index identifies a backup.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display, derive_more::Debug,
)]
#[display("{}", ids::hex(self.0))]
#[debug("{}", self.short())]
pub struct SnapshotId(pub [u8; 32]);

/// A complete backup. The tags of its index snapshot have all of this but its check and its expiry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    pub id: SnapshotId,
    pub subject: BackupSubject,
    /// When it began, in log time.
    pub at: Timestamp,
    /// The cluster that has made it. No other one lets it expire.
    pub cluster: ClusterId,
    /// Backups of a subject share it until a volume is emptied or replaced. It is the time of the first of them.
    pub lineage: Timestamp,
    pub bytes: u64,
    pub release: Option<u32>,
    pub is_manual: bool,
    pub check: Option<CheckResult>,
    /// Whether it only waits for the next prune.
    pub is_expired: bool,
}

/// The result of reading a backup back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResult {
    pub at: Timestamp,
    pub damage: Option<Arc<str>>,
}

/// One file of a backup, in a snapshot of its own. Later backups may share it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub kind: PartKind,
    /// The name of the volume, or the reference of the image.
    pub name: Arc<str>,
    pub snapshot: SnapshotId,
    pub bytes: u64,
    pub sha256: [u8; 32],
    pub taken_at: Timestamp,
    /// Only for a volume.
    pub source: Option<VolumeSource>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartKind {
    /// The file of `capstan backup save`.
    State,
    Image,
    Volume,
}

/// How the archive of a volume was made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSource {
    pub method: BackupMethod,
    /// The directory in the volume that the archive has; empty for all of it.
    pub directory: Arc<str>,
    /// Whether a host process has printed the archive, so that its owners are those of a machine.
    pub is_of_host: bool,
    /// That of the volume, which changes when it is created, moved or replaced.
    pub revision: u64,
    /// Whether the archive has no file.
    pub is_empty: bool,
}

impl SnapshotId {
    pub fn short(&self) -> String {
        format!("{:.SHORT_ID_DIGITS$}", self.to_string())
    }
}

impl FromStr for SnapshotId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        ids::from_hex(text)
            .map(Self)
            .ok_or_else(|| ids::invalid(text, "the id of a snapshot, in 64 hex digits"))
    }
}

impl BackupRecord {
    /// A scheduled backup without parts.
    pub fn new(id: SnapshotId, subject: BackupSubject, at: Timestamp, cluster: ClusterId) -> Self {
        Self {
            id,
            subject,
            at,
            cluster,
            lineage: Timestamp::ZERO,
            bytes: 0,
            release: None,
            is_manual: false,
            check: None,
            is_expired: false,
        }
    }

    pub fn damage(&self) -> Option<&Arc<str>> {
        self.check.as_ref()?.damage.as_ref()
    }
}

impl Part {
    /// Its name in a sentence.
    pub fn described(&self) -> String {
        self.kind.described(&self.name)
    }
}

impl PartKind {
    pub fn described(self, name: &str) -> String {
        match self {
            Self::State => "the state of the cluster".to_owned(),
            Self::Image => format!("image {}", name.split('@').next().unwrap_or(name)),
            Self::Volume => format!("volume {name}"),
        }
    }
}

/// Whether a backup with the parts `after` lacks data that one with the parts `before` had: a volume that had files is
/// missing, is empty, or has another revision.
pub fn breaks_lineage(before: &[Part], after: &[Part]) -> bool {
    let still_has_data = |old: &Part, source: &VolumeSource| {
        let new = after.iter().find(|new| new.kind == PartKind::Volume && new.name == old.name);
        let new_source = new.and_then(|new| new.source.as_ref());
        new_source.is_some_and(|new| new.revision == source.revision && !new.is_empty)
    };
    before.iter().any(|old| {
        let Some(source) = &old.source else { return false };
        !source.is_empty && !still_has_data(old, source)
    })
}

impl Backups {
    /// The backups of a subject that have not expired, the oldest first.
    pub fn catalog_of<'a>(
        &'a self,
        subject: &BackupSubject,
    ) -> impl DoubleEndedIterator<Item = &'a BackupRecord> + use<'a> {
        self.records_of(subject).filter(|record| !record.is_expired)
    }

    pub fn newest(&self, subject: &BackupSubject) -> Option<&BackupRecord> {
        self.catalog_of(subject).next_back()
    }

    /// The backup whose id begins with these digits. `subject` is only for the refusal.
    pub fn find(&self, digits: &str, subject: &BackupSubject) -> Result<&BackupRecord, BackupRefusal> {
        let missing = || BackupRefusal::NoSuchBackup { subject: subject.clone(), id: Some(digits.into()) };
        if digits.len() < SHORT_ID_DIGITS {
            return Err(missing());
        }
        // Padding with zeros gives the lowest id that has this prefix.
        let lowest = format!("{digits:0<64}").parse::<SnapshotId>().map_err(|_| missing())?;
        let matching =
            self.records_from(lowest).take_while(|record| record.id.to_string().starts_with(digits));
        let mut found = matching.filter(|record| !record.is_expired);
        match (found.next(), found.next()) {
            (Some(record), None) => Ok(record),
            (Some(_), Some(_)) => Err(BackupRefusal::AmbiguousId(digits.into())),
            (None, _) => Err(missing()),
        }
    }

    /// A backup of this subject; without an id, the newest.
    pub fn choose(&self, subject: &BackupSubject, id: Option<&str>) -> Result<&BackupRecord, BackupRefusal> {
        let found = match id {
            Some(id) => Some(self.find(id, subject)?).filter(|record| record.subject == *subject),
            None => self.newest(subject),
        };
        found.ok_or_else(|| BackupRefusal::NoSuchBackup { subject: subject.clone(), id: id.map(Arc::from) })
    }
}
