//! The blob store: the files behind the rows of [`capstan_model::blobs`].
//!
//! * `client`: [`put`] and [`get`], on any machine. `upload`: the server that takes a blob, and commits it.
//! * `files`: the directory of one server. `repair`: keeps it equal to the state.
//! * `images`: finds the blobs of an image for these.
//!
//! Content moves one chunk per call, so a transfer needs constant memory. Calls carry their offset and may be
//! repeated. So there are no sessions, and a transfer continues after a broken connection.

mod client;
mod files;
mod images;
mod repair;
#[cfg(test)]
mod tests;
mod upload;

use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_api::ports::BlobTransfers;
use capstan_model::{
    blobs::{BlobCommand, BlobError, BlobId, ImageId},
    ids::NodeId,
    machine::{command::Command, rejection::Rejection},
};
use capstan_raft_store::{
    engine::Disk,
    handle::{ClusterHandle, ProposeOptions},
    peer::{Channel, Opaque, PeerReply, Transport},
    runtime,
};
use capstan_types::cluster::ImagePush;
use futures::{FutureExt, future::BoxFuture, stream::BoxStream};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::sync::watch;

use self::files::{BlobFiles, FileError};
pub use self::{
    client::{BlobCaller, BlobSource, ImageFiles, get, put, put_image},
    files::DIRECTORY,
};
pub use crate::net::calls::BlobReply;
use crate::net::calls::{COPY_BLOB, PUT_BLOB, PeerCall, READ_BLOB};

/// A part of the format on disk, which has a checksum for each chunk.
pub const CHUNK_BYTES: u64 = 512 * 1024;
/// The time limit for reading a chunk from another server.
const READ_MAX: Duration = Duration::from_secs(5);

/// An RPC from a machine to the cluster's blob store. Workers send these, so new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobCall {
    /// Continues an upload. The server ignores any chunk but the one that it wants next.
    Put { blob: BlobId, offset: u64, chunk: Bytes },
    /// Reads from an offset to the end of its chunk.
    Read { blob: BlobId, offset: u64 },
    /// Begins or resumes the push of an image.
    DeclareImage(ImagePush),
    /// As `Put`, for a blob of an image.
    PutImage { image: ImageId, sha256: [u8; 32], offset: u64, chunk: Bytes },
    /// As `Read`, for a blob of an image. The chunk at its end is empty.
    ReadImage { image: ImageId, sha256: [u8; 32], offset: u64 },
}

/// The store on one server. Cheap to clone.
#[derive(Clone)]
pub struct BlobStore {
    cluster: ClusterHandle,
    transport: Arc<dyn Transport>,
    files: Arc<BlobFiles>,
}

impl BlobStore {
    /// Changes whenever the disk has no room for a blob. The value is the number of missing bytes.
    pub(crate) fn refusals(&self) -> watch::Receiver<u64> {
        self.files.refusals.subscribe()
    }

    /// `chunk_bytes` is [`CHUNK_BYTES`], except in tests.
    pub fn new(
        cluster: ClusterHandle,
        transport: Arc<dyn Transport>,
        data: Arc<dyn Disk>,
        chunk_bytes: u64,
    ) -> Self {
        Self { cluster, transport, files: Arc::new(BlobFiles::new(data, chunk_bytes)) }
    }

    /// Handles a blob call from this server itself, or from a worker. The gateway has already checked that the worker
    /// may access the blob.
    pub fn serve(&self, call: BlobCall) -> BoxFuture<'static, Result<BlobReply, BlobError>> {
        let store = self.clone();
        async move {
            match call {
                BlobCall::Put { blob, offset, chunk } => store.upload_any(blob, offset, chunk).await,
                BlobCall::Read { blob, offset } => store.read_any(blob, offset).await.map(BlobReply::Chunk),
                BlobCall::DeclareImage(push) => store.declare_image(&push).await,
                BlobCall::PutImage { image, sha256, offset, chunk } => {
                    store.upload_image(&image, sha256, offset, chunk).await
                }
                BlobCall::ReadImage { image, sha256, offset } => {
                    store.read_image(&image, sha256, offset).await.map(BlobReply::Chunk)
                }
            }
        }
        .boxed()
    }

    /// Serves another server; `None` if the call is not about blobs.
    pub fn serve_call(&self, from: NodeId, message: &Opaque) -> Option<BoxFuture<'static, PeerReply>> {
        if let Some((blob, offset)) = READ_BLOB.read_request(message) {
            let store = self.clone();
            return Some(async move { READ_BLOB.reply(&store.read_own(blob, offset).await) }.boxed());
        }
        if let Some((blob, offset, chunk)) = PUT_BLOB.read_request(message) {
            let store = self.clone();
            return Some(async move { PUT_BLOB.reply(&store.upload_own(blob, offset, chunk).await) }.boxed());
        }
        let (blob, index) = COPY_BLOB.read_request(message)?;
        let store = self.clone();
        Some(async move { COPY_BLOB.reply(&store.copy_upload(blob, index, from).await) }.boxed())
    }

    async fn read_own(&self, blob: BlobId, offset: u64) -> Result<Bytes, BlobError> {
        self.with_files(move |files| files.read(blob, offset)).await
    }

    /// Reads a chunk from the local copy of a blob, or from another server if that fails.
    async fn read_any(&self, blob: BlobId, offset: u64) -> Result<Bytes, BlobError> {
        let sources = self.sources(blob)?;
        match self.read_own(blob, offset).await {
            Err(_) if !sources.is_empty() => self.read_from(&sources, blob, offset).await,
            read => read,
        }
    }

    /// Reads a chunk of a blob from the first of these servers that can serve it.
    async fn read_from(&self, sources: &[NodeId], blob: BlobId, offset: u64) -> Result<Bytes, BlobError> {
        let mut failure = BlobError::Lost;
        for source in sources {
            match self.call(*source, &READ_BLOB, (blob, offset), READ_MAX).await {
                Ok(chunk) => return Ok(chunk),
                // Keep `Unavailable`, so that the caller retries: that server may have a sound copy.
                Err(_) if matches!(failure, BlobError::Unavailable(_)) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// The other servers with a copy.
    fn sources(&self, blob: BlobId) -> Result<Vec<NodeId>, BlobError> {
        Ok(self.others(&self.cluster.view().state().blobs.stored(blob)?.holders))
    }

    /// Returns `servers` without this one. Servers that are lost or unknown come last.
    fn others(&self, servers: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let view = self.cluster.view();
        let me = self.cluster.node_id();
        let mut others: Vec<NodeId> = servers.iter().copied().filter(|node| *node != me).collect();
        others.sort_by_key(|node| view.state().record(*node).is_none_or(|record| record.lost));
        others
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.cluster.status().voters.into_iter().collect()
    }

    fn name(&self, server: NodeId) -> String {
        self.cluster.view().state().names().node(server)
    }

    /// Calls another server on the blob channel. A failure of the transport becomes [`BlobError::Unavailable`].
    async fn call<Q: Serialize + DeserializeOwned, A: Serialize + DeserializeOwned>(
        &self,
        server: NodeId,
        call: &PeerCall<Q, Result<A, BlobError>>,
        request: Q,
        time_max: Duration,
    ) -> Result<A, BlobError> {
        let reply = self.transport.call(server, Channel::Blob, call.request(&request), time_max).await;
        let reply = reply.map_err(Into::into).and_then(|reply| call.read_reply(reply));
        reply.map_err(|error| BlobError::Unavailable(format!("server {}: {error}", self.name(server))))?
    }

    async fn propose(&self, command: BlobCommand) -> Result<(), BlobError> {
        let committed = self.cluster.propose(Command::Blobs(command), ProposeOptions::progress()).await;
        match committed.map_err(BlobError::unavailable)?.reply {
            Ok(_) => Ok(()),
            Err(Rejection::TooLarge { bytes, bytes_max, .. }) => Err(BlobError::Quota { bytes, bytes_max }),
            Err(Rejection::Blobs(error)) => Err(error),
            Err(rejection) => Err(BlobError::Refused(rejection.to_string())),
        }
    }

    /// Runs `work` on the blob files in a blocking thread, and converts its error to one that names this server.
    async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BlobFiles) -> Result<T, FileError> + Send + 'static,
    ) -> Result<T, BlobError> {
        let files = Arc::clone(&self.files);
        let done = runtime::spawn_blocking(move || work(&files)).await.map_err(BlobError::unavailable)?;
        done.map_err(|error| {
            let server = self.name(self.cluster.node_id());
            match error {
                FileError::Missing => BlobError::Unavailable(format!("server {server} has no sound copy")),
                FileError::Full { missing_bytes } => BlobError::DiskFull { server, missing_bytes },
                FileError::Mismatch => BlobError::Mismatch,
                FileError::Io(error) => {
                    BlobError::Io(format!("server {server} cannot use its directory {DIRECTORY}: {error}"))
                }
            }
        })
    }
}

impl BlobTransfers for BlobStore {
    fn read(&self, blob: BlobId) -> BoxStream<'static, Result<Bytes, BlobError>> {
        let store = self.clone();
        // The timeout is short, because a person waits for this download.
        client::download(Arc::new(move |call| store.serve(call)), blob, Duration::from_secs(2))
    }

    fn put_chunk(
        &self,
        image: ImageId,
        sha256: [u8; 32],
        offset: u64,
        chunk: Bytes,
    ) -> BoxFuture<'static, Result<Option<Range<u64>>, BlobError>> {
        let wanted = |reply| if let BlobReply::Wanted(next) = reply { Some(next) } else { None };
        self.serve(BlobCall::PutImage { image, sha256, offset, chunk })
            .map(move |reply| reply.map(wanted))
            .boxed()
    }
}
