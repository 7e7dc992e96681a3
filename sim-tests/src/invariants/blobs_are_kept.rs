//! A blob stays while a request that has uploaded it is live, and no new blob exceeds the quota. A whole image stays
//! while a live request names it, and keeps the rows of its blobs.

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct BlobsAreKept;

impl Invariant for BlobsAreKept {
    fn name(&self) -> &'static str {
        "blobs stay while they are used, within their quota"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let (index, before, after) = (committed.index, &committed.before, &committed.after);
        for (id, blob) in before.blobs.iter().filter(|(id, _)| after.blobs.get(*id).is_none()) {
            if let Some(request) = blob.requests.iter().find(|request| after.requests.get(request).is_some())
            {
                return Err(format!("index {index} removes {id} of the live request {request}"));
            }
        }
        // An entry with several commands may have reported a loss first.
        let was_whole = |id| committed.commands.len() == 1 && before.blobs.whole_image(id).is_ok();
        for id in before
            .blobs
            .images()
            .map(|(id, _)| id)
            .filter(|id| after.blobs.image(id).is_err() && was_whole(*id))
        {
            let mut live = before.requests.iter().filter(|live| after.requests.get(&live.id()).is_some());
            if let Some(live) = live.find(|live| format!("{live:?}").contains(&id.to_string())) {
                return Err(format!("index {index} removes {id} of the live request {}", live.id()));
            }
        }
        for (id, image) in after.blobs.images() {
            if let Some(blob) = image.blobs.iter().find(|blob| after.blobs.get(**blob).is_none()) {
                return Err(format!("index {index} leaves {id} without {blob}"));
            }
        }
        let has_new = after.blobs.iter().any(|(id, _)| before.blobs.get(id).is_none());
        let bytes: u64 = after.blobs.iter().filter(|(_, blob)| !blob.is_lost()).map(|(id, _)| id.bytes).sum();
        // An entry with several commands may have changed the quota in between.
        if has_new && committed.commands.len() == 1 && bytes > after.settings.blob_quota_bytes() {
            return Err(format!("index {index} has {bytes} bytes of blobs, beyond the quota"));
        }
        Ok(())
    }
}
