//! Backups of a running cluster: the rows of a snapshot as a file, while writes continue.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_backup::{Header, Writer};
use capstan_model::{
    ids::{ClusterId, NodeId},
    machine::{
        rows::{Key, Table},
        state::State,
    },
    secrets,
};
use openraft::metrics::{RaftMetrics, WaitError};
use tokio::sync::mpsc;

use crate::{
    handle::{ClusterHandle, Consistency, ReadError},
    runtime,
    storage::{
        Store,
        engine::{Disk, Engine, is_damage},
        snapshot::SnapshotHandle,
    },
    type_config::TypeConfig,
    utc::rfc3339,
};

/// After an unreadable row in a snapshot, the backup reads this many rows of the live state to note damage.
const READ_AGAIN_ROWS: usize = 256;
/// Pieces that wait for a slow receiver. Each has about 1 MiB at most, and usually a fifth of that.
const PIECES_READY: usize = 4;
/// A snapshot is requested again after this time, because Raft ignores the request while it builds another.
const REQUEST_AGAIN: Duration = Duration::from_secs(1);
/// The ranges of keys that a backup contains: all tables of the model except public events.
const RANGES: [[u8; 2]; 2] =
    [[Table::Store as u8 + 1, Table::Event as u8], [Table::Event as u8 + 1, u8::MAX]];

/// A backup that is being made. It keeps its snapshot until the last piece is ready, or the caller drops the
/// receiver.
#[derive(Debug)]
pub struct Backup {
    /// The same as in the file.
    pub header: Header,
    /// The bytes of the file, in order. An error ends them. The file is whole only if its last frame arrived,
    /// which [`capstan_backup::verify()`] checks.
    pub pieces: mpsc::Receiver<io::Result<Bytes>>,
}

/// The reason why a backup did not begin.
#[derive(Debug, thiserror::Error)]
pub enum BackupFailure {
    /// Trying again is safe.
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the cluster is not bootstrapped yet")]
    NotFounded,
    #[error("cannot read the state from the disk: {0}")]
    Disk(#[from] io::Error),
}

impl ClusterHandle {
    /// Begins a backup of the state, at least as new as `consistency` demands. Takes a snapshot first, unless
    /// there is one that is new enough. That can last minutes if the state is large.
    pub async fn backup(&self, consistency: Consistency) -> Result<Backup, BackupFailure> {
        self.backup_with(consistency, async { Vec::new() }).await
    }

    /// Like [`Self::backup`], but adds the keys that decrypt the secrets. Awaits `keys` only after the snapshot is
    /// taken, so that the keys are not older than the secrets in the snapshot.
    pub async fn backup_with(
        &self,
        consistency: Consistency,
        keys: impl Future<Output = Vec<secrets::Key>>,
    ) -> Result<Backup, BackupFailure> {
        let view = self.read(consistency).await?;
        let cluster = view.state().cluster.ok_or(BackupFailure::NotFounded)?.id;
        let index = view.index();
        // A view keeps its database on the disk, even after another one has replaced it.
        drop(view);
        let snapshot = self.snapshot_at(index).await?;
        let disk = self.shared.store.disk();
        let node = self.node_id();
        let opened = runtime::spawn_blocking(move || BackupFile::open(&*disk, snapshot, cluster, node)).await;
        let (header, mut file) = opened.flatten()?;
        let keys = keys.await;
        file.writer.as_mut().expect("no piece is made yet").keys(&keys)?;
        let (sender, pieces) = mpsc::channel(PIECES_READY);
        runtime::spawn(send(file, self.shared.store.clone(), sender));
        Ok(Backup { header, pieces })
    }

    /// Returns a snapshot that contains the entry at `index`, and takes one if necessary. This node must have applied
    /// that entry.
    async fn snapshot_at(&self, index: u64) -> Result<SnapshotHandle, BackupFailure> {
        let store = &self.shared.store;
        let newest = store.newest_snapshot();
        if let Some(newest) = newest.filter(|newest| newest.manifest().last_log_id.index() >= index) {
            return Ok(newest);
        }
        store.prepare_snapshot().await?;
        let raft = &self.shared.raft;
        loop {
            // Raft ignores the request while it builds another snapshot, so the request is repeated after a timeout.
            raft.trigger().snapshot().await.map_err(|_fatal| ReadError::ShuttingDown)?;
            let wait = raft.wait(Some(REQUEST_AGAIN));
            let is_built =
                |metrics: &RaftMetrics<TypeConfig>| metrics.snapshot.map(|last| last.index()) >= Some(index);
            match wait.metrics(is_built, "a snapshot for a backup").await {
                Ok(_metrics) => break,
                Err(WaitError::Timeout(..)) => {}
                Err(WaitError::ShuttingDown) => return Err(ReadError::ShuttingDown.into()),
            }
        }
        store.newest_snapshot().ok_or_else(|| BackupFailure::Disk(io::ErrorKind::NotFound.into()))
    }
}

/// Sends all pieces of a file, unless the caller drops the receiver.
async fn send(mut file: BackupFile, store: Store, pieces: mpsc::Sender<io::Result<Bytes>>) {
    loop {
        let store = store.clone();
        // The file moves to the other thread, and comes back with the piece.
        let make_piece = move || {
            let piece = file.piece();
            if let Err(error) = &piece
                && is_damage(error)
                && let Some([from, to]) = file.ranges.last()
            {
                // The live state shares most files with the snapshot, so it may have the same damage.
                store.read_again(from, to, READ_AGAIN_ROWS);
            }
            (piece, file)
        };
        let outcome = runtime::spawn_low_priority(make_piece).await;
        let piece = match outcome {
            Ok((Ok(Some(piece)), returned_file)) => {
                file = returned_file;
                piece
            }
            Ok((Ok(None), _)) => return,
            Ok((Err(error), _)) | Err(error) => {
                tracing::warn!(%error, "a backup has failed");
                // The caller may have dropped the receiver.
                let _ = pieces.send(Err(error)).await;
                return;
            }
        };
        if pieces.send(Ok(piece)).await.is_err() {
            return tracing::debug!("a backup was given up");
        }
    }
}

/// The file of a backup, made piece by piece.
pub(crate) struct BackupFile {
    /// Closed before the snapshot, which may then remove its files.
    engine: Arc<dyn Engine>,
    _snapshot: SnapshotHandle,
    /// The ranges of keys that were not read yet, the last one first.
    ranges: Vec<[Bytes; 2]>,
    /// `None` after the last piece.
    writer: Option<Writer<Vec<u8>>>,
}

impl BackupFile {
    /// Opens the database of a snapshot, and writes the header of the backup. Rows are read later, piece by piece.
    pub(crate) fn open(
        disk: &dyn Disk,
        snapshot: SnapshotHandle,
        cluster: ClusterId,
        node: NodeId,
    ) -> io::Result<(Header, Self)> {
        let engine = disk.open_closed(&snapshot.db())?;
        let manifest = snapshot.manifest();
        // The header needs only the log time and the cluster version, so the state is loaded from just these rows.
        let mut rows = Vec::new();
        for key in [Table::Tick, Table::Cluster].map(Key::new) {
            rows.extend(engine.get(&key)?.map(|value| (Bytes::copy_from_slice(&key), value)));
        }
        let state = State::load(rows).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let header = Header {
            cluster: cluster.to_string(),
            index: manifest.last_log_id.index(),
            term: **manifest.last_log_id.committed_leader_id(),
            time: rfc3339(state.log_time()),
            version: state.version(),
            program: env!("CARGO_PKG_VERSION").to_owned(),
            node: node.0,
            checksum: format!("{:032x}", manifest.checksum),
        };

        let writer = Some(Writer::new(Vec::new(), &header)?);
        let ranges = RANGES.iter().rev().map(|range| range.map(|table| Bytes::from(vec![table]))).collect();
        Ok((header, Self { engine, _snapshot: snapshot, ranges, writer }))
    }

    /// Feeds rows to the writer until it produces output, and returns that as the next piece of the file. Returns
    /// `None` after the last piece, and after an error.
    pub(crate) fn piece(&mut self) -> io::Result<Option<Bytes>> {
        let Some(mut writer) = self.writer.take() else { return Ok(None) };
        while writer.get_mut().is_empty() {
            let Some([from, to]) = self.ranges.last_mut() else { return Ok(Some(writer.finish()?.into())) };
            let mut next_key = from.to_vec();
            let mut has_output = false;
            let visited = self.engine.visit(from, to, &mut |key, value| {
                writer.row(key, value)?;
                // Appending a zero byte gives the smallest key after `key`.
                next_key.clear();
                next_key.extend_from_slice(key);
                next_key.push(0);
                has_output = !writer.get_mut().is_empty();
                Ok(!has_output)
            });
            // Advances before the error is returned, so that the remaining range begins at the damaged row.
            *from = next_key.into();
            visited?;
            // Without output, the visit has reached the end of the range.
            if !has_output {
                self.ranges.pop();
            }
        }
        let piece = std::mem::take(writer.get_mut());
        self.writer = Some(writer);
        Ok(Some(piece.into()))
    }
}
