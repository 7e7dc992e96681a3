//! Blobs: files that are too large for the log, by their request and their hash. Servers keep them beside their data.
//!
//! State has a row for each: the requests that use it, and the servers that have it. An upload *reserves* its
//! row within the quota, and *commits* it once a majority of the voters has the file. Only then may anything refer
//! to the blob. A file without a row is garbage (`docs/design/adr/0052-the-blob-store.md`).
//!
//! A blob is the artifact of a step, or a part of images. An image has a row that lists its blobs.

mod error;
mod handle;
mod id;
mod image;
mod image_changes;
pub mod image_users;

use std::{collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub(crate) use self::handle::handle;
pub use self::{
    error::BlobError,
    handle::{BATCH_BLOBS, BlobCommand, BlobEvent, expired},
    id::{BlobHasher, BlobId},
    image::{IMAGE_METADATA_BYTES_MAX, ImageId, NewImage, StoredImage, parse_digest},
    image_changes::{IMAGES_MAX, sweep_images},
};
use crate::{
    cluster::members::{Member, MembersEvent},
    ids::{NodeId, RequestId},
    machine::{
        maps::set_or_remove,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    },
    requests::event::WorkflowEvent,
    time::Timestamp,
};

pub(crate) const MIB: u64 = 1024 * 1024;
pub const BLOB_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;
pub const BLOBS_MAX: usize = 50_000;

/// The record of a blob, a file too large for the Raft log: the servers that have it, and the requests that use it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    pub is_committed: bool,
    /// The servers with a durable copy. Empty before the commit.
    pub holders: BTreeSet<NodeId>,
    /// The root of the request that has uploaded it, and its retries. It stays while any of them is live.
    pub requests: BTreeSet<RequestId>,
    /// When the last of them has ended, in log time.
    pub used_at: Timestamp,
}

impl Blob {
    fn new(at: Timestamp) -> Self {
        Self { is_committed: false, holders: BTreeSet::new(), requests: BTreeSet::new(), used_at: at }
    }

    /// Whether it is a part of an image, and no artifact. Such a blob stays while any image lists it.
    pub fn is_of_image(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn is_lost(&self) -> bool {
        self.is_committed && self.holders.is_empty()
    }
}

/// Whether these servers include a majority of the voters.
pub fn is_majority(holders: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) -> bool {
    2 * holders.intersection(voters).count() > voters.len()
}

/// The records of all blobs (large files) and stored images in the replicated state.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Blobs {
    by_id: OrdMap<BlobId, Arc<Blob>>,
    by_request: OrdSet<(RequestId, BlobId)>,
    bytes: u64,
    images: OrdMap<ImageId, Arc<StoredImage>>,
}

impl Blobs {
    pub fn get(&self, id: BlobId) -> Option<&Blob> {
        self.by_id.get(&id).map(|blob| &**blob)
    }

    /// A blob that can be read.
    ///
    /// # Errors
    /// It has expired, or is lost.
    pub fn stored(&self, id: BlobId) -> Result<&Blob, BlobError> {
        let blob = self.get(id).ok_or(BlobError::Expired)?;
        if blob.holders.is_empty() { Err(BlobError::Lost) } else { Ok(blob) }
    }

    pub fn iter(&self) -> impl Iterator<Item = (BlobId, &Blob)> {
        self.by_id.iter().map(|(id, blob)| (*id, &**blob))
    }

    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    /// The size that counts against the quota: that of all but the lost blobs.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The blobs that some servers have, but no majority of these voters.
    pub fn underreplicated(&self, voters: &BTreeSet<NodeId>) -> impl Iterator<Item = &Blob> {
        let blobs = self.iter().map(|(_, blob)| blob);
        blobs.filter(move |blob| !blob.holders.is_empty() && !is_majority(&blob.holders, voters))
    }

    /// Whether the voters have yet to copy a blob of this server.
    pub fn awaits_copy_from(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        mutant!("server-leaves-with-blobs", return false);
        self.underreplicated(voters).any(|blob| blob.holders.contains(&node))
    }

    pub fn images(&self) -> impl Iterator<Item = (&ImageId, &StoredImage)> {
        self.images.iter().map(|(id, image)| (id, &**image))
    }

    /// # Errors
    /// There is none.
    pub fn image(&self, id: &ImageId) -> Result<&StoredImage, BlobError> {
        self.images.get(id).map(|image| &**image).ok_or_else(|| BlobError::NoSuchImage(id.to_string()))
    }

    /// An image whose blobs can all be read.
    ///
    /// # Errors
    /// There is none, or it lacks blobs.
    pub fn whole_image(&self, id: &ImageId) -> Result<&StoredImage, BlobError> {
        let image = self.image(id)?;
        if self.missing(image).next().is_some() {
            return Err(BlobError::ImageIncomplete(id.to_string()));
        }
        Ok(image)
    }

    /// The blobs of an image that are lost, or not uploaded yet.
    pub fn missing(&self, image: &StoredImage) -> impl Iterator<Item = BlobId> {
        image.blobs.iter().copied().filter(move |id| self.stored(*id).is_err())
    }

    /// Returns the images that have lost a blob. For an image in use, any missing blob counts, even one that a second
    /// push is still uploading.
    pub fn lost_images(&self) -> impl Iterator<Item = (&ImageId, &StoredImage)> {
        self.images().filter(move |(_, image)| {
            let is_used = image.unused_since.is_none();
            self.missing(image).any(|id| is_used || self.get(id).is_some_and(Blob::is_lost))
        })
    }

    pub(crate) fn evolve(&mut self, event: &BlobEvent, sink: &mut RowSink) {
        match event {
            BlobEvent::Blob { id, new_value } => {
                sink.replace(&row_key(*id), self.set(*id, new_value.clone()).as_ref(), new_value.as_ref());
            }
            BlobEvent::Image { id, new_value } => {
                let before = set_or_remove(&mut self.images, id.clone(), new_value.clone());
                sink.replace(&image_key(id), before.as_ref(), new_value.as_ref());
            }
        }
    }

    /// Updates the blobs after an event of a request. A retry becomes a user of the original request's blobs, and the
    /// end of a request starts the retention period of its blobs.
    pub(crate) fn follow_request(&mut self, event: &WorkflowEvent, sink: &mut RowSink) {
        match event {
            WorkflowEvent::RequestCreated { request, policy, .. } if policy.parent.is_none() => {
                mutant!("retry-keeps-no-artifacts", return);
                if let Some(retry_of) = &policy.retry_of {
                    self.change(self.ids_used_by(retry_of.request), sink, |blob| {
                        blob.requests.insert(request.id);
                    });
                }
            }
            WorkflowEvent::RequestEnded { request, at, .. } => {
                self.change(self.ids_used_by(*request), sink, |blob| blob.used_at = *at);
            }
            _ => {}
        }
    }

    /// Takes a removed server out of the holders of all blobs.
    pub(crate) fn follow_members(&mut self, event: &MembersEvent, sink: &mut RowSink) {
        if let MembersEvent::Changed { node, member } = event
            && matches!(**member, Member::Removed(_))
        {
            let held =
                self.iter().filter(|(_, blob)| blob.holders.contains(node)).map(|(id, _)| id).collect();
            self.change(held, sink, |blob| _ = blob.holders.remove(node));
        }
    }

    fn ids_used_by(&self, request: RequestId) -> Vec<BlobId> {
        let first = BlobId { request: RequestId([0; 12]), sha256: [0; 32], bytes: 0 };
        let from_first = self.by_request.range((request, first)..);
        from_first.take_while(|(user, _)| *user == request).map(|(_, id)| *id).collect()
    }

    fn change(&mut self, ids: Vec<BlobId>, sink: &mut RowSink, change: impl Fn(&mut Blob)) {
        for id in ids {
            let event = BlobEvent::changed(id, &self.by_id[&id], &change);
            self.evolve(&event, sink);
        }
    }

    /// Puts or removes a row, updates the index and the total size, and returns the old row.
    fn set(&mut self, id: BlobId, after: Option<Arc<Blob>>) -> Option<Arc<Blob>> {
        let quota_bytes = |blob: &Blob| if blob.is_lost() { 0 } else { id.bytes };
        let before = self.by_id.remove(&id);
        if let Some(before) = &before {
            self.bytes -= quota_bytes(before);
            for request in &before.requests {
                self.by_request.remove(&(*request, id));
            }
        }
        if let Some(after) = after {
            self.bytes += quota_bytes(&after);
            for request in &after.requests {
                self.by_request.insert((*request, id));
            }
            self.by_id.insert(id, after);
        }
        before
    }

    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let mut parts = KeyReader::new(key);
        let id = BlobId { request: RequestId(parts.fixed()?), sha256: parts.fixed()?, bytes: parts.u64()? };
        if id.bytes > BLOB_BYTES_MAX {
            return Err(LoadError::unknown_key(key));
        }
        self.set(id, Some(rows::decode(key, value)?));
        parts.end()
    }

    pub(crate) fn load_image(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let mut parts = KeyReader::new(key);
        let id = ImageId { name: parts.text()?.into(), sha256: parts.fixed()? };
        self.images.insert(id, rows::decode(key, value)?);
        parts.end()
    }

    /// Writes every row as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (id, blob) in self.iter() {
            sink.replace(&row_key(id), None, Some(blob));
        }
        for (id, image) in self.images() {
            sink.replace(&image_key(id), None, Some(image));
        }
    }
}

fn row_key(id: BlobId) -> Key {
    Key::new(Table::Blob).fixed(&id.request.0).fixed(&id.sha256).u64(id.bytes)
}

fn image_key(id: &ImageId) -> Key {
    Key::new(Table::Image).text(&id.name).fixed(&id.sha256)
}
