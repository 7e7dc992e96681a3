//! A version of the specs, and the hashes that identify its content.

use std::{str::FromStr, sync::Arc};

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::{
    ids::{InvalidId, from_lower_hex, hex, invalid},
    machine::sha256,
    time::Timestamp,
};

/// Identifies the content of specs: the SHA-256 over the paths and texts of the files, sorted by path, each
/// with its length before it.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display, derive_more::Debug,
)]
#[display("{}", hex(self.0))]
#[debug("SpecsId({})", self)]
pub struct SpecsId(pub [u8; 32]);

/// The SHA-256 of the content of a spec file. Versions of the specs share the files that have the same hash.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display, derive_more::Debug,
)]
#[display("{}", hex(self.0))]
#[debug("TextHash({})", self)]
pub struct TextHash(pub [u8; 32]);

/// The number of a version of the specs. It counts the pushes and reverts, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub struct VersionNumber(pub u64);

/// A stored version of the specs. Two versions may have the same content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRecord {
    pub number: VersionNumber,
    pub id: SpecsId,
    /// The version before it, as its sender knew it.
    pub parent: Option<SpecsId>,
    /// The time of the entry that stored it.
    pub pushed_at: Timestamp,
    /// The caller; empty if unknown.
    pub pushed_by: Arc<str>,
    /// Sorted by path.
    pub files: Vec<FileRecord>,
}

/// One file in a stored version of the workflow specs, with the hash of its text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRecord {
    /// Its path within the directory, with `/` between the parts.
    pub path: Arc<str>,
    pub text: TextHash,
    /// The length of the text.
    pub bytes: u64,
}

/// The project of a stored file, and the path that was pushed.
pub fn split_path(path: &str) -> (Option<&str>, &str) {
    let parts = path.strip_prefix("//").and_then(|path| path.split_once('/'));
    parts.map_or((None, path), |(project, path)| (Some(project), path))
}

impl VersionRecord {
    /// The files of one project, or of none.
    pub fn files_of(&self, project: Option<&str>) -> impl Iterator<Item = &FileRecord> {
        self.files.iter().filter(move |file| split_path(&file.path).0 == project)
    }

    pub fn has_projects(&self) -> bool {
        self.files_of(None).count() < self.files.len()
    }

    /// Whether a project has the same files in both. `None` stands for no files.
    pub fn has_same_project_files(&self, other: Option<&Self>, project: Option<&str>) -> bool {
        self.files_of(project).eq(other.into_iter().flat_map(|other| other.files_of(project)))
    }
}

impl SpecsId {
    /// Digits that people see.
    const SHORT: usize = 12;

    /// The id of these files, which are sorted by path.
    pub fn of<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let parts = files.into_iter().flat_map(|(path, text)| [path, text]);
        let with_length = |part: &str| [&(part.len() as u64).to_le_bytes()[..], part.as_bytes()].concat();
        Self(sha256::of_parts(parts.map(with_length)))
    }

    /// The first digits of its hexadecimal form, for people.
    pub fn short(&self) -> String {
        let mut text = self.to_string();
        text.truncate(Self::SHORT);
        text
    }
}

impl TextHash {
    pub fn of(text: &str) -> Self {
        Self(sha256::of(text))
    }
}

impl FromStr for SpecsId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let expected = "a version of specs: 64 characters of 0-9 a-f";
        from_lower_hex(text).map(Self).ok_or_else(|| invalid(text, expected))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_that_of_paths_and_texts() {
        let id = SpecsId::of([("a.yaml", "x"), ("b.yaml", "y")]);
        for other in [
            &[("a.yaml", "x")][..],
            &[("a.yaml", "x"), ("b.yaml", "z")],
            &[("a.yaml", "x"), ("c.yaml", "y")],
            &[("a.yamlx", ""), ("b.yaml", "y")],
        ] {
            assert_ne!(SpecsId::of(other.iter().copied()), id, "{other:?}");
        }
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.short(), id.to_string()[..12]);
        for text in ["", "abc", &"g".repeat(64), &"A".repeat(64), &"é".repeat(32)] {
            assert!(text.parse::<SpecsId>().is_err(), "{text}");
        }
        let nothing = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(
            (SpecsId::of([]).to_string(), TextHash::of("").to_string()),
            (nothing.into(), nothing.into())
        );
    }
}
