//! The responses of handlers: a status, headers, and a body that is whole or a stream.

use std::{
    io,
    pin::Pin,
    sync::Mutex,
    task::{Context, Poll},
};

use bytes::Bytes;
use capstan_model::{auth::Denial, blobs::BlobError};
use futures::{
    Stream,
    stream::{self, BoxStream, StreamExt},
};
use http::{HeaderName, HeaderValue, StatusCode, header::CONTENT_TYPE};
use serde::Serialize;

use crate::http::{
    error::{ArchiveError, OutputError},
    headers,
};

/// The HTTP response that a handler returns.
pub(crate) type Response = http::Response<Body>;

/// The body of a handler's HTTP response: buffered or streamed.
pub(crate) enum Body {
    Whole(Bytes),
    /// A stream, made while the client reads it.
    Pieces(Pieces),
}

/// A streamed body. Only the piece being sent is in memory. After an error the connection breaks, so that the
/// client does not take the body for complete.
// warp needs a stream that is `Sync`. Only its owner polls it, so the lock is always free.
pub(crate) struct Pieces(Mutex<BoxStream<'static, Result<Bytes, StreamError>>>);

/// Why a stream ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    #[error("this node is draining or stopping")]
    Draining,
    /// The node may have missed later events.
    #[error("no leader has acknowledged this node within the lease")]
    NotAcknowledged,
    #[error("the client reads so slowly that its next events were deleted")]
    EventsGone,
    /// The token was revoked, or lost its role.
    #[error(transparent)]
    Denied(#[from] Denial),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Output(#[from] OutputError),
    #[error(transparent)]
    Blob(#[from] BlobError),
    #[error("the snapshot cannot be read: {0}")]
    Backup(#[source] io::Error),
    #[error(transparent)]
    MemoryFull(#[from] super::memory::MemoryFull),
}

#[cfg(test)]
impl Body {
    pub(crate) fn into_whole(self) -> Bytes {
        match self {
            Self::Whole(bytes) => bytes,
            Self::Pieces(_) => panic!("this body is made piece by piece"),
        }
    }
}

impl Pieces {
    pub(super) fn new(pieces: impl Stream<Item = Result<Bytes, StreamError>> + Send + 'static) -> Self {
        Self(Mutex::new(pieces.boxed()))
    }

    /// Makes a body by calling `next` until it returns `None`.
    pub(crate) fn unfold<S, F, N>(state: S, next: N) -> Self
    where
        S: Send + 'static,
        F: Future<Output = Result<Option<(Bytes, S)>, StreamError>> + Send + 'static,
        N: FnMut(S) -> F + Send + 'static,
    {
        Self::new(stream::try_unfold(state, next))
    }
}

impl Stream for Pieces {
    type Item = Result<Bytes, StreamError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let pieces = self.get_mut().0.get_mut().expect("no code locks it, so it is not poisoned");
        let next = pieces.poll_next_unpin(cx);
        if let Poll::Ready(Some(Err(error))) = &next {
            tracing::debug!(%error, "a stream ended early");
        }
        next
    }
}

/// The content type of JSON, as Spin Cycle's framework writes it.
pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json; charset=UTF-8");
pub(crate) const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=UTF-8");
pub(crate) const OCTETS: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// The content type of JSON objects, one on each line.
pub(crate) const LINES: HeaderValue = HeaderValue::from_static("application/x-ndjson");

/// Controls whether nginx buffers a response.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

pub(crate) fn with_body(status: StatusCode, content_type: HeaderValue, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::Whole(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// A streamed response. Proxies must not buffer it, because a client may wait for each piece.
pub(crate) fn in_pieces(content_type: HeaderValue, pieces: Pieces) -> Response {
    let mut response = Response::new(Body::Pieces(pieces));
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response.headers_mut().insert(ACCEL_BUFFERING, HeaderValue::from_static("no"));
    response
}

/// A response without body or content type.
pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Body::Whole(Bytes::new()));
    *response.status_mut() = status;
    response
}

/// Adds the log index of the state that the response shows.
pub(crate) fn at_index(mut response: Response, index: u64) -> Response {
    response.headers_mut().insert(headers::INDEX, HeaderValue::from(index));
    response
}

/// A response in compact JSON that ends in a newline.
pub(crate) fn json(status: StatusCode, body: &impl Serialize) -> Response {
    let mut text = serde_json::to_vec(body).expect("wire types are plain data with text keys");
    text.push(b'\n');
    with_body(status, JSON, text)
}

/// Encodes each record as a line of JSON, for a body of the type [`LINES`].
pub(crate) fn json_lines(records: impl IntoIterator<Item = impl Serialize>) -> Bytes {
    let mut encoded = Vec::new();
    for record in records {
        serde_json::to_writer(&mut encoded, &record).expect("wire types are plain data");
        encoded.push(b'\n');
    }
    encoded.into()
}
