//! Directories that the node shares with its work.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
};

use capstan_raft_store::ports::Entropy;

use super::entropy::SystemEntropy;

/// Makes a directory whose entries other users can reach by their names. Only the node can list them.
pub(crate) fn create_unlistable_directory(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o711).create(directory)?;
    // The umask may have taken that right from them.
    fs::set_permissions(directory, Permissions::from_mode(0o711))
}

/// Returns the only directory in `above`, and creates it with a random name if there is none. Other users cannot list
/// `above`, so they can reach the directory only if they are told its name. The name survives restarts.
pub(crate) fn secret_directory(above: &Path) -> io::Result<PathBuf> {
    create_unlistable_directory(above)?;
    let directory = match fs::read_dir(above)?.next() {
        Some(entry) => entry?.path(),
        None => above.join(format!("{:032x}", SystemEntropy.u128())),
    };
    create_unlistable_directory(&directory).map(|()| directory)
}
