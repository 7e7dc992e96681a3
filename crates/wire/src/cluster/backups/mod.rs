//! Backups of the cluster, its stacks and its volumes in a restic repository. They need cluster version 7.

mod jobs;
mod subject;
mod volumes;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::{
    jobs::{BackupJob, BackupJobKind, BackupJobStart, BackupProgress, RestorePlan, RestoreRequest},
    subject::{BackupSubject, InvalidBackupSubject},
    volumes::{BackupCommand, BackupMethod, BackupPolicy, VolumeCoverage, VolumeCoverageList},
};
use crate::spin_cycle::UtcTime;

/// The body of `PUT /cluster/v1/backups/repository`. A field that is absent keeps its value.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct BackupSetup {
    /// A repository of restic, such as `s3:https://s3.example.com/shop`. Another one needs its own password and `env`.
    pub repository: Option<String>,
    /// Encrypts the repository. If there is none yet, it is created with this password.
    pub password: Option<String>,
    /// The variables with which restic reaches the repository, such as `AWS_ACCESS_KEY_ID`.
    pub env: Option<BTreeMap<String, String>>,
    /// The interval of backups. The default is an hour.
    pub every_seconds: Option<u64>,
    /// Whether a volume without a method may get `pause`.
    pub allow_pauses: Option<bool>,
}

/// The repository of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BackupRepository {
    /// Its address, without a password.
    pub address: String,
    /// Whether the cluster makes backups. Restores also work otherwise.
    pub enabled: bool,
    /// The interval of backups.
    pub every_seconds: u64,
    /// Whether a volume without a method may get `pause`.
    pub allow_pauses: bool,
    /// Whether the cluster has read the list of its backups.
    pub scanned: bool,
    /// When expired backups were last deleted.
    pub pruned_at: Option<UtcTime>,
    /// Why the last scan or prune has failed.
    pub failure: Option<BackupFailure>,
    /// Whether this call has created it.
    pub created: bool,
}

/// The body of `GET /cluster/v1/backups`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BackupOverview {
    /// Absent before `capstan backup enable`.
    pub repository: Option<BackupRepository>,
    /// All that gets backups or has some: the cluster, then stacks, then volumes.
    pub subjects: Vec<BackupSummary>,
    /// The jobs that have not ended, the oldest first.
    pub jobs: Vec<BackupJob>,
}

/// The backups of one subject.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The cluster, a stack or a volume.
    pub subject: BackupSubject,
    /// Whether it exists, and gets new backups.
    pub active: bool,
    /// Its volumes that were on a removed node.
    pub lost_volumes: Vec<String>,
    /// The number of its backups.
    pub count: u64,
    /// Its newest backup.
    pub newest: Option<BackupEntry>,
    /// When one of its backups was last read back without an error.
    pub checked_at: Option<UtcTime>,
    /// Why it needs attention: a backup is overdue, or a backup or a check has failed.
    pub problem: Option<BackupFailure>,
}

/// The body of `GET /cluster/v1/backups/catalog`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BackupCatalog {
    /// The backups of one subject, the oldest first.
    pub backups: Vec<BackupEntry>,
}

/// A complete backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BackupEntry {
    /// The first digits of the id of its index snapshot, as restic shows them.
    pub id: String,
    /// What it is a backup of.
    pub subject: BackupSubject,
    /// When it began.
    pub at: Option<UtcTime>,
    /// The size of all its parts, before compression and deduplication.
    pub bytes: u64,
    /// The newest release of its stack at that time.
    pub release: Option<u32>,
    /// Whether a caller has asked for it.
    pub manual: bool,
    /// Why it stays until somebody deletes it.
    pub kept_because: Option<String>,
    /// When it was last read back.
    pub checked_at: Option<UtcTime>,
    /// What that check has found.
    pub damage: Option<String>,
}

/// The cause of a failed job or of a problem.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BackupFailure {
    /// It may contain untrusted text.
    pub message: String,
    /// What to do about it.
    pub next: String,
}

impl BackupFailure {
    /// Each string keeps so many characters.
    pub const CHARS_MAX: usize = 1_000;

    /// Shortens both strings.
    pub fn new(message: impl AsRef<str>, next: impl AsRef<str>) -> Self {
        let shortened = |text: &str| text.chars().take(Self::CHARS_MAX).collect();
        Self { message: shortened(message.as_ref()), next: shortened(next.as_ref()) }
    }
}

/// What the doctor needs to know about the repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BackupHealth {
    /// Whether the cluster makes backups.
    pub enabled: bool,
    /// Whether this server has restic.
    pub has_restic: bool,
    /// The first subjects that have a problem. One of the repository counts for the cluster.
    pub problems: BTreeMap<BackupSubject, BackupFailure>,
    /// The number of volumes that have no backup, because backups are not enabled.
    pub unprotected_count: u64,
    /// The first of them.
    pub unprotected: Vec<String>,
}

/// Leaves out all fields, so that the password and `env` cannot get into a log.
impl std::fmt::Debug for BackupSetup {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("BackupSetup").finish_non_exhaustive()
    }
}
