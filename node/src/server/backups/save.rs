//! Makes one backup.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use capstan_backup::{BackupError, Header, verify};
use capstan_model::{secrets::Key, time::Timestamp};
use capstan_os::DraftFile;
use capstan_raft_store::{
    backup::{Backup, BackupFailure},
    handle::{ClusterHandle, Consistency},
};
use tokio::{sync::mpsc::Receiver, task::spawn_blocking};

use super::directory::BackupDirectory;

/// Why a backup could not be made.
#[derive(Debug, thiserror::Error)]
pub(super) enum SaveError {
    #[error(transparent)]
    NotBegun(#[from] BackupFailure),
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// The node has read the file back, and found it damaged or incomplete.
    #[error("the new backup cannot be used: {0}")]
    Unusable(#[from] BackupError),
}

/// Writes a backup of the cluster, verifies it, and then gives it its name.
pub(super) async fn save(
    cluster: &ClusterHandle,
    keys: impl Future<Output = Vec<Key>>,
    dir: &BackupDirectory,
    now: Timestamp,
) -> Result<Header, SaveError> {
    // Check that the directory is writable before taking the snapshot, which is expensive.
    let dir = dir.clone();
    let draft_path = dir.part();
    let path = draft_path.clone();
    let opened = spawn_blocking(move || open_part(&path).map(drop)).await.map_err(io::Error::other).flatten();
    opened.map_err(|source| SaveError::Write { path: draft_path.clone(), source })?;

    let Backup { header, pieces } = cluster.backup_with(Consistency::Linearizable, keys).await?;
    let written = spawn_blocking(move || write(&dir, pieces, now)).await.map_err(io::Error::other);
    written.unwrap_or_else(|source| Err(SaveError::Write { path: draft_path, source }))?;
    Ok(header)
}

/// Writes `pieces` to a draft file, reads it back to verify it, and renames it durably to the backup of `now`.
fn write(
    dir: &BackupDirectory,
    pieces: Receiver<io::Result<Bytes>>,
    now: Timestamp,
) -> Result<(), SaveError> {
    let draft_path = dir.part();
    let path = dir.backup(now);
    let unwritable = |source| SaveError::Write { path: draft_path.clone(), source };
    let draft = write_part(&draft_path, pieces).map_err(unwritable)?;
    verify(File::open(&draft_path).map_err(unwritable)?)?;
    let renamed = draft.rename(&path).and_then(|()| dir.sync());
    renamed.map_err(|source| SaveError::Write { path, source })
}

/// Creates the file for this user alone, because a backup is as secret as the data directory.
fn open_part(path: &Path) -> io::Result<DraftFile> {
    DraftFile::create(path.to_owned(), 0o600, &[])
}

fn write_part(path: &Path, mut pieces: Receiver<io::Result<Bytes>>) -> io::Result<DraftFile> {
    let mut draft = open_part(path)?;
    while let Some(piece) = pieces.blocking_recv() {
        draft.file.write_all(&piece?)?;
    }
    draft.sync()
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use capstan_model::ids::{ClusterId, NodeId};
    use tokio::sync::mpsc;

    use super::*;

    fn pieces(all: impl IntoIterator<Item = io::Result<&'static str>>) -> Receiver<io::Result<Bytes>> {
        let (sender, pieces) = mpsc::channel(10);
        for piece in all {
            sender.try_send(piece.map(Bytes::from)).unwrap();
        }
        pieces
    }

    #[test]
    fn only_a_verified_backup_gets_its_name() {
        let directory = tempfile::tempdir().unwrap();
        let dir = BackupDirectory::new(directory.path().to_owned(), ClusterId(1), NodeId(1));
        let unusable = write(&dir, pieces([Ok("CAPSTAN"), Ok(" BACKUP 1\n")]), Timestamp::ZERO);
        assert!(matches!(unusable, Err(SaveError::Unusable(_))), "{unusable:?}");
        let broken = write(&dir, pieces([Ok("CAPSTAN"), Err(io::Error::other("x"))]), Timestamp::ZERO);
        assert!(matches!(broken, Err(SaveError::Write { .. })), "{broken:?}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "nothing is left of them");
    }

    #[test]
    fn only_the_owner_can_read_a_backup() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("part");
        let _draft = write_part(&path, pieces([Ok("a"), Ok("b")])).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"ab");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
