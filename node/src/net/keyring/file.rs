//! The file `secrets.keys` in the data directory: one key in base64 on each line.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_model::secrets::Key;

use super::KeyStore;
use crate::config::directory;

const NAME: &str = "secrets.keys";

/// The file `secrets.keys`, which stores the encryption keys of secrets on a node.
#[derive(Debug, Clone)]
pub struct KeyFile {
    data: PathBuf,
}

impl KeyFile {
    pub fn of(data: &Path) -> Self {
        Self { data: data.to_owned() }
    }

    /// Adds keys to those in the file, and returns all.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn add(&self, keys: &[Key]) -> io::Result<Vec<Key>> {
        let known = self.load()?;
        let added = keys.iter().filter(|key| !known.contains(key));
        let all: Vec<Key> = known.iter().chain(added).cloned().collect();
        if all != known {
            self.save(&all)?;
        }
        Ok(all)
    }
}

impl KeyStore for KeyFile {
    fn load(&self) -> io::Result<Vec<Key>> {
        let bytes = match fs::read(self.data.join(NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            read => read?,
        };
        // A damaged line costs only its key, which the node fetches again.
        let parse_key = |line: &[u8]| {
            let decoded = STANDARD.decode(line.trim_ascii()).ok()?;
            decoded.try_into().ok().map(Key)
        };
        Ok(bytes.split(|byte| *byte == b'\n').filter_map(parse_key).collect())
    }

    fn save(&self, keys: &[Key]) -> io::Result<()> {
        directory::write_private(
            &self.data,
            NAME,
            &keys.iter().map(|key| STANDARD.encode(key.0) + "\n").collect::<String>(),
        )
    }
}
