//! The cluster's request specs: files by content, and the files of the newest versions.
//!
//! A push appends a version, and a revert appends the content of an older one again. The newest is current,
//! and every node builds requests from it. State stores each text once, and removes it with the last version
//! that has it. Nothing here reads YAML: the node that receives a push checks the files.
//!
//! The files of a project have paths such as `//shop/deploy.yaml`, which no caller can push (ADR 66).

mod check;
mod command;
mod handle;
mod version;

use std::{collections::BTreeSet, sync::Arc};

use imbl::OrdMap;

pub(crate) use self::{
    check::check,
    handle::{push, require_current, revert},
};
pub use self::{
    command::{PushSpecs, RevertSpecs, SpecFile},
    handle::check_files,
    version::{FileRecord, SpecsId, TextHash, VersionNumber, VersionRecord, split_path},
};
use crate::machine::rows::{self, Key, KeyReader, LoadError, RowSink, Table};

/// The most files of a version.
pub const FILES_MAX: usize = 1_000;
/// The most bytes of a file's text.
pub const FILE_BYTES_MAX: usize = 1024 * 1024;
/// The most bytes of a version's paths and texts.
pub const VERSION_BYTES_MAX: usize = 4 * 1024 * 1024;
/// In bytes.
pub const PATH_BYTES_MAX: usize = 512;
/// Versions that are kept even if no live request needs them.
pub const VERSIONS_KEPT: usize = 50;
/// A push beyond this many versions is refused.
pub const VERSIONS_MAX: usize = 200;
/// Texts beyond this size are kept only for live requests and the current version.
pub const TEXT_BYTES_KEPT: u64 = 64 * 1024 * 1024;
/// A push beyond this size of all texts is refused.
pub const TEXT_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// The versions that are kept, and the texts of their files.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SpecStore {
    versions: OrdMap<VersionNumber, Arc<VersionRecord>>,
    texts: OrdMap<TextHash, Text>,
    /// The sum over all texts.
    text_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Text {
    text: Arc<str>,
    /// The files that have it, in all versions together.
    uses: u32,
}

impl SpecStore {
    /// The newest version, which is in use; `None` before the first push.
    pub fn current(&self) -> Option<&Arc<VersionRecord>> {
        self.versions.get_max().map(|(_, version)| version)
    }

    /// The content of the current version; `None` before the first push.
    pub fn current_id(&self) -> Option<SpecsId> {
        self.current().map(|version| version.id)
    }

    /// Oldest first.
    pub fn versions(&self) -> impl DoubleEndedIterator<Item = &Arc<VersionRecord>> {
        self.versions.values()
    }

    /// The newest version with this content.
    pub fn version(&self, id: SpecsId) -> Option<&Arc<VersionRecord>> {
        self.versions.values().rev().find(|version| version.id == id)
    }

    /// The files of a stored version, path and text, sorted by path.
    pub fn files<'a>(
        &'a self,
        version: &'a VersionRecord,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<str>)> {
        let text = |hash| &self.texts.get(hash).expect("the texts of a kept version are kept").text;
        version.files.iter().map(move |file| (&file.path, text(&file.text)))
    }

    /// Returns the path, as it was pushed, and the text of each file of `project`. `None` selects the files that belong
    /// to no project.
    pub fn files_of<'a>(
        &'a self,
        version: &'a VersionRecord,
        project: Option<&'a str>,
    ) -> impl Iterator<Item = (&'a str, &'a Arc<str>)> {
        self.files(version).filter_map(move |(stored_path, text)| {
            let (file_project, path) = split_path(stored_path);
            if file_project == project { Some((path, text)) } else { None }
        })
    }

    pub fn has_files_of(&self, project: &str) -> bool {
        self.current().is_some_and(|version| version.files_of(Some(project)).next().is_some())
    }

    /// Whether the current version has files of any project.
    pub fn has_projects(&self) -> bool {
        self.current().is_some_and(|version| version.has_projects())
    }

    /// The number of the current version; zero before the first push.
    pub fn newest(&self) -> VersionNumber {
        self.current().map_or(VersionNumber(0), |version| version.number)
    }

    /// The size of the files of the current version.
    pub(crate) fn current_bytes(&self) -> u64 {
        self.current().map_or(0, |version| version.files.iter().map(|file| file.bytes).sum())
    }

    pub fn text_bytes(&self) -> u64 {
        self.text_bytes
    }

    /// The texts of these files that are not stored yet, once each.
    fn new_texts(&self, files: &[(FileRecord, Arc<str>)]) -> Vec<(TextHash, Arc<str>)> {
        let mut seen = BTreeSet::new();
        let mut new_texts = Vec::new();
        for (file, text) in files {
            if self.texts.contains_key(&file.text) {
                continue;
            }
            let is_first_use = seen.insert(file.text);
            if is_first_use {
                new_texts.push((file.text, text.clone()));
            }
        }
        new_texts
    }

    pub(crate) fn evolve_pushed(
        &mut self,
        version: &Arc<VersionRecord>,
        texts: &[(TextHash, Arc<str>)],
        sink: &mut RowSink,
    ) {
        for (hash, text) in texts {
            self.insert_text(*hash, text.clone());
            sink.replace(&text_key(hash), None, Some(text));
        }
        sink.replace(&version_key(version.number), None, Some(version));
        self.insert_version(Arc::clone(version)).expect("a version's texts are kept before it is");
    }

    /// Removes a version and the texts that no other version uses, together with their rows.
    pub(crate) fn evolve_dropped(&mut self, number: VersionNumber, sink: &mut RowSink) {
        let version = self.versions.remove(&number).expect("only a version that is kept is dropped");
        sink.replace(&version_key(number), Some(&version), None);
        for file in &version.files {
            let text = self.texts.get_mut(&file.text).expect("the texts of a kept version are kept");
            text.uses -= 1;
            if text.uses == 0 {
                let Text { text, .. } = self.texts.remove(&file.text).expect("it was just there");
                self.text_bytes -= text.len() as u64;
                sink.replace(&text_key(&file.text), Some(&text), None);
            }
        }
    }

    fn insert_text(&mut self, hash: TextHash, text: Arc<str>) {
        self.text_bytes += text.len() as u64;
        self.texts.insert(hash, Text { text, uses: 0 });
    }

    /// Adds a version, and counts its uses of texts. The error is the hash of a text that is not stored.
    fn insert_version(&mut self, version: Arc<VersionRecord>) -> Result<(), TextHash> {
        for file in &version.files {
            self.texts.get_mut(&file.text).ok_or(file.text)?.uses += 1;
        }
        self.versions.insert(version.number, version);
        Ok(())
    }

    pub(crate) fn load_version(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let number = VersionNumber(KeyReader::new(key).u64()?);
        self.versions.insert(number, rows::decode(key, value)?);
        Ok(())
    }

    pub(crate) fn load_text(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let hash = TextHash(KeyReader::new(key).fixed()?);
        self.insert_text(hash, rows::decode(key, value)?);
        Ok(())
    }

    /// Inserts the loaded versions again to count how often each text is used. The rows do not store these counts.
    pub(crate) fn finish_load(&mut self) -> Result<(), LoadError> {
        for version in std::mem::take(&mut self.versions).into_iter().map(|(_, version)| version) {
            let number = version.number;
            self.insert_version(version).map_err(|text| LoadError::Contradiction {
                reason: format!("version {number} of the specs has a file without its text {text}"),
            })?;
        }
        Ok(())
    }

    /// Writes every row as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (number, version) in &self.versions {
            sink.replace(&version_key(*number), None, Some(version));
        }
        for (hash, Text { text, .. }) in &self.texts {
            sink.replace(&text_key(hash), None, Some(text));
        }
    }
}

fn version_key(number: VersionNumber) -> Key {
    Key::new(Table::SpecVersion).u64(number.0)
}

fn text_key(hash: &TextHash) -> Key {
    Key::new(Table::SpecText).fixed(&hash.0)
}
