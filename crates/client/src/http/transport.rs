//! The two ways in which a call reaches a node: the network, or a [`Transport`] of the caller.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, future::BoxFuture, stream::BoxStream};
use http::{HeaderMap, Request, Response, StatusCode};

use super::{
    Client,
    address::Node,
    call::{HttpRequest, NoResponse, TOO_LATE, no_response},
};

/// Carries the calls of a [`Client`] without a socket, as inside a node or a simulation.
pub trait Transport: Send + Sync {
    /// Returns when the response begins. The URI of the request has the address of the node.
    fn send(
        &self,
        request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<TransportBody>, TransportError>>;

    /// Random bits for keys and pauses, so that a simulation can be repeated.
    fn random(&self) -> u128;
}

/// The pieces of a response. An error says why it has ended early.
pub type TransportBody = BoxStream<'static, Result<Bytes, String>>;

/// Why a [`Transport`] has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// No node has received the request.
    #[error("{0}")]
    NotSent(String),
    /// The request may have taken effect.
    #[error("{0}")]
    Lost(String),
}

/// A response whose body is still to be read.
pub(super) enum Incoming {
    Network(reqwest::Response),
    // The mutex only makes the stream `Sync`.
    Transport(Response<tokio::sync::Mutex<TransportBody>>),
}

impl Client {
    /// Random bits for names that no other client may choose.
    pub fn random(&self) -> u128 {
        self.transport.as_ref().map_or_else(rand::random, |transport| transport.random())
    }

    /// Returns a random duration between half of `pause` and all of it.
    pub(super) fn jittered(&self, pause: Duration) -> Duration {
        pause / 2 + pause / 2 * u32::from(self.random() as u8) / u32::from(u8::MAX)
    }

    /// Sends a call to one node, and waits for the beginning of its response.
    pub(super) async fn begin(&self, call: &HttpRequest, node: Node<'_>) -> Result<Incoming, NoResponse> {
        let prepared = self.build_request(call, node);
        let Some(transport) = &self.transport else {
            return prepared.send().await.map(Incoming::Network).map_err(|error| no_response(&error));
        };

        // Convert reqwest's request into the plain HTTP request that a transport takes.
        let built = prepared.build().map_err(|error| no_response(&error))?;
        let request =
            Request::builder().method(built.method()).uri(built.url().as_str()).body(call.body.clone());
        let mut request = request.map_err(|error| NoResponse::BeforeSending(error.to_string()))?;
        request.headers_mut().clone_from(built.headers());
        match transport.send(request).await {
            Ok(response) => Ok(Incoming::Transport(response.map(tokio::sync::Mutex::new))),
            Err(TransportError::NotSent(failure)) => Err(NoResponse::BeforeSending(failure)),
            Err(TransportError::Lost(failure)) => Err(NoResponse::AfterSending(failure)),
        }
    }
}

impl Incoming {
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::Network(response) => response.status(),
            Self::Transport(response) => response.status(),
        }
    }

    pub(super) fn headers(&self) -> &HeaderMap {
        match self {
            Self::Network(response) => response.headers(),
            Self::Transport(response) => response.headers(),
        }
    }

    /// Reads the next chunk of the body. Returns `None` at its end.
    pub(super) async fn piece(&mut self) -> Result<Option<Bytes>, String> {
        match self {
            Self::Network(response) => response.chunk().await.map_err(|error| error.to_string()),
            Self::Transport(response) => response.body_mut().get_mut().next().await.transpose(),
        }
    }

    pub(super) async fn body(mut self) -> Result<Bytes, NoResponse> {
        if let Self::Network(response) = self {
            return response.bytes().await.map_err(|error| no_response(&error));
        }
        let mut body = Vec::new();
        while let Some(piece) = self.piece().await.map_err(NoResponse::AfterSending)? {
            body.extend_from_slice(&piece);
        }
        Ok(body.into())
    }
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incoming").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl From<tokio::time::error::Elapsed> for NoResponse {
    fn from(_: tokio::time::error::Elapsed) -> Self {
        Self::AfterSending(TOO_LATE.to_owned())
    }
}
