//! The work that the leader does with the repository.

use serde::{Deserialize, Serialize};

use super::{BackupEntry, BackupFailure, BackupSubject};
use crate::{cluster::ReleaseLine, spin_cycle::UtcTime};

/// The kinds of [`BackupJob`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BackupJobKind {
    /// Makes a backup.
    #[default]
    Backup,
    /// Reads a backup back, and compares it with its checksums.
    Check,
    /// Brings a backup back.
    Restore,
    /// Reads the list of backups from the repository.
    Scan,
    /// Deletes expired backups, and the data that no other one needs.
    Prune,
}

impl BackupJobKind {
    /// The word in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Check => "check",
            Self::Restore => "restore",
            Self::Scan => "scan",
            Self::Prune => "prune",
        }
    }
}

/// The body of `POST /cluster/v1/backups/jobs`, which starts all jobs but restores.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct BackupJobStart {
    /// What to do.
    pub kind: BackupJobKind,
    /// For a backup or a check. Other jobs concern the cluster.
    pub subject: BackupSubject,
    /// The backup to check. The default is the newest.
    pub backup: Option<String>,
}

/// The body of `POST /cluster/v1/backups/restores`, and of `POST /cluster/v1/backups/restore-plans`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RestoreRequest {
    /// What to restore. For the cluster, these are its lost images.
    pub subject: BackupSubject,
    /// The id of the backup. The default is the newest.
    pub backup: Option<String>,
    /// The name of a new stack or volume in the same project, which gets the backup instead.
    pub copy: Option<String>,
    /// The node for the volumes that are lost or new. The default is the one with the most free memory.
    pub node: Option<String>,
    /// Keeps the volumes that are not lost, if the stack still has the release of the backup.
    pub only_lost: bool,
}

/// What a restore would do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct RestorePlan {
    /// The backup that it reads.
    pub backup: BackupEntry,
    /// The stack or the volume that it changes or creates.
    pub target: BackupSubject,
    /// The volumes whose present data it may set aside.
    pub replaces: Vec<String>,
    /// The volumes that were on a removed node.
    pub lost_volumes: Vec<String>,
    /// The LRPs that it stops.
    pub stops: Vec<String>,
    /// Reasons to choose another backup.
    pub warnings: Vec<String>,
}

/// A backup, a restore, or other work with the repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BackupJob {
    /// Jobs count from 1.
    pub number: u64,
    /// What it does.
    pub kind: BackupJobKind,
    /// What it does that to.
    pub subject: BackupSubject,
    /// The caller; empty for a scheduled job.
    pub by: String,
    /// When it was requested.
    pub at: Option<UtcTime>,
    /// Why it has not begun.
    pub waiting: Option<String>,
    /// The transfer that runs now.
    pub progress: Option<BackupProgress>,
    /// The end of its log.
    pub lines: Vec<ReleaseLine>,
    /// The number of lines that its log has had.
    pub line_count: u64,
    /// Whether it has ended.
    pub ended: bool,
    /// Why it has failed.
    pub failure: Option<BackupFailure>,
    /// The id of the backup that it reads, or has made.
    pub backup: Option<String>,
    /// The release with which a restored stack starts.
    pub release: Option<u32>,
}

/// The progress of one part of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BackupProgress {
    /// Such as `volume shop-data`.
    pub part: String,
    /// The bytes so far.
    pub bytes: u64,
    /// The size of the part. For a new backup it is that of the last one, or 0.
    pub total: u64,
}
