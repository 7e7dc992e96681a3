//! The archives that pass between a node and the launcher of a try.
//!
//! Inputs wait in `KEY.inputs` beside the scratch directory, which does not exist yet. Only the node can write or list
//! that directory. A file there has its digest as its name, so only the launcher can find it.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{self, Path, PathBuf},
};

use bytes::Bytes;
use capstan_guardian::scratch;
use capstan_model::blobs::{BlobError, BlobId};
use capstan_os::DraftFile;
use futures::{TryStreamExt, stream::BoxStream};
use tokio::{io::AsyncWriteExt, task::spawn_blocking};

use super::{ProcessKey, TryKey, local::space_at, result_file};

/// The archive with the artifacts of a try, in its scratch directory.
pub(crate) const PACKED: &str = "artifacts.tgz";

/// The bytes of an artifact's archive, streamed from the blob store.
pub type Chunks = BoxStream<'static, Result<Bytes, BlobError>>;

/// Why a node cannot download or upload the artifacts of a step.
#[derive(Debug, thiserror::Error)]
pub enum ArtifactError {
    #[error(transparent)]
    Blob(#[from] BlobError),
    #[error("the work directory: {0}")]
    Io(#[from] io::Error),
    #[error("the disk of the work directory is too full; free some space")]
    NoRoom,
    #[error("the step has left no archive")]
    NotPacked,
}

pub(super) fn inputs_directory(jobs_in: &Path, key: TryKey) -> PathBuf {
    scratch::directory(jobs_in, &ProcessKey::Try(key)).with_added_extension("inputs")
}

/// Writes the archive of an artifact into the directory of inputs, unless it is there already. Returns its path.
pub(super) async fn stage(
    directory: PathBuf,
    blob: BlobId,
    mut chunks: Chunks,
) -> Result<PathBuf, ArtifactError> {
    let path = path::absolute(directory.join(blob.to_string()))?;
    if tokio::fs::try_exists(&path).await? {
        return Ok(path);
    }
    let draft_path = path.with_extension("part");
    let new_directory = directory.clone();
    let draft = blocking(move || {
        fs::create_dir_all(&new_directory)?;
        // The launcher may open a file whose name it knows, but cannot list the directory.
        fs::set_permissions(new_directory, Permissions::from_mode(0o711))?;
        DraftFile::create(draft_path, 0o644, &[])?.ignore_umask()
    })
    .await?;

    let mut file = tokio::fs::File::from_std(draft.file.try_clone()?);
    let mut bytes_left = blob.bytes;
    while let Some(chunk) = chunks.try_next().await? {
        // The Raft log may be on this disk, and other tries write to it too.
        let space = space_at(directory.clone()).await;
        let would_take_reserve =
            space.is_some_and(|space| space.free.saturating_sub(bytes_left) < space.reserve());
        if would_take_reserve {
            return Err(ArtifactError::NoRoom);
        }
        file.write_all(&chunk).await?;
        bytes_left = bytes_left.saturating_sub(chunk.len() as u64);
    }
    file.flush().await?;
    Ok(blocking(move || draft.rename(&path).map(|()| path)).await?)
}

pub(super) async fn open_artifacts_archive(scratch: PathBuf) -> Result<File, ArtifactError> {
    blocking(move || result_file::open(&scratch.join(PACKED))).await?.ok_or(ArtifactError::NotPacked)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await?
}
