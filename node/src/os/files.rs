//! Directories that the node shares with its work.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
};

/// Makes a directory whose entries other users can reach by their names. Only the node can list them.
pub(crate) fn make_unlisted(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o711).create(directory)?;
    // The umask may have taken that right from them.
    fs::set_permissions(directory, Permissions::from_mode(0o711))
}
