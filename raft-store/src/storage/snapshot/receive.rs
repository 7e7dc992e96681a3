//! Receives a snapshot from another node.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;

use super::{DB, DIRECTORY, Manifest, SnapshotDir, SnapshotHandle, manifest::corrupt, sync_all};
use crate::{
    runtime,
    storage::engine::{Disk, join},
};

/// A snapshot that is arriving. If it is dropped before it is complete, it removes its files.
pub(crate) struct SnapshotReceiver {
    disk: Arc<dyn Disk>,
    path: String,
    manifest: Manifest,
    number: u64,
    /// The received bytes of each file.
    received: Vec<u64>,
    is_finished: bool,
}

impl SnapshotReceiver {
    pub(super) fn new(disk: Arc<dyn Disk>, manifest: &Bytes, number: u64) -> io::Result<Self> {
        let manifest = Manifest::decode(manifest)?;
        let path = join(DIRECTORY, &format!("receiving-{number:06}"));
        let received = vec![0; manifest.files.len()];
        // From here on, a failure drops the receiver, which removes its files.
        let receiver = Self { disk, path, manifest, number, received, is_finished: false };
        receiver.disk.create_dir(&receiver.path)?;
        let db = join(&receiver.path, DB);
        receiver.disk.create_dir(&db)?;
        for file in &receiver.manifest.files {
            receiver.disk.write(&join(&db, &file.name), &[])?;
        }
        Ok(receiver)
    }

    /// Appends a chunk. Skips a chunk that it has already received, so the sender may repeat chunks. Refuses
    /// chunks of an unknown file, after a gap, or past the end of the file.
    pub(crate) fn chunk(&mut self, file: u32, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let unexpected =
            || corrupt(format!("unexpected chunk of {} bytes at {offset} of file {file}", bytes.len()));
        let number = file as usize;
        let expected = self.manifest.files.get(number).ok_or_else(unexpected)?;
        let end = offset.checked_add(bytes.len() as u64).ok_or_else(unexpected)?;
        let received = &mut self.received[number];
        if end <= *received {
            return Ok(());
        }
        if offset != *received || end > expected.len {
            return Err(unexpected());
        }
        self.disk.append(&join(&join(&self.path, DB), &expected.name), bytes)?;
        *received = end;
        Ok(())
    }

    /// Checks every file and makes everything durable. The snapshot is offered only once it is installed.
    pub(crate) async fn finish(mut self) -> io::Result<SnapshotHandle> {
        runtime::spawn_blocking(move || {
            self.manifest.check_files(&*self.disk, &join(&self.path, DB))?;
            sync_all(&*self.disk, &self.path, &self.manifest)?;
            let path = join(DIRECTORY, &format!("received-{:06}", self.number));
            self.disk.rename(&self.path, &path)?;
            self.is_finished = true;
            let snapshot = SnapshotDir::new(Arc::clone(&self.disk), path, self.manifest.clone(), self.number);
            snapshot.is_temporary.store(true, Ordering::Release);
            Ok(Arc::new(snapshot))
        })
        .await
        .flatten()
    }
}

impl Drop for SnapshotReceiver {
    fn drop(&mut self) {
        if !self.is_finished
            && let Err(error) = self.disk.remove_dir_all(&self.path)
        {
            tracing::warn!(path = self.path, %error, "cannot remove an incomplete snapshot");
        }
    }
}
