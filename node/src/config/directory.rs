//! Small files in the data directory that decide how its node starts.
//!
//! An operator or a package writes [`FOUND_WANTED`] or [`JOIN_WANTED`], in place of `--found` and `--join`.
//! These files are on the disk of the node. If that disk is not mounted, the node finds neither, so it bootstraps
//! and joins nothing. The node itself writes [`FOUNDING`], [`HOST`], [`REMOVED`] and
//! [`WORK_USER`].

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use capstan_model::{cluster::members::JoinToken, ids::NodeId};
use capstan_os::DraftFile;
use capstan_raft_store::{
    data_files::{IDENTITY, LOG, STATE, STATE_POINTER},
    engine::RocksDisk,
    identity::identity_of,
};

use super::unreadable::cannot_read;
use crate::config::worker_identity::{self, WorkerIdentity};

/// Makes the node bootstrap a cluster. Its content does not matter.
pub(crate) const FOUND_WANTED: &str = "found.wanted";
/// Makes the node join a cluster. It contains a join token.
pub(crate) const JOIN_WANTED: &str = "join.wanted";
/// Exists from the start of a bootstrap to its end, so that a node completes it after a crash.
pub(crate) const FOUNDING: &str = "founding";
/// Shows `capstan dev` that the cluster has removed the node, which cannot start any more.
const REMOVED: &str = "removed";
/// The host that the node advertised last, for a machine with several addresses.
const HOST: &str = "host";
/// The user of the node's work. It exists once that work is isolated.
const WORK_USER: &str = "work-user";
/// Left by a restore from a repository, whose command runs outside the service, and so cannot isolate work.
pub(crate) const ISOLATION_WANTED: &str = "isolation.wanted";
/// The announced IP address, if the machine itself has had it. So it is not that of a NAT.
const OWN_ADDRESS: &str = "own-address";

/// What a node finds in its data directory at startup, which decides how it starts.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Directory {
    /// The server that it belongs to.
    pub(super) owner: Option<NodeId>,
    /// The worker that it belongs to.
    pub(super) worker: Option<NodeId>,
    /// Whether its node has begun to bootstrap a cluster.
    pub(super) is_bootstrapping: bool,
    /// Whether it has a log and no owner.
    pub(super) is_incomplete: bool,
    /// Whether its node has started before, or a restore is complete.
    pub(super) has_state: bool,
    /// Whether it has [`FOUND_WANTED`].
    pub(super) wants_to_found: bool,
    /// The token in [`JOIN_WANTED`].
    pub(super) join: Option<JoinToken>,
    /// The host that its node advertised last.
    pub(super) host: Option<String>,
}

/// Why the files in the data directory that decide how a node starts cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DirectoryError {
    #[error("{0}")]
    Unreadable(String),
    #[error("{0}: {1}")]
    Token(PathBuf, String),
}

fn unreadable(path: &Path, error: &io::Error) -> DirectoryError {
    DirectoryError::Unreadable(cannot_read(path, error))
}

impl Directory {
    /// Reads a directory that may be missing, and writes nothing.
    ///
    /// # Errors
    /// Names the file and the reason.
    pub(super) fn read(path: &Path) -> Result<Self, DirectoryError> {
        let exists = |name: &str| {
            let file = path.join(name);
            file.try_exists().map_err(|error| unreadable(&file, &error))
        };
        let owner = if exists(IDENTITY)? { owner(path)? } else { None };
        let join = read_trimmed(&path.join(JOIN_WANTED))?.map(|token| {
            let token = token.parse::<JoinToken>();
            token.map_err(|error| DirectoryError::Token(path.join(JOIN_WANTED), error.to_string()))
        });
        let worker = WorkerIdentity::read(path);
        let worker = worker.map_err(|error| unreadable(&path.join(worker_identity::FILE), &error))?;
        Ok(Self {
            owner,
            worker: worker.map(|worker| worker.node),
            is_bootstrapping: exists(FOUNDING)?,
            is_incomplete: owner.is_none() && exists(LOG)?,
            has_state: exists(&format!("{STATE}/{STATE_POINTER}"))?,
            wants_to_found: exists(FOUND_WANTED)?,
            join: join.transpose()?,
            host: read_trimmed(&path.join(HOST))?,
        })
    }
}

/// Returns the id of the node whose identity is stored in the data directory `path`, if any.
fn owner(path: &Path) -> Result<Option<NodeId>, DirectoryError> {
    let identity = RocksDisk::open(path).and_then(|disk| identity_of(&disk));
    let identity = identity.map_err(|error| unreadable(&path.join(IDENTITY), &error))?;
    Ok(identity.map(|identity| identity.node))
}

/// The trimmed text of a small file; `None` if the file is missing or empty.
fn read_trimmed(path: &Path) -> Result<Option<String>, DirectoryError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim().to_owned()).filter(|text| !text.is_empty())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unreadable(path, &error)),
    }
}

/// Whether the directory belongs to a server or a worker.
pub(crate) fn has_owner(data: &Path) -> io::Result<bool> {
    Ok(data.join(IDENTITY).try_exists()? || data.join(worker_identity::FILE).try_exists()?)
}

/// Notes that the node bootstraps a cluster. Call this before the store is opened.
pub(crate) fn begin_bootstrap(data: &Path) -> io::Result<()> {
    write(data, FOUNDING, "")?;
    remove(data, FOUND_WANTED)
}

/// Notes that the cluster has removed the node.
pub(crate) fn note_removal(data: &Path) -> io::Result<()> {
    write(data, REMOVED, "")
}

/// Whether the cluster has removed the node of this directory.
pub(crate) fn is_removed(data: &Path) -> bool {
    data.join(REMOVED).exists()
}

/// Notes the host that the node advertises, for its next start.
pub(crate) fn note_advertised_host(data: &Path, host: &str) -> io::Result<()> {
    write_if_changed(data, HOST, host)
}

/// The user of the node's work; `None` if that work was never isolated.
pub(crate) fn work_user(data: &Path) -> io::Result<Option<String>> {
    read_trimmed(&data.join(WORK_USER)).map_err(io::Error::other)
}

/// Notes that the node isolates its work from now on.
pub(crate) fn note_work_user(data: &Path, user: &str) -> io::Result<()> {
    write_if_changed(data, WORK_USER, user)
}

/// Whether [`note_own_address`] has recorded this address as one of this machine.
pub(crate) fn was_own_address(data: &Path, address: &str) -> bool {
    read_trimmed(&data.join(OWN_ADDRESS)).is_ok_and(|kept| kept.is_some_and(|kept| kept.trim() == address))
}

pub(crate) fn note_own_address(data: &Path, address: &str) -> io::Result<()> {
    write_if_changed(data, OWN_ADDRESS, address)
}

/// Writes a file of one line, unless it has that line already. So a full disk does not prevent a restart.
fn write_if_changed(data: &Path, name: &str, line: &str) -> io::Result<()> {
    match fs::read_to_string(data.join(name)) {
        Ok(kept) if kept.trim() == line => Ok(()),
        _ => write(data, name, &format!("{line}\n")),
    }
}

/// Removes the file `name` from the data directory, if it exists. The removal survives a power cut.
pub(crate) fn remove(data: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(data.join(name)) {
        Ok(()) => File::open(data)?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Writes a file so that a crash leaves all of it or nothing.
pub(crate) fn write(data: &Path, name: &str, text: &str) -> io::Result<()> {
    write_with_mode(data, name, text, 0o644)
}

/// Like [`write()`], for a file that only the node's user may read.
pub(crate) fn write_private(data: &Path, name: &str, text: &str) -> io::Result<()> {
    write_with_mode(data, name, text, 0o600)
}

fn write_with_mode(data: &Path, name: &str, text: &str, mode: u32) -> io::Result<()> {
    let draft = DraftFile::create(data.join(format!("{name}.new")), mode, text.as_bytes())?;
    draft.ignore_umask()?.commit(&data.join(name))
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        cluster::members::InvitationId,
        ids::{ClusterId, DiskId},
    };
    use capstan_raft_store::{identity::adopt, peer::JoinResult};

    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            id: InvitationId([1; 8]),
            secret: [2; 16],
            addresses: vec!["10.0.0.1:8741".to_owned()],
            is_worker: false,
        }
    }

    #[test]
    fn a_missing_directory_says_nothing() {
        let parent = tempfile::tempdir().unwrap();
        let data = parent.path().join("data");
        assert_eq!(Directory::read(&data), Ok(Directory::default()));
        assert!(!data.exists(), "it was created");
    }

    #[test]
    fn wanted_files_are_read() {
        let data = tempfile::tempdir().unwrap();
        fs::write(data.path().join(FOUND_WANTED), "").unwrap();
        fs::write(data.path().join(JOIN_WANTED), format!("{}\n", token())).unwrap();
        let read = Directory::read(data.path()).unwrap();
        assert_eq!((read.wants_to_found, read.join), (true, Some(token())));
        fs::write(data.path().join(JOIN_WANTED), "cap1-0").unwrap();
        let error = Directory::read(data.path()).unwrap_err().to_string();
        assert!(error.contains("join.wanted: ") && error.contains("capstan node invite"), "{error}");
    }

    #[test]
    fn a_founding_is_noted_in_place_of_the_wish() {
        let data = tempfile::tempdir().unwrap();
        fs::write(data.path().join(FOUND_WANTED), "").unwrap();
        begin_bootstrap(data.path()).unwrap();
        let expected = Directory { is_bootstrapping: true, ..Directory::default() };
        assert_eq!(Directory::read(data.path()), Ok(expected));
        remove(data.path(), FOUNDING).unwrap();
        remove(data.path(), FOUNDING).unwrap();
        assert_eq!(Directory::read(data.path()), Ok(Directory::default()));
    }

    #[test]
    fn a_removal_is_noted() {
        let data = tempfile::tempdir().unwrap();
        assert!(!is_removed(data.path()));
        note_removal(data.path()).unwrap();
        assert!(is_removed(data.path()));
    }

    #[test]
    fn the_work_user_is_not_written_through_a_symlink() {
        let data = tempfile::tempdir().unwrap();
        let other = data.path().join("other");
        fs::write(&other, "kept").unwrap();
        std::os::unix::fs::symlink(&other, data.path().join("work-user.new")).unwrap();
        assert_eq!(work_user(data.path()).unwrap(), None);
        note_work_user(data.path(), "w").unwrap();
        assert_eq!(work_user(data.path()).unwrap().as_deref(), Some("w"));
        assert_eq!(fs::read_to_string(other).unwrap(), "kept");
    }

    #[test]
    fn the_host_is_kept() {
        let data = tempfile::tempdir().unwrap();
        for host in ["10.0.0.1", "10.0.0.2", "10.0.0.2"] {
            note_advertised_host(data.path(), host).unwrap();
            assert_eq!(Directory::read(data.path()).unwrap().host.as_deref(), Some(host));
        }
    }

    #[test]
    fn a_member_is_known_before_its_first_start() {
        let data = tempfile::tempdir().unwrap();
        let joined = JoinResult { cluster: ClusterId(1), node: NodeId(4), peers: vec![], learner: false };
        adopt(&RocksDisk::open(data.path()).unwrap(), &joined, DiskId(1)).unwrap();
        let read = Directory::read(data.path()).unwrap();
        assert_eq!((read.owner, read.is_incomplete), (Some(NodeId(4)), false));
    }

    #[test]
    fn a_log_without_an_owner_is_incomplete() {
        let data = tempfile::tempdir().unwrap();
        fs::create_dir(data.path().join(LOG)).unwrap();
        assert!(Directory::read(data.path()).unwrap().is_incomplete);
    }
}
