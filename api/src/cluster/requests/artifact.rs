//! `GET /cluster/v1/requests/{id}/artifacts/{name}`: the archive of one try.
//!
//! A step chooses these bytes, and the web UI has the same origin. So the headers forbid a browser to display them.

use bytes::Bytes;
use capstan_model::{auth::Operation, blobs::BlobError, requests::archive};
use futures::{TryStreamExt, stream::BoxStream};
use http::{HeaderValue, header};

use crate::{
    context::{Context, archive::read as read_archive, read, streams::OpenStream},
    http::{
        error::{ApiError, InputError, requests::RequestRefusal},
        quote::excerpt,
        request::{Params, RequestHead, no_such_request, request_id},
        response::{self, Pieces, Response, StreamError, at_index},
    },
};

/// Responds with the whole archive, or breaks the connection.
pub(crate) async fn download(
    api: &Context,
    head: &RequestHead<'_>,
    [id, name]: Params<'_>,
) -> Result<Response, ApiError> {
    let request = request_id(id)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let artifacts =
        read_archive(view.clone(), move |view| archive::artifacts(view.state(), view, request)).await?;
    let artifacts = artifacts.ok_or_else(|| no_such_request(id))?;
    let artifact = artifacts.into_iter().find(|artifact| artifact.name == name);
    let missing = || InputError::from(RequestRefusal::NoSuchArtifact { request, name: excerpt(name) });
    let blob = artifact.ok_or_else(missing)?.blob;
    let gone = |cause| InputError::from(RequestRefusal::ArtifactGone { name: excerpt(name), cause });
    view.state().blobs.stored(blob).map_err(gone)?;

    let open = api.open_stream(head)?;
    let pieces = Pieces::unfold(Download { open, chunks: api.parts.blobs.read(blob) }, Download::piece);
    let mut response = response::in_pieces(response::OCTETS, pieces);
    let attachment = HeaderValue::try_from(format!("attachment; filename=\"{name}.tar.gz\""));
    response.headers_mut().extend([
        (header::CONTENT_DISPOSITION, attachment.expect("the name of an artifact is legal in a header")),
        (header::CONTENT_LENGTH, blob.bytes.into()),
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox")),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    ]);
    Ok(at_index(response, view.index()))
}

struct Download {
    open: OpenStream,
    chunks: BoxStream<'static, Result<Bytes, BlobError>>,
}

impl Download {
    async fn piece(mut self) -> Result<Option<(Bytes, Self)>, StreamError> {
        let piece = self.chunks.try_next().await?;
        self.open.recheck_role_and_shutdown(Operation::ReadRequests)?;
        Ok(piece.map(|piece| (piece, self)))
    }
}
