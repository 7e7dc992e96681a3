//! The file with the contexts of a user. It has tokens, so only that user may read it.

use std::{
    collections::BTreeMap,
    env,
    fs::{self, DirBuilder, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use capstan_os::DraftFile;
use serde::{Deserialize, Serialize};

use super::{Context, LOCAL};
use crate::{
    failure::{Exit, Failure},
    text::{quoted, quoted_path},
};

const CONTEXTS_BYTES_MAX: u64 = 1024 * 1024;

const FILE: &str = "contexts.json";

/// The content of the CLI's contexts file: the saved clusters with their credentials, and the current one.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Contexts {
    /// `None` stands for [`LOCAL`].
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, Context>,
}

impl Contexts {
    pub(crate) fn get(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            Failure::new(
                Exit::NotFound,
                format!("there is no context {}", quoted(name)),
                "capstan context ls",
            )
        })
    }
}

/// The directory that stores the CLI's contexts (saved clusters with their credentials). The default has no directory,
/// and cannot store any.
#[derive(Debug, Clone, Default)]
pub(crate) struct Store {
    pub(crate) directory: Option<PathBuf>,
}

impl Store {
    /// Uses the directory that the XDG Base Directory Specification names, which ignores relative paths.
    pub(crate) fn of_process() -> Self {
        let path = |variable| env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
        let config = path("XDG_CONFIG_HOME").or_else(|| Some(path("HOME")?.join(".config")));
        Self { directory: config.map(|config| config.join("capstan")) }
    }

    /// Reads the stored contexts; there are none without a file. Rejects a file that another user owns or can access.
    pub(crate) fn read(&self) -> Result<Contexts, Failure> {
        let Some(path) = self.directory.as_ref().map(|directory| directory.join(FILE)) else {
            return Ok(Contexts::default());
        };
        let refused = |problem: &str, next: String| {
            let next = format!("{next}; --context {LOCAL} and --addr work without the file");
            Failure::new(Exit::Usage, format!("cannot use {}: {problem}", path.display()), next)
        };
        let shell_path = quoted_path(&path);
        let unreadable = |error: io::Error| refused(&error.to_string(), format!("ls -l {shell_path}"));
        let damaged =
            |problem: &str| refused(problem, "fix the file, or delete it and log in again".to_owned());

        // After `sudo -u`, HOME may be the closed directory of another user.
        let absent = [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::PermissionDenied];
        let metadata = match fs::metadata(&path) {
            Err(error) if absent.contains(&error.kind()) => return Ok(Contexts::default()),
            metadata => metadata.map_err(unreadable)?,
        };
        if metadata.uid() != rustix::process::geteuid().as_raw() {
            return Err(refused("it belongs to another user", "set HOME to your own directory".to_owned()));
        }
        if !metadata.is_file() || metadata.len() > CONTEXTS_BYTES_MAX {
            return Err(damaged("it is not a file with contexts"));
        }
        if metadata.mode() & 0o077 != 0 {
            return Err(refused("other users have access to its tokens", format!("chmod 600 {shell_path}")));
        }

        // The message of the parser could quote a token.
        serde_json::from_slice(&fs::read(&path).map_err(unreadable)?).map_err(|error| {
            damaged(&format!("it is malformed at line {}, column {}", error.line(), error.column()))
        })
    }

    /// Changes the contexts under a lock, and replaces the file at once. Readers need no lock.
    pub(crate) fn update<T>(
        &self,
        change: impl FnOnce(&mut Contexts) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let next = "set XDG_CONFIG_HOME to the absolute path of a directory that you may write to";
        let Some(directory) = &self.directory else {
            return Err(Failure::new(Exit::Usage, "cannot store contexts: HOME is not set", next));
        };
        let unwritable = |error: io::Error| {
            Failure::new(Exit::Refused, format!("cannot write to {}: {error}", directory.display()), next)
        };
        let _lock = lock(directory).map_err(unwritable)?;
        let mut contexts = self.read()?;
        let changed = change(&mut contexts)?;
        let json = serde_json::to_string_pretty(&contexts).map_err(io::Error::from)? + "\n";
        if json.len() as u64 > CONTEXTS_BYTES_MAX {
            return Err(Failure::new(
                Exit::Refused,
                "the file of contexts is full",
                "capstan context rm NAME",
            ));
        }
        replace(directory, &json).map_err(unwritable)?;
        Ok(changed)
    }
}

/// Creates the directory with access for this user only, and waits for the lock on the contexts. Dropping the returned
/// file releases the lock.
fn lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o700))?;
    let lock = create_private_file(&directory.join("contexts.lock"))?;
    lock.lock()?;
    Ok(lock)
}

fn replace(directory: &Path, json: &str) -> io::Result<()> {
    let draft = DraftFile::create(directory.join("contexts.new"), 0o600, json.as_bytes())?;
    draft.ignore_umask()?.sync()?.rename(&directory.join(FILE))
}

/// An empty file that only this user can open.
fn create_private_file(path: &Path) -> io::Result<File> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    // An interrupted command may have left the file.
    file.set_permissions(Permissions::from_mode(0o600))?;
    Ok(file)
}
