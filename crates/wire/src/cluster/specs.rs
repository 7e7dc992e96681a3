//! The cluster's request specs. Every push creates a version, and the newest is in use.

use serde::{Deserialize, Serialize};

use crate::spin_cycle::UtcTime;

/// The stored versions, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SpecsList {
    /// The id of the version in use; null before the first push.
    pub current: Option<String>,
    /// The versions. Two have the same id if their files are the same, as after a revert.
    pub versions: Vec<SpecsVersion>,
}

/// A version without the text of its files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SpecsVersion {
    /// The version's number, counted from 1.
    pub number: u64,
    /// The SHA-256 of the paths and texts of the files, as 64 hexadecimal digits.
    pub version: String,
    /// The version before this one; null for the first.
    pub parent: Option<String>,
    /// When the version was pushed.
    pub pushed_at: UtcTime,
    /// The user who pushed the version; empty without authentication.
    pub pushed_by: String,
    /// The number of files.
    pub file_count: u64,
    /// The size of all files, in bytes.
    pub bytes: u64,
}

/// A version with its files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SpecsContent {
    /// The version.
    #[serde(flatten)]
    pub version: SpecsVersion,
    /// The files, ordered by path.
    pub files: Vec<SpecText>,
}

/// The body of a push: all files of the new version, in any order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SpecsPush {
    /// The files. Each path may occur once.
    pub files: Vec<SpecText>,
}

/// A file with request specs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SpecText {
    /// The path within the specs directory, with `/` between its parts.
    pub path: String,
    /// The file's text.
    pub text: String,
}

/// The response to a push or a revert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SpecsPushed {
    /// The version now in use.
    pub version: String,
    /// Whether the call changed the files in use.
    pub changed: bool,
}

/// The response to a push of invalid specs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SpecsRefused {
    /// Always `invalid_specs`.
    pub code: String,
    /// The first error.
    pub message: String,
    /// At most 1,000 findings.
    pub findings: Vec<SpecFinding>,
}

/// An error or warning about a spec, as in `capstan spec lint -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SpecFinding {
    /// `error` or `warning`.
    pub level: String,
    /// The rule, such as `N14`.
    pub rule: String,
    /// The path of the file.
    pub file: String,
    /// The line, counted from 1; null if the finding is about the whole file.
    pub line: Option<u64>,
    /// The column, counted from 1.
    pub column: Option<u64>,
    /// The sequence that the finding is about.
    pub sequence: Option<String>,
    /// The node that the finding is about.
    pub node: Option<String>,
    /// What is wrong, and what to do.
    pub message: String,
}
