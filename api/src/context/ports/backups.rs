//! The repository of backups, and the cells that have the volumes.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{
    auth::Author,
    backups::{RepositoryAccess, catalog::SnapshotId, method::VolumeFacts},
    ids::NodeId,
    processes::volumes::VolumeName,
};
use capstan_types::cluster::BackupFailure;
use futures::{TryStreamExt, future::BoxFuture, stream::BoxStream};
use serde::{Deserialize, Serialize};

pub type RepositoryResult<T> = BoxFuture<'static, Result<T, RepositoryError>>;

/// Runs restic on this server.
pub trait Repositories: Send + Sync + 'static {
    fn is_installed(&self) -> bool;

    /// Starts nothing yet.
    fn open(&self, access: RepositoryAccess) -> Arc<dyn Repository>;
}

/// One repository. Dropping a future or a stream ends its work.
pub trait Repository: Send + Sync + 'static {
    /// The id in its configuration.
    fn id(&self) -> RepositoryResult<String>;

    fn create(&self) -> RepositoryResult<()>;

    /// Begins a snapshot with one file. If its writer is dropped, the repository may get a truncated file.
    fn save(&self, snapshot: NewSnapshot) -> RepositoryResult<Box<dyn SnapshotWriter>>;

    /// Saves all of a file, or nothing.
    fn save_whole(&self, snapshot: NewSnapshot, content: Vec<u8>) -> RepositoryResult<SnapshotId>;

    /// No lock holds it up.
    fn read(&self, snapshot: SnapshotId, file: &str) -> BoxStream<'static, Result<Bytes, RepositoryError>>;

    /// The snapshots with this tag.
    fn list(&self, tag: &str) -> RepositoryResult<Vec<Snapshot>>;

    /// Removes the locks of processes that have ended.
    fn unlock(&self) -> RepositoryResult<()>;

    fn forget(&self, snapshots: Vec<SnapshotId>) -> RepositoryResult<()>;

    /// Deletes the data that no snapshot needs.
    fn prune(&self) -> RepositoryResult<()>;
}

impl dyn Repository {
    /// Reads a file of a snapshot into memory. A longer file is cut after the piece that exceeds `bytes_max`.
    pub async fn read_whole(
        &self,
        snapshot: SnapshotId,
        file: &str,
        bytes_max: usize,
    ) -> Result<Vec<u8>, RepositoryError> {
        let mut pieces = self.read(snapshot, file);
        let mut bytes = Vec::new();
        while let Some(piece) = pieces.try_next().await?
            && bytes.len() <= bytes_max
        {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }
}

pub trait SnapshotWriter: Send {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<(), RepositoryError>>;

    fn finish(self: Box<Self>) -> RepositoryResult<SnapshotId>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewSnapshot {
    /// restic's word for the origin of a snapshot.
    pub host: String,
    pub file: String,
    pub tags: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub id: SnapshotId,
    pub tags: Vec<String>,
}

/// Why restic has failed. The strings are its messages, without secrets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RepositoryError {
    #[error("the server {0} lacks the program restic")]
    NotInstalled(String),
    #[error("the password does not open the repository")]
    WrongPassword,
    #[error("there is no repository at that address: {0}")]
    Missing(String),
    #[error("the storage refuses the credentials: {0}")]
    Denied(String),
    #[error("cannot reach the repository: {0}")]
    Unreachable(String),
    #[error("the repository is locked: {0}")]
    Locked(String),
    #[error("the repository is damaged: {0}")]
    Damaged(String),
    #[error("restic has failed: {0}")]
    Other(String),
}

impl RepositoryError {
    pub fn next_step(&self) -> &'static str {
        match self {
            Self::NotInstalled(_) => "apt install restic, on each server",
            Self::WrongPassword => {
                "set RESTIC_PASSWORD to the password of the repository, and run capstan backup enable REPOSITORY"
            }
            Self::Missing(_) => {
                "check the address and its bucket; capstan backup enable REPOSITORY sets another one, or creates it"
            }
            Self::Denied(_) => {
                "capstan backup enable REPOSITORY, with credentials that may read, write and delete in the bucket"
            }
            Self::Unreachable(_) => "check the address, and that each server can reach it",
            Self::Locked(_) => {
                "wait: the lock of a process that has ended is removed after 30 minutes; or, if nothing else uses the \
                 repository, run restic unlock --remove-all"
            }
            Self::Damaged(_) => {
                "use another backup; restic check --read-data shows the damage, and how to repair it"
            }
            Self::Other(_) => "check the storage of the repository, and the free space of the servers",
        }
    }

    pub fn to_failure(&self) -> BackupFailure {
        BackupFailure::new(self.to_string(), self.next_step())
    }
}

/// Reaches the volumes of any cell. Only [`Self::survey`] takes more than a few seconds.
pub trait VolumeCaptures: Send + Sync + 'static {
    fn survey(
        &self,
        node: NodeId,
        volumes: Vec<VolumeName>,
    ) -> BoxFuture<'static, Result<Vec<VolumeFacts>, CaptureError>>;

    /// Opens the sessions of a capture. A repeat only polls.
    fn begin(
        &self,
        node: NodeId,
        request: CaptureRequest,
    ) -> BoxFuture<'static, Result<CaptureState, CaptureError>>;

    fn poll(&self, node: NodeId, session: u128) -> BoxFuture<'static, Result<CaptureState, CaptureError>>;
}

/// Asks a cell for the archives of some volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaptureRequest {
    /// The number of the first volume's session. Those of the others follow.
    pub session: u128,
    /// The only caller of the sessions.
    pub owner: Author,
    pub volumes: Vec<VolumeName>,
    pub mode: CaptureMode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CaptureMode {
    Live,
    /// As `Live`, and each poll fails once a writer has started.
    Idle,
    /// With the longest pause.
    Pause(Duration),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CaptureState {
    Preparing,
    Ready {
        /// That of each archive in the output of its session.
        offset: u64,
        /// For how long writers were frozen.
        pause: Option<Duration>,
    },
    Failed(CaptureError),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CaptureError {
    #[error("its node does not respond: {0}")]
    Unreachable(String),
    #[error("its node runs no work")]
    NoCell,
    #[error("its node has restarted")]
    Unknown,
    #[error(
        "something writes to it that the backup cannot pause, such as a step or a service that is starting"
    )]
    Written,
    #[error("its writers cannot be frozen, because they have no group in cgroup v2")]
    CannotFreeze,
    #[error("its copy took longer than the pause may last")]
    Overrun,
    #[error("{0}")]
    Failed(String),
}

impl CaptureRequest {
    /// The session of each volume.
    pub fn sessions(&self) -> impl Iterator<Item = (u128, &VolumeName)> {
        self.volumes.iter().zip(0..).map(|(name, index)| (self.session.wrapping_add(index), name))
    }
}
