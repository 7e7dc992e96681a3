//! The decisions on images: a push declares one, and a user or a sweep removes it
//! (`docs/design/adr/0060-images-are-blobs.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{BLOBS_MAX, Blob, BlobError, BlobEvent, BlobId, ImageId, NewImage, StoredImage, image_users};
use crate::{
    ids::RequestId,
    machine::{rejection::Rejection, state::State},
    time::Timestamp,
};

pub const IMAGES_MAX: usize = 5_000;
/// An unfinished push has at least this time, whatever the setting says.
const PUSH_TIME: Duration = Duration::from_secs(60 * 60);
/// One sweep changes so many images. Further ones follow.
const BATCH_IMAGES: usize = 256;

/// Adds the image, and reserves those of its blobs that no other image has, or that are lost.
pub(super) fn declare(state: &State, at: Timestamp, new: &NewImage) -> Result<Vec<BlobEvent>, Rejection> {
    let store = &state.blobs;
    let existing = state.blobs.image(&new.id).ok();
    let image_blobs = store.iter().filter(|(_, blob)| blob.is_of_image());
    let ids_by_content: BTreeMap<_, _> = image_blobs.map(|(id, _)| ((id.sha256, id.bytes), id)).collect();
    // New blobs have the log index in place of a request id. So the id of a removed blob is never reused, and a delayed
    // command about its deleted files cannot apply to a new blob.
    let mut request = RequestId([0; 12]);
    request.0[4..].copy_from_slice(&state.index().to_be_bytes());
    let blobs: Vec<BlobId> = new
        .contents
        .iter()
        .map(|&(sha256, bytes)| {
            ids_by_content.get(&(sha256, bytes)).copied().unwrap_or(BlobId { request, sha256, bytes })
        })
        .collect();
    let to_upload: Vec<BlobId> =
        blobs.iter().copied().filter(|id| store.get(*id).is_none_or(Blob::is_lost)).collect();

    let bytes = to_upload.iter().map(|id| id.bytes).fold(store.bytes(), u64::saturating_add);
    let bytes_max = state.settings.blob_quota_bytes();
    if bytes > bytes_max && !to_upload.is_empty() {
        return Err(BlobError::Quota { bytes, bytes_max }.into());
    }
    let counts = [
        ("images", store.images.len() + 1, IMAGES_MAX),
        ("blobs", store.count() + to_upload.len(), BLOBS_MAX),
    ];
    let exceeded_limit = counts.into_iter().find(|(_, count, max)| count > max);
    if existing.is_none()
        && let Some((what, _, max)) = exceeded_limit
    {
        return Err(Rejection::too_many(&format!("{what}: remove unused images with capstan image rm"), max));
    }

    let is_used = existing.is_some_and(|existing| existing.unused_since.is_none());
    let unused_since = if is_used { None } else { Some(at) };
    let image = StoredImage { architecture: new.architecture.clone(), blobs, pushed_at: at, unused_since };
    let reserved =
        to_upload.into_iter().map(|id| BlobEvent::Blob { id, new_value: Some(Arc::new(Blob::new(at))) });
    Ok(reserved.chain([BlobEvent::Image { id: new.id.clone(), new_value: Some(Arc::new(image)) }]).collect())
}

/// Removes an image, unless it is in use. An image that lacks blobs can be removed even then, because it may be
/// impossible to build the same digest again.
pub(super) fn remove(state: &State, id: &ImageId) -> Result<Vec<BlobEvent>, BlobError> {
    let is_complete = state.blobs.missing(state.blobs.image(id)?).next().is_none();
    if is_complete && let Some(users) = image_users::blocking(state).get(id) {
        return Err(BlobError::ImageInUse(users.join(", ")));
    }
    Ok(removal_events(state, &BTreeSet::from([id])))
}

/// Notes which images have no user, and removes those that have had none for long enough.
pub fn sweep_images(state: &State, at: Timestamp) -> Vec<BlobEvent> {
    let users = image_users::all(state);
    let mut events = Vec::new();
    let mut expired = BTreeSet::new();
    for (id, image) in state.blobs.images() {
        let is_used = users.contains_key(id);
        let may_be_uploading = state.blobs.missing(image).next().is_some();
        let retention_min = if may_be_uploading { PUSH_TIME } else { Duration::ZERO };
        let retention = state.settings.unused_image_age_max().max(retention_min);
        let was_used = image.unused_since.is_none();
        if is_used != was_used {
            let new_value = StoredImage { unused_since: (!is_used).then_some(at), ..image.clone() };
            events.push(BlobEvent::Image { id: id.clone(), new_value: Some(Arc::new(new_value)) });
        } else if image.unused_since.is_some_and(|since| state.has_waited(since, retention, at)) {
            sometimes!("an unused image expires");
            expired.insert(id);
        }
        if events.len() + expired.len() == BATCH_IMAGES {
            break;
        }
    }
    events.extend(removal_events(state, &expired));
    events
}

/// Removes images with the blobs that no other image has.
fn removal_events(state: &State, ids: &BTreeSet<&ImageId>) -> Vec<BlobEvent> {
    let (gone, kept): (Vec<_>, Vec<_>) = state.blobs.images().partition(|(id, _)| ids.contains(id));
    let mut blobs: BTreeSet<BlobId> = gone.iter().flat_map(|(_, image)| &image.blobs).copied().collect();
    for shared in kept.iter().flat_map(|(_, image)| &image.blobs) {
        blobs.remove(shared);
    }
    let images = gone.into_iter().map(|(id, _)| BlobEvent::Image { id: id.clone(), new_value: None });
    images.chain(blobs.into_iter().map(|id| BlobEvent::Blob { id, new_value: None })).collect()
}
