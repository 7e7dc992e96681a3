//! How a backup takes each volume.

use serde::{Deserialize, Serialize};

use super::BackupSubject;

/// The ways to take a volume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BackupMethod {
    /// Freezes the writers, copies the files on their machine, thaws the writers, and uploads the copy.
    Pause,
    /// Runs a command in an instance, which prints a tar archive.
    Command,
    /// Reads the files while they change.
    Live,
    /// Makes no backup.
    #[default]
    Off,
}

impl BackupMethod {
    /// The word in JSON and in compose files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Command => "command",
            Self::Live => "live",
            Self::Off => "off",
        }
    }
}

/// The body of `PUT /cluster/v1/volumes/{volume}/backup`. An empty one returns to the defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct BackupPolicy {
    /// Without it, the cluster chooses a safe method.
    pub method: Option<BackupMethod>,
    /// For the method `command`.
    pub command: Option<BackupCommand>,
    /// The longest pause. The default is 2,000.
    pub pause_ms: Option<u64>,
    /// The interval of its backups. The default is that of the repository.
    pub every_seconds: Option<u64>,
    /// Whether it comes from a compose file, so that it ends with its key.
    pub declared: bool,
}

/// A command that prints a consistent tar archive of a directory, and exits with 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct BackupCommand {
    /// The LRP in whose instance it runs. That must mount the volume.
    pub process_guid: String,
    /// The default is the user of the instance.
    pub user: Option<String>,
    /// The directory as the instance sees it: the mount of the volume, or a directory below that.
    pub path: String,
    /// The program and its arguments.
    pub command: Vec<String>,
}

/// The body of `GET /cluster/v1/backups/volumes`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct VolumeCoverageList {
    /// By name.
    pub volumes: Vec<VolumeCoverage>,
}

/// The way in which the next backup would take a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct VolumeCoverage {
    /// The name of the volume.
    pub volume: String,
    /// The backups that it is a part of.
    pub subject: BackupSubject,
    /// Absent if no method is safe, or if its node does not respond.
    pub method: Option<BackupMethod>,
    /// The details of the method, or why there is none.
    pub detail: String,
    /// The interval of its backups.
    pub every_seconds: u64,
    /// What a user has chosen.
    pub policy: BackupPolicy,
}
