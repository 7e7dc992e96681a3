//! The server that takes an upload. It reserves the blob, writes its own copy, has the other voters copy that, and
//! commits. The calls of the client drive all of it, so an abandoned upload leaves no task.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use capstan_model::{
    blobs::{BlobCommand, BlobError, BlobId, is_majority},
    ids::NodeId,
    mutant,
};
use capstan_raft_store::handle::Consistency;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;

use super::{BlobReply, BlobStore, READ_MAX};
use crate::net::calls::{COPY_BLOB, PUT_BLOB};

/// A voter copies for this time, and then replies that it needs more.
const COPY_TURN: Duration = Duration::from_secs(2);

impl BlobStore {
    /// Forwards an uploaded chunk to the leader, because one server must get all chunks of a blob, and a load
    /// balancer may spread them over several. Falls back to [`Self::upload_any`] if this server leads or knows no
    /// leader, or if the leader's disk is full or fails.
    pub(super) async fn upload_at_leader(
        &self,
        blob: BlobId,
        offset: u64,
        chunk: Bytes,
    ) -> Result<BlobReply, BlobError> {
        let leader = self.cluster.status().leader_id.filter(|leader| *leader != self.cluster.node_id());
        if let Some(leader) = leader {
            match self.call(leader, &PUT_BLOB, (blob, offset, chunk.clone()), COPY_TURN + 2 * READ_MAX).await
            {
                Err(BlobError::DiskFull { .. } | BlobError::Io(_)) => {}
                uploaded => return uploaded,
            }
        }
        self.upload_any(blob, offset, chunk).await
    }

    /// Stores an uploaded chunk on this server. If its disk is full, tries the other voters until one accepts the
    /// chunk.
    pub(super) async fn upload_any(
        &self,
        blob: BlobId,
        offset: u64,
        chunk: Bytes,
    ) -> Result<BlobReply, BlobError> {
        let mut failure = match self.upload_own(blob, offset, chunk.clone()).await {
            Err(full @ BlobError::DiskFull { .. }) => full,
            uploaded => return uploaded,
        };
        mutant!("full-server-fails-upload", return Err(failure));
        for voter in self.others(&self.voters()) {
            match self.call(voter, &PUT_BLOB, (blob, offset, chunk.clone()), COPY_TURN + 2 * READ_MAX).await {
                Err(BlobError::DiskFull { .. }) => {}
                Err(error @ BlobError::Unavailable(_)) => failure = error,
                uploaded => return uploaded,
            }
        }
        Err(failure)
    }

    /// Writes a chunk of an upload to this server's disk, after reserving the blob. Once the copy is complete,
    /// replicates it to a majority of the voters, and commits it.
    pub(super) async fn upload_own(
        &self,
        blob: BlobId,
        offset: u64,
        chunk: Bytes,
    ) -> Result<BlobReply, BlobError> {
        if !self.is_reserved(blob) {
            self.propose(BlobCommand::Reserve { blob }).await?;
        }
        if self.is_on_majority(blob) {
            return Ok(BlobReply::Committed);
        }

        let reserved_index = self.cluster.view().index();
        if let Some(wanted) = self.with_files(move |files| files.write(blob, offset, &chunk)).await? {
            return Ok(BlobReply::Wanted(wanted));
        }

        let Some(holders) = self.replicate(blob, reserved_index).await? else {
            // The voters are still copying. The empty range makes the client call again.
            return Ok(BlobReply::Wanted(0..0));
        };
        self.propose(BlobCommand::Commit { blob, holders }).await?;
        if !self.is_on_majority(blob) {
            return Err(BlobError::unavailable("the voters are changing"));
        }
        Ok(BlobReply::Committed)
    }

    fn is_reserved(&self, blob: BlobId) -> bool {
        self.cluster.view().state().blobs.get(blob).is_some_and(|row| !row.is_lost())
    }

    fn is_on_majority(&self, blob: BlobId) -> bool {
        let view = self.cluster.view();
        view.state().blobs.get(blob).is_some_and(|row| is_majority(&row.holders, &self.voters()))
    }

    /// Has the other voters copy a blob, once they have applied the log up to `index`.
    ///
    /// Returns the servers with a copy as soon as they are a majority; `None` if a copy needs another call.
    async fn replicate(&self, blob: BlobId, index: u64) -> Result<Option<BTreeSet<NodeId>>, BlobError> {
        let me = self.cluster.node_id();
        let voters = self.voters();
        let stays = |node: &NodeId| {
            let view = self.cluster.view();
            !view.state().is_leaving(*node) && !view.state().is_gone(*node)
        };
        let mut holders = BTreeSet::new();
        if stays(&me) {
            holders.insert(me);
        }

        let mut copies = FuturesUnordered::new();
        for voter in voters.iter().copied().filter(|voter| *voter != me && stays(voter)) {
            copies.push(async move {
                let reply = self.call(voter, &COPY_BLOB, (blob, index), COPY_TURN + READ_MAX).await;
                (voter, reply)
            });
        }

        let mut possible_holders = voters.clone();
        let mut failure = BlobError::unavailable("the voters are changing");
        while !is_majority(&holders, &voters) {
            let Some((voter, reply)) = copies.next().await else { return Err(failure) };
            match reply {
                Ok(is_complete) => {
                    if !is_complete {
                        return Ok(None);
                    }
                    holders.insert(voter);
                }
                Err(_) if mutant!("failed-copy-counted") => _ = holders.insert(voter),
                Err(error @ BlobError::Unavailable(_)) => failure = error,
                Err(error) => {
                    // A retry would not help this voter. Give up once the others cannot form a majority.
                    possible_holders.remove(&voter);
                    if !is_majority(&possible_holders, &voters) {
                        return Err(error);
                    }
                }
            }
        }
        Ok(Some(holders))
    }

    /// Copies a blob from the server `from` for about [`COPY_TURN`], and returns whether the copy is complete. It
    /// first waits until this voter has applied the blob's reservation at the log `index`. Otherwise it would delete
    /// the file as garbage.
    pub(super) async fn copy_upload(
        &self,
        blob: BlobId,
        index: u64,
        from: NodeId,
    ) -> Result<bool, BlobError> {
        let until = Instant::now() + COPY_TURN;
        self.cluster.read(Consistency::AtLeast(index)).await.map_err(BlobError::unavailable)?;
        self.copy(blob, &[from], until).await
    }

    /// Continues the copy of this server until a deadline. Returns whether it is complete and durable.
    pub(super) async fn copy(
        &self,
        blob: BlobId,
        sources: &[NodeId],
        until: Instant,
    ) -> Result<bool, BlobError> {
        // An empty write returns the range that is needed next.
        let mut next = self.with_files(move |files| files.write(blob, 0, &[])).await?;
        while let Some(offset) = next.map(|wanted| wanted.start) {
            let chunk = self.read_from(sources, blob, offset).await?;
            next = self.with_files(move |files| files.write(blob, offset, &chunk)).await?;
            if Instant::now() >= until {
                return Ok(next.is_none());
            }
        }
        Ok(true)
    }
}
