//! The body of a response as a stream of bytes.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures::Stream;
use http_body_util::{BodyExt, combinators::UnsyncBoxBody};
use hyper::body::Body as _;
use warp::Reply;

use crate::http::response::{Body, Response};

/// The pieces of a body. A body that is not streamed has at most one.
pub struct ResponseBody(UnsyncBoxBody<Bytes, ResponseBroken>);

/// The error of an HTTP response body that ended early.
#[derive(Debug, thiserror::Error)]
#[error("the response ended early")]
pub struct ResponseBroken(#[source] warp::Error);

impl ResponseBody {
    pub(crate) fn new<B>(body: B) -> Self
    where
        B: hyper::body::Body<Data = Bytes, Error = warp::Error> + Send + 'static,
    {
        Self(body.map_err(ResponseBroken).boxed_unsync())
    }

    /// Whether the body is complete. A stream may have no end.
    pub fn is_whole(&self) -> bool {
        self.0.size_hint().exact().is_some()
    }
}

impl Stream for ResponseBody {
    type Item = Result<Bytes, ResponseBroken>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let frame = ready!(Pin::new(&mut self.0).poll_frame(cx));
        // Responses have no trailers.
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.into_data().unwrap_or_default())))
    }
}

pub(crate) fn for_warp(response: Response) -> warp::reply::Response {
    response.map(|body| match body {
        Body::Whole(bytes) => bytes.into(),
        Body::Pieces(pieces) => warp::reply::stream(pieces).into_response().into_body(),
    })
}
