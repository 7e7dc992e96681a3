//! The message about a file that the node cannot read.

use std::{
    fs,
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::Path,
};

use capstan_client::input::search::quoted;
use nix::unistd::{Uid, User, geteuid};

/// Names the file and the reason. If access is denied, it also names the owner and the mode that deny it.
pub(crate) fn cannot_read(path: &Path, error: &io::Error) -> String {
    // A directory without access hides everything below it, so the deepest visible path is the one that denies it.
    let mut visible_paths = path.ancestors().filter_map(|path| Some((path, fs::metadata(path).ok()?)));
    let cause = match visible_paths.next() {
        Some((denying_path, metadata)) if error.kind() == ErrorKind::PermissionDenied => {
            denied(denying_path, Uid::from_raw(metadata.uid()), metadata.mode(), geteuid())
        }
        _ => error.to_string(),
    };
    format!("cannot read {}: {cause}", path.display())
}

/// Explains why the user `me` cannot read a path with this owner and mode, and suggests a command that fixes it.
fn denied(path: &Path, owner: Uid, mode: u32, me: Uid) -> String {
    let path = quoted(&path.to_string_lossy());
    let is_mine = owner == me;
    let owner = user_name(owner);
    let me = user_name(me);
    let remedy = if is_mine {
        format!("chmod u+rX {path}")
    } else {
        format!("if {me} is the right user for the node, give it access, such as with chown {me} {path}")
    };
    format!(
        "{path} belongs to user {owner} with mode {:03o}, and this node runs as {me}: {remedy}",
        mode & 0o777
    )
}

/// The id itself, if the user has no name.
pub(crate) fn user_name(uid: Uid) -> String {
    User::from_uid(uid).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_and_the_mode_are_named() {
        let file = Path::new("/my data/join.wanted");
        let root = Uid::from_raw(0);
        let text = denied(file, root, 0o100_600, Uid::from_raw(4_000_000_001));
        assert!(
            text.contains("belongs to user root with mode 600, and this node runs as 4000000001"),
            "{text}"
        );
        assert!(text.ends_with("chown 4000000001 '/my data/join.wanted'"), "{text}");
        assert!(denied(file, root, 0, root).ends_with("chmod u+rX '/my data/join.wanted'"));
    }

    #[test]
    fn a_hidden_file_is_explained_by_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        let text = cannot_read(&directory.path().join("a/key.pem"), &ErrorKind::PermissionDenied.into());
        assert!(text.contains(&format!("key.pem: {} belongs to user", directory.path().display())), "{text}");
    }
}
