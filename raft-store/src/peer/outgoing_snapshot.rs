//! Snapshots that nodes with a damaged state fetch from this one (`heal.rs`).

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::{failpoint, ids::NodeId, sometimes};
use openraft::errors::Fatal;
use tokio::time::Instant;

use crate::{
    cluster::NodeCore,
    peer::{FetchStep, SnapshotStep},
    storage::snapshot::SnapshotHandle,
    type_config::TypeConfig,
};

/// The size of a chunk.
const CHUNK_BYTES: usize = 1024 * 1024;
/// A transfer ends when its node has been unreachable for this long. Until then its snapshot takes disk space.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Why this node sends no part of a snapshot. The fetching node logs the message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OfferError {
    #[error("it has given up the transfer")]
    NoTransfer,
    #[error("cannot read it: {0}")]
    Read(io::Error),
    #[error("it has applied entry {applied}, and not yet {index}")]
    Behind { applied: u64, index: u64 },
    #[error("cannot flush its state before a snapshot: {0}")]
    Flush(io::Error),
    #[error(transparent)]
    Raft(#[from] Box<Fatal<TypeConfig>>),
    #[error("it has to take a new snapshot first")]
    NotTaken,
}

/// The snapshots that this node is sending: at most one transfer to each node.
#[derive(Default)]
pub(crate) struct OutgoingSnapshots(Mutex<BTreeMap<NodeId, Transfer>>);

struct Transfer {
    /// Holding it keeps its files.
    snapshot: SnapshotHandle,
    last_step: Instant,
}

impl OutgoingSnapshots {
    fn begin(&self, to: NodeId, snapshot: SnapshotHandle) {
        self.lock().insert(to, Transfer { snapshot, last_step: Instant::now() });
    }

    /// Returns the snapshot that is being sent to the node `to`, if its transfer has this id. Records the time of the
    /// call as the last step of the transfer.
    fn get(&self, to: NodeId, id: u64) -> Option<SnapshotHandle> {
        let mut transfers = self.lock();
        let transfer = transfers.get_mut(&to).filter(|transfer| transfer.snapshot.transfer_id() == id)?;
        transfer.last_step = Instant::now();
        Some(Arc::clone(&transfer.snapshot))
    }

    /// Ends the transfers to nodes that have been unreachable for too long.
    pub(crate) fn drop_idle_transfers(&self) {
        self.lock().retain(|_, transfer| transfer.last_step.elapsed() <= SILENCE_MAX);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Transfer>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl NodeCore {
    /// Responds to one step of a node that fetches a snapshot.
    pub(crate) async fn send_snapshot(
        &self,
        to: NodeId,
        step: FetchStep,
    ) -> Result<SnapshotStep, OfferError> {
        match step {
            FetchStep::Begin { index } => self.offer_snapshot(to, index).await,
            FetchStep::Chunk { transfer, file, offset } => {
                let snapshot = self.outgoing.get(to, transfer).ok_or(OfferError::NoTransfer)?;
                failpoint!("snapshot: being fetched");
                let bytes = snapshot.read(file, offset, CHUNK_BYTES).map_err(OfferError::Read)?;
                Ok(SnapshotStep::Chunk { transfer, file, offset, bytes })
            }
        }
    }

    /// Begins the transfer of a snapshot that contains the entry `index`. If there is none yet, triggers one and
    /// fails with [`OfferError::NotTaken`], so that the node asks again.
    async fn offer_snapshot(&self, to: NodeId, index: u64) -> Result<SnapshotStep, OfferError> {
        let newest = self.store.newest_snapshot();
        if let Some(snapshot) = newest.filter(|newest| newest.manifest().last_log_id.index() >= index) {
            let transfer = snapshot.transfer_id();
            let manifest = snapshot.manifest_bytes();
            self.outgoing.begin(to, snapshot);
            return Ok(SnapshotStep::Begin { transfer, manifest });
        }
        let applied = self.publisher.view().index();
        if applied < index {
            return Err(OfferError::Behind { applied, index });
        }
        sometimes!("a snapshot is taken for a node with a damaged state");
        self.store.prepare_snapshot().await.map_err(OfferError::Flush)?;
        self.raft.trigger().snapshot().await.map_err(Box::new)?;
        Err(OfferError::NotTaken)
    }
}
