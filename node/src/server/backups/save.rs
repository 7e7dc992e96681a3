//! Makes one backup.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use capstan_backup::{BackupError, Header, verify};
use capstan_model::{secrets::Key, time::Timestamp};
use capstan_raft_store::{
    backup::{Backup, BackupFailure},
    handle::{ClusterHandle, Consistency},
};
use tokio::{sync::mpsc::Receiver, task::spawn_blocking};

use super::folder::Folder;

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
    folder: &Folder,
    now: Timestamp,
) -> Result<Header, SaveError> {
    // This comes before the snapshot, which is expensive, and useless if the directory takes no file.
    let (folder, part) = (folder.clone(), folder.part());
    let path = part.clone();
    let opened = spawn_blocking(move || open_part(&path)).await.map_err(io::Error::other).flatten();
    opened.map_err(|source| SaveError::Write { path: part.clone(), source })?;
    let Backup { header, pieces } = cluster.backup_with(Consistency::Linearizable, keys).await?;
    let written = spawn_blocking(move || write(&folder, pieces, now)).await.map_err(io::Error::other);
    written.unwrap_or_else(|source| Err(SaveError::Write { path: part, source }))?;
    Ok(header)
}

fn write(folder: &Folder, pieces: Receiver<io::Result<Bytes>>, now: Timestamp) -> Result<(), SaveError> {
    let (part, path) = (folder.part(), folder.backup(now));
    let written = write_part(&part, pieces).and_then(|()| File::open(&part));
    let finished = match written {
        Ok(part) => verify(part).map(drop).map_err(SaveError::Unusable),
        Err(source) => Err(SaveError::Write { path: part.clone(), source }),
    };
    if finished.is_err() {
        // It takes room, and the next attempt replaces it in any case.
        let _ = fs::remove_file(&part);
        return finished;
    }
    let named = fs::rename(&part, &path).and_then(|()| folder.sync());
    named.map_err(|source| SaveError::Write { path, source })
}

/// Creates the file, or empties it. A backup is as secret as the data directory.
fn open_part(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

fn write_part(path: &Path, mut pieces: Receiver<io::Result<Bytes>>) -> io::Result<()> {
    let mut file = open_part(path)?;
    while let Some(piece) = pieces.blocking_recv() {
        file.write_all(&piece?)?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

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
        let folder = Folder::new(directory.path().to_owned(), ClusterId(1), NodeId(1));
        let unusable = write(&folder, pieces([Ok("CAPSTAN"), Ok(" BACKUP 1\n")]), Timestamp::ZERO);
        assert!(matches!(unusable, Err(SaveError::Unusable(_))), "{unusable:?}");
        let broken = write(&folder, pieces([Ok("CAPSTAN"), Err(io::Error::other("x"))]), Timestamp::ZERO);
        assert!(matches!(broken, Err(SaveError::Write { .. })), "{broken:?}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "nothing is left of them");
    }

    #[test]
    fn only_the_owner_can_read_a_backup() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("part");
        write_part(&path, pieces([Ok("a"), Ok("b")])).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"ab");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
