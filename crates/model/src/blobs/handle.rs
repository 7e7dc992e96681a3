//! The commands about blobs, and the decisions on them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{BLOB_BYTES_MAX, BLOBS_MAX, Blob, BlobId, ImageId, NewImage, StoredImage, image_changes};
use crate::{
    ids::{NodeId, RequestId},
    machine::{rejection::Rejection, state::State},
    requests,
    time::Timestamp,
};

/// One command reports or removes so many blobs. Further ones follow.
pub const BATCH_BLOBS: usize = 1_024;

/// A command about blobs. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobCommand {
    /// Makes room for a blob, and keeps it for the root of its request, which must be live.
    Reserve { blob: BlobId },
    /// A majority of the voters has the blob.
    Commit { blob: BlobId, holders: BTreeSet<NodeId> },
    /// A server has found that its files differ from the state.
    Report { node: NodeId, held: Vec<BlobId>, missing: Vec<BlobId> },
    /// Removes blobs that are [`expired`]. Proposed by the leader.
    Expire,
    /// Begins or resumes a push. The image is whole once all its blobs are committed.
    DeclareImage(Arc<NewImage>),
    /// Removes an image that nothing uses, or that lacks blobs.
    RemoveImage(ImageId),
    /// Applies [`super::sweep_images`]. Proposed by the leader.
    SweepImages,
}

impl BlobCommand {
    /// Whether users may propose it. Repeats of the others change nothing.
    pub fn is_of_user(&self) -> bool {
        matches!(self, Self::DeclareImage(_) | Self::RemoveImage(_))
    }
}

/// A row was added, changed, or removed (`None`).
#[derive(Debug, Clone, PartialEq)]
pub enum BlobEvent {
    Blob { id: BlobId, new_value: Option<Arc<Blob>> },
    Image { id: ImageId, new_value: Option<Arc<StoredImage>> },
}

impl BlobEvent {
    pub(super) fn changed(id: BlobId, before: &Blob, change: impl FnOnce(&mut Blob)) -> Self {
        let mut new_value = before.clone();
        change(&mut new_value);
        Self::Blob { id, new_value: Some(Arc::new(new_value)) }
    }
}

/// Checks a command about blobs or images, and returns the row changes that it causes.
pub(crate) fn handle(
    state: &State,
    at: Timestamp,
    command: &BlobCommand,
) -> Result<Vec<BlobEvent>, Rejection> {
    Ok(match command {
        BlobCommand::Reserve { blob } => vec![reserve(state, at, *blob)?],
        BlobCommand::Commit { blob: id, holders } => {
            // Ignore a commit that counts on a leaving server. The leader may already have decided to remove that
            // server, because it had no blob left to copy.
            let has_no_leaving_holder =
                !holders.iter().any(|node| state.is_leaving(*node) || state.is_gone(*node));
            let commit = |blob: &mut Blob| {
                blob.is_committed = true;
                blob.holders.extend(holders);
            };
            match state.blobs.get(*id) {
                Some(blob) if has_no_leaving_holder => vec![BlobEvent::changed(*id, blob, commit)],
                _ => vec![],
            }
        }
        BlobCommand::Report { node, .. } if state.is_gone(*node) => vec![],
        BlobCommand::Report { node, held, missing } => {
            let committed = |id: &BlobId| Some((*id, state.blobs.get(*id).filter(|blob| blob.is_committed)?));
            let mut events = Vec::new();
            for (id, blob) in held.iter().filter_map(committed) {
                events.push(BlobEvent::changed(id, blob, |blob| _ = blob.holders.insert(*node)));
            }
            for (id, blob) in missing.iter().filter_map(committed) {
                events.push(BlobEvent::changed(id, blob, |blob| _ = blob.holders.remove(node)));
            }
            events
        }
        BlobCommand::Expire => {
            expired(state, at).take(BATCH_BLOBS).map(|id| BlobEvent::Blob { id, new_value: None }).collect()
        }
        BlobCommand::DeclareImage(new) => image_changes::declare(state, at, new)?,
        BlobCommand::RemoveImage(id) => image_changes::remove(state, id)?,
        BlobCommand::SweepImages => image_changes::sweep_images(state, at),
    })
}

/// Reserves a blob for an upload, and adds the root of its request to its users. Only a new or lost blob needs room.
fn reserve(state: &State, at: Timestamp, id: BlobId) -> Result<BlobEvent, Rejection> {
    let known = state.blobs.get(id);
    let root = match known {
        Some(blob) if blob.is_of_image() => None,
        _ => Some(requests::run::handle::find(state, id.request)?.root()),
    };
    if known.is_none_or(Blob::is_lost) {
        check_room(state, id)?;
    }
    Ok(BlobEvent::changed(id, known.unwrap_or(&Blob::new(at)), |blob| {
        // A lost blob becomes uncommitted again, so that it can be uploaded anew.
        blob.is_committed = !blob.holders.is_empty();
        blob.requests.extend(root);
    }))
}

fn check_room(state: &State, id: BlobId) -> Result<(), Rejection> {
    let too_large =
        |what: &str, bytes, bytes_max| Err(Rejection::TooLarge { what: what.to_owned(), bytes, bytes_max });
    if id.bytes > BLOB_BYTES_MAX {
        return too_large("a blob", id.bytes, BLOB_BYTES_MAX);
    }
    let bytes = state.blobs.bytes() + id.bytes;
    let mut quota = state.settings.blob_quota_bytes();
    mutant!("blob-quota-ignored", quota = u64::MAX);
    if bytes > quota {
        sometimes!("the quota refuses a blob");
        return too_large("the blob store", bytes, quota);
    }
    if state.blobs.count() >= BLOBS_MAX {
        return Err(Rejection::too_many("artifacts: lower the setting artifact_days", BLOBS_MAX));
    }
    Ok(())
}

/// The artifacts that no live request uses, and whose retention is over. A failed upload has no retention.
pub fn expired(state: &State, now: Timestamp) -> impl Iterator<Item = BlobId> {
    let is_live = move |request: &RequestId| {
        mutant!("used-blob-expires", return false);
        state.requests.get(request).is_some()
    };
    let is_expired = move |blob: &Blob| {
        let retention = if blob.is_committed { state.settings.artifact_age_max() } else { Duration::ZERO };
        state.has_waited(blob.used_at, retention, now) && !blob.requests.iter().any(is_live)
    };
    state.blobs.iter().filter(move |(_, blob)| !blob.is_of_image() && is_expired(blob)).map(|(id, _)| id)
}
