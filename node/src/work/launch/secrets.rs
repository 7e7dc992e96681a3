//! Hands decrypted secrets to a program.

use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{PermissionsExt, symlink},
    },
    path::Path,
    process::{self, Command},
    sync::Arc,
};

use capstan_container::request::INHERITED;
use capstan_guardian::memory_file;
use serde::{Deserialize, Serialize};

use super::Masks;

/// The variable that names the directory with the secret files.
pub(crate) const SECRETS_DIRECTORY: &str = "CAPSTAN_SECRETS";

/// The decrypted secrets that a launcher gives to a program, and masks in its output.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SecretValues {
    pub variables: BTreeMap<Arc<str>, String>,
    pub files: BTreeMap<Arc<str>, Vec<u8>>,
    /// The program gets these in its request. The launcher only masks them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<String>,
}

impl SecretValues {
    pub(crate) fn is_empty(&self) -> bool {
        self.values().next().is_none()
    }

    /// Keeps all variables out of the environment, except those with these names in any case.
    pub(crate) fn withhold_variables(&mut self, except: &[&str]) {
        let is_withheld = |name: &Arc<str>, _: &mut String| !except.contains(&&*name.to_ascii_uppercase());
        self.withheld.extend(self.variables.extract_if(.., is_withheld).map(|(_, value)| value));
    }

    pub(super) fn strings(&self) -> impl Iterator<Item = &String> {
        self.variables.values().chain(&self.withheld)
    }

    pub fn masks(&self) -> Masks {
        Masks::new(self.values())
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &[u8]> {
        self.strings().map(String::as_bytes).chain(self.files.values().map(Vec::as_slice))
    }

    /// Gives the secrets to `command`. Sets the variables, and writes each secret file to an in-memory file, with a
    /// symlink to it in `directory`, so that no value reaches a disk. The symlinks work while the returned files
    /// stay open.
    pub(super) fn provide(
        &self,
        command: &mut Command,
        directory: &Path,
        is_container: bool,
    ) -> io::Result<Vec<File>> {
        // The launcher of a container passes on the variables with this prefix.
        let prefix = if is_container { INHERITED } else { "" };
        command.envs(self.variables.iter().map(|(name, value)| (format!("{prefix}{name}"), value)));
        let link = |(name, value): (&Arc<str>, &Vec<u8>)| {
            fs::create_dir_all(directory)?;
            command.env(SECRETS_DIRECTORY, directory);
            let file = memory_file::with(value)?;
            file.set_permissions(Permissions::from_mode(0o400))?;
            symlink(format!("/proc/{}/fd/{}", process::id(), file.as_raw_fd()), directory.join(&**name))?;
            Ok(file)
        };
        let files: io::Result<_> = self.files.iter().map(link).collect();
        files.map_err(|error| io::Error::other(format!("cannot provide the secret files: {error}")))
    }
}
