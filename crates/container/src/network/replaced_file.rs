//! A JSON file that the node replaces by rename, so that it never has to tell a launcher about a change.

use std::{
    fs::{self, File, Metadata},
    io::{self, BufReader},
    os::unix::fs::MetadataExt,
    path::PathBuf,
};

use serde::de::DeserializeOwned;

/// A path, and the version of its file that was read last.
pub(super) struct ReplacedFile {
    path: PathBuf,
    /// It stays open, so that no later version gets its inode.
    read: Option<File>,
}

impl ReplacedFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, read: None }
    }

    /// Whether it has changed, appeared or gone since [`Self::read`].
    pub(super) fn is_replaced(&self) -> bool {
        let inode = |metadata: io::Result<Metadata>| metadata.ok().map(|metadata| metadata.ino());
        inode(fs::metadata(&self.path)) != self.read.as_ref().and_then(|file| inode(file.metadata()))
    }

    /// `None` if it is missing or invalid.
    pub(super) fn read<T: DeserializeOwned>(&mut self) -> Option<T> {
        self.read = File::open(&self.path).ok();
        serde_json::from_reader(BufReader::new(self.read.as_ref()?)).ok()
    }
}
