//! What a backup is a backup of.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// Longer than the name of any stack or volume.
const NAME_BYTES_MAX: usize = 256;

/// Written as `cluster`, `stack/NAME` or `volume/NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(with = "String"))]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub enum BackupSubject {
    /// The replicated state, and the stored images.
    #[default]
    Cluster,
    /// The manifests, images, secrets and volumes of a stack.
    Stack(String),
    /// A volume that belongs to no running stack.
    Volume(String),
}

/// A string that is not a [`BackupSubject`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the subject of a backup is cluster, stack/NAME or volume/NAME")]
#[non_exhaustive]
pub struct InvalidBackupSubject;

impl BackupSubject {
    /// Its name in a sentence, such as `the stack shop`.
    pub fn described(&self) -> String {
        match self {
            Self::Cluster => "the cluster".to_owned(),
            Self::Stack(name) => format!("the stack {name}"),
            Self::Volume(name) => format!("the volume {name}"),
        }
    }

    /// The name of the stack, if it is one.
    pub fn stack(&self) -> Option<&str> {
        match self {
            Self::Stack(name) => Some(name),
            Self::Cluster | Self::Volume(_) => None,
        }
    }

    /// The command that restores it.
    pub fn restore_command(&self) -> String {
        match self {
            Self::Stack(name) => format!("capstan compose -p {name} restore"),
            other => format!("capstan backup restore {other}"),
        }
    }
}

impl fmt::Display for BackupSubject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => formatter.write_str("cluster"),
            Self::Stack(name) => write!(formatter, "stack/{name}"),
            Self::Volume(name) => write!(formatter, "volume/{name}"),
        }
    }
}

impl FromStr for BackupSubject {
    type Err = InvalidBackupSubject;

    fn from_str(text: &str) -> Result<Self, InvalidBackupSubject> {
        let is_name = |name: &str| {
            name.len() <= NAME_BYTES_MAX
                && name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
        };
        match text.split_once('/') {
            None if text == "cluster" => Ok(Self::Cluster),
            Some(("stack", name)) if is_name(name) => Ok(Self::Stack(name.to_owned())),
            Some(("volume", name)) if is_name(name) => Ok(Self::Volume(name.to_owned())),
            _ => Err(InvalidBackupSubject),
        }
    }
}

impl TryFrom<String> for BackupSubject {
    type Error = InvalidBackupSubject;

    fn try_from(text: String) -> Result<Self, InvalidBackupSubject> {
        text.parse()
    }
}

impl From<BackupSubject> for String {
    fn from(subject: BackupSubject) -> Self {
        subject.to_string()
    }
}
