//! Commands about the cluster's specs. The log stores them, so a released version must never change.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{SpecsId, VersionNumber};
use crate::machine::encoding::added;

/// Replaces the files of one project, or all files that belong to none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushSpecs {
    /// All files, sorted by path, each path once.
    pub files: Vec<SpecFile>,
    /// The current version as the sender saw it; `None` if there was none.
    pub expected: Option<SpecsId>,
    /// The caller; empty if unknown.
    pub by: Arc<str>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub project: Option<Arc<str>>,
    /// [`super::SpecStore::newest`] when the node checked these files against the others. Only with projects.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub checked: Option<VersionNumber>,
}

/// One file in a push of workflow specs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecFile {
    /// Its path within the directory, with `/` between the parts.
    pub path: Arc<str>,
    pub text: Arc<str>,
}

/// Makes the content of a stored version current again, as a new version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevertSpecs {
    pub to: SpecsId,
    /// The current version as the sender saw it.
    pub expected: Option<SpecsId>,
    /// The caller; empty if unknown.
    pub by: Arc<str>,
}
