//! The calls about images at a server, and the leader's sweep of unused ones.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{
    blobs::{self, BlobCommand, BlobError, BlobId, Blobs, ImageId, NewImage},
    ids::hex,
};
use capstan_raft_store::{handle::Consistency, ports::Clock, runtime};
use capstan_types::cluster::ImagePush;
use tokio::time::Instant;

use super::{BlobReply, BlobStore};

/// A sweep reads all work of the cluster.
const SWEEP_EVERY: Duration = Duration::from_secs(30);

impl BlobStore {
    /// Records a pushed image in the cluster, and returns its id with the blobs that the client still has to upload.
    pub(super) async fn declare_image(&self, push: &ImagePush) -> Result<BlobReply, BlobError> {
        let new = Arc::new(NewImage::of(push)?);
        self.propose(BlobCommand::DeclareImage(Arc::clone(&new))).await?;
        let missing: Vec<BlobId> =
            self.look_up(|blobs| Ok(blobs.missing(blobs.image(&new.id)?).collect())).await?;
        Ok(BlobReply::Declared { image: new.id.clone(), missing })
    }

    pub(super) async fn upload_image(
        &self,
        image: &ImageId,
        sha256: [u8; 32],
        offset: u64,
        chunk: Bytes,
    ) -> Result<BlobReply, BlobError> {
        let blob = self.look_up(|blobs| blobs.image(image)?.blob(sha256)).await?;
        self.upload_at_leader(blob, offset, chunk).await.map_err(|error| match error {
            BlobError::Mismatch => BlobError::InvalidImage(format!(
                "the content of sha256:{} does not match this digest; build or export the image again",
                hex(sha256)
            )),
            other => other,
        })
    }

    /// Reads a chunk of one blob of an image. This works even if other blobs of the image are lost, because the cell
    /// that reads may have those layers already.
    pub(super) async fn read_image(
        &self,
        image: &ImageId,
        sha256: [u8; 32],
        offset: u64,
    ) -> Result<Bytes, BlobError> {
        let stored = |blobs: &Blobs| {
            let blob = blobs.image(image)?.blob(sha256)?;
            blobs.stored(blob).map(|_| blob).map_err(|_| BlobError::ImageIncomplete(image.to_string()))
        };
        self.read_any(self.look_up(stored).await?, offset).await
    }

    /// Runs `find` on the local state. If that fails, runs it again after a linearizable read, because the image may
    /// have been pushed through another server and the local state may lag.
    pub(crate) async fn look_up<T>(
        &self,
        find: impl Fn(&Blobs) -> Result<T, BlobError>,
    ) -> Result<T, BlobError> {
        if let Ok(found) = find(&self.cluster.view().state().blobs) {
            return Ok(found);
        }
        let view = self.cluster.read(Consistency::Linearizable).await.map_err(BlobError::unavailable)?;
        find(&view.state().blobs)
    }

    /// On the leader, proposes a sweep of unused images if one is due and would change anything. Updates
    /// `last_sweep` whenever it has checked.
    pub(super) async fn sweep_images(
        &self,
        clock: &dyn Clock,
        last_sweep: &mut Instant,
    ) -> Result<(), BlobError> {
        let state = self.cluster.view().state().clone();
        let leads = self.cluster.leadership().borrow().is_some();
        if !leads || last_sweep.elapsed() < SWEEP_EVERY || state.blobs.images().next().is_none() {
            return Ok(());
        }
        *last_sweep = Instant::now();
        let now = clock.wall().max(state.log_time());
        let changes = runtime::spawn_blocking(move || blobs::sweep_images(&state, now));
        if changes.await.map_err(BlobError::unavailable)?.is_empty() {
            return Ok(());
        }
        self.propose(BlobCommand::SweepImages).await
    }
}
