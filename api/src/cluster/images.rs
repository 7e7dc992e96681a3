//! `/cluster/v1/images`. A push declares an image, and then uploads the blobs that the cluster lacks.

use std::{cmp::Reverse, sync::Arc};

use bytes::Bytes;
use capstan_model::{
    auth::projects::ObjectKind,
    blobs::{self, BlobCommand, BlobError, ImageId, NewImage, StoredImage, image_users},
    ids::hex,
    machine::{budget::StatePart, command::Command, rejection::Rejection, state::State},
};
use capstan_raft_store::handle::{CommittedReply, Consistency};
use capstan_types::{
    cluster::{BlobUpload, ImageEntry, ImageList, ImagePush},
    spin_cycle::UtcTime,
};
use http::StatusCode;

use super::refused;
use crate::{
    context::{Context, VisibleObjects, auth, build::bytes_to_show, read},
    http::{
        error::ApiError,
        json_body, query,
        request::{Params, RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
};

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let listed = api.build(head, bytes_to_show(view.state(), StatePart::Other), move || {
        let state = view.state();
        let mut list = ImageList::default();
        let mut users = image_users::all(state);
        let mut images = Vec::from_iter(state.blobs.images());
        images.retain(|(id, _)| visible.has(ObjectKind::Image, &id.name));
        images.sort_by_key(|&(id, image)| (&id.name, Reverse(image.pushed_at)));
        for (id, image) in images {
            let mut entry = to_wire(state, id, image);
            entry.used_by = users.remove(id).unwrap_or_default();
            list.images.push(entry);
        }
        at_index(response::json(StatusCode::OK, &list), view.index())
    });
    listed.await
}

pub(crate) async fn declare(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let push: ImagePush = json_body::read(body)?;
    let new = Arc::new(NewImage::of(&push).map_err(Rejection::from)?);
    let cluster = &api.parts.cluster;
    let command = Command::Blobs(BlobCommand::DeclareImage(Arc::clone(&new)));
    auth::commands::check(api, head, &command, auth::NO_ACL).await?;
    let CommittedReply { reply, index } = cluster.propose(command, auth::options(head, body)?).await?;
    if let Err(rejection) = reply {
        return Ok(refused(api, rejection, index));
    }
    let view = cluster.read(Consistency::AtLeast(index)).await?;
    let image = view.state().blobs.image(&new.id).map_err(Rejection::from)?;
    Ok(at_index(response::json(StatusCode::OK, &to_wire(view.state(), &new.id, image)), view.index()))
}

/// Stores one chunk of a blob. Responds with the range to send next, or that the blob is complete.
pub(crate) async fn upload(
    api: &Context,
    head: &RequestHead<'_>,
    [image, digest]: Params<'_>,
    chunk: Bytes,
) -> Result<Response, ApiError> {
    let image = image_id(image)?;
    let sha256 =
        blobs::parse_digest(&decode_segment(digest)?).ok_or(Rejection::Blobs(BlobError::NotInImage))?;
    let offset: u64 = query::parsed(head.query, "offset", "is not a number of bytes")?.unwrap_or(0);
    let next_range =
        api.parts.blobs.put_chunk(image, sha256, offset, chunk).await.map_err(Rejection::from)?;
    let mut progress = BlobUpload::default();
    match next_range {
        Some(next_range) => {
            progress.offset = next_range.start;
            progress.bytes = next_range.end - next_range.start;
        }
        None => progress.stored = true,
    }
    Ok(response::json(StatusCode::OK, &progress))
}

pub(crate) async fn remove(api: &Context, head: &RequestHead<'_>, image: &str) -> Result<Response, ApiError> {
    let command = Command::Blobs(BlobCommand::RemoveImage(image_id(image)?));
    let CommittedReply { reply, index } =
        api.parts.cluster.propose(command, auth::options(head, b"")?).await?;
    Ok(match reply {
        Err(rejection) => refused(api, rejection, index),
        Ok(_) => at_index(response::empty(StatusCode::NO_CONTENT), index),
    })
}

fn image_id(segment: &str) -> Result<ImageId, ApiError> {
    Ok(decode_segment(segment)?.parse::<ImageId>().map_err(Rejection::from)?)
}

fn to_wire(state: &State, id: &ImageId, image: &StoredImage) -> ImageEntry {
    let pushed_at = UtcTime::from_unix_nanos(image.pushed_at.0);
    let mut entry = ImageEntry::new(id.to_string(), format!("linux/{}", image.architecture), pushed_at);
    entry.bytes = image.blobs.iter().map(|blob| blob.bytes).sum();
    entry.missing = state.blobs.missing(image).map(|blob| format!("sha256:{}", hex(blob.sha256))).collect();
    entry
}
