//! A blob stays while a request that has uploaded it is live, and no new blob exceeds the quota. A whole image stays
//! while a live request names it, and keeps the rows of its blobs.

use capstan_invariants::verdicts::judged;
use capstan_model::{
    blobs::{Blob, BlobCommand, BlobEvent, ImageId, StoredImage},
    machine::{command::Command, event::Event},
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

#[derive(Default)]
pub(crate) struct BlobsAreKept;

impl Invariant for BlobsAreKept {
    fn name(&self) -> &'static str {
        "blobs stay while they are used, within their quota"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let index = committed.index;
        let before = &committed.before;
        let after = &committed.after;

        // A blob stays while a live request uses it.
        for (id, blob) in before.blobs.iter().filter(|(id, _)| after.blobs.get(*id).is_none()) {
            judged();
            if let Some(request) = blob.requests.iter().find(|request| after.requests.get(request).is_some())
            {
                return Err(format!("index {index} removes {id} of the live request {request}"));
            }
        }

        // An image stays while a live request names it. The `Debug` output finds the id in any field of the request.
        let removed = before.blobs.images().filter(|(id, _)| after.blobs.image(id).is_err());
        for (id, _) in removed.filter(|(id, image)| !is_given_up(committed, id, image)) {
            let mut live = before.requests.iter().filter(|live| after.requests.get(&live.id()).is_some());
            if let Some(live) = live.find(|live| format!("{live:?}").contains(&id.to_string())) {
                return Err(format!("index {index} removes {id} of the live request {}", live.id()));
            }
        }

        // Each image has all its blobs.
        for (id, image) in after.blobs.images() {
            if let Some(blob) = image.blobs.iter().find(|blob| after.blobs.get(**blob).is_none()) {
                return Err(format!("index {index} leaves {id} without {blob}"));
            }
        }

        // No new blob exceeds the quota.
        let has_new = after.blobs.iter().any(|(id, _)| before.blobs.get(id).is_none());
        let bytes: u64 = after.blobs.iter().filter(|(_, blob)| !blob.is_lost()).map(|(id, _)| id.bytes).sum();
        // An entry with several commands may have changed the quota in between.
        if has_new && committed.commands.len() == 1 && bytes > after.settings.blob_quota_bytes() {
            return Err(format!("index {index} has {bytes} bytes of blobs, beyond the quota"));
        }
        Ok(())
    }
}

/// Whether a user has removed the image while one of its blobs had no copy. Earlier events of the same entry may have
/// lost or stored a blob, so this replays them up to the removal.
fn is_given_up(committed: &Committed, id: &ImageId, image: &StoredImage) -> bool {
    // The removal of a server takes its copies without an event of the blob.
    let has_no_copy = |blob: &Blob| blob.holders.iter().all(|node| committed.after.is_gone(*node));
    let mut missing = image.blobs.clone();
    missing.retain(|blob| committed.before.blobs.get(*blob).is_none_or(has_no_copy));
    for event in &committed.events {
        match event {
            Event::Blob(BlobEvent::Image { id: removed, new_value: None }) if removed == id => break,
            Event::Blob(BlobEvent::Blob { id: blob, new_value: Some(new_value) })
                if image.blobs.contains(blob) =>
            {
                missing.retain(|other| other != blob);
                if has_no_copy(new_value) {
                    missing.push(*blob);
                }
            }
            _ => {}
        }
    }

    let mut accepted = committed.commands.iter().filter(|(_, reply)| reply.is_ok());
    let removes_image = |command: &Command| match command {
        Command::Blobs(BlobCommand::RemoveImage(removed)) => removed == id,
        _ => false,
    };
    !missing.is_empty() && accepted.any(|(command, _)| removes_image(command))
}
