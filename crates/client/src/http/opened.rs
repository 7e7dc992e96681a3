//! Opens streams: the client tries one node after the other until one begins to respond.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{
    Client,
    address::display_url,
    call::{
        Attempts, HttpRequest, HttpResponse, NoResponse, PAUSE_MAX, PAUSE_MIN, Verdict, index_header, verdict,
    },
    error::{CallError, Tried},
    transport::Incoming,
};

/// A download that is idle for longer counts as broken, because a machine that fails sends no end.
const DOWNLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a stream of events or output, which has missed two pings then. Nodes send one every ten seconds.
const PINGED_IDLE_TIMEOUT: Duration = Duration::from_secs(22);

/// A streaming HTTP response whose body is still to be read.
#[derive(Debug)]
pub(super) struct OpenResponse {
    pub(super) response: Incoming,
    /// The index of the node in the address book.
    pub(super) node_index: usize,
    /// The node's address, for messages.
    pub(super) address: String,
    idle_timeout: Duration,
}

impl OpenResponse {
    /// For a stream in which the node sends pings while it has no news.
    pub(super) fn with_pings(self) -> Self {
        Self { idle_timeout: PINGED_IDLE_TIMEOUT, ..self }
    }

    /// The log index at which the stream starts.
    pub(super) fn index(&self) -> Option<u64> {
        self.response.headers().get(index_header())?.to_str().ok()?.parse().ok()
    }

    /// Waits for the next piece of the response; `None` at its end.
    ///
    /// # Errors
    /// The connection broke, or the node is unresponsive.
    pub(super) async fn piece(&mut self) -> Result<Option<Bytes>, CallError> {
        match tokio::time::timeout(self.idle_timeout, self.response.piece()).await {
            Ok(Ok(piece)) => Ok(piece),
            Ok(Err(error)) => Err(self.broken(format!("the connection broke: {error}"))),
            Err(_) => Err(self.broken("no more data arrived".to_owned())),
        }
    }

    /// Reads the whole response as JSON.
    pub(super) async fn json<T: DeserializeOwned>(mut self) -> Result<T, CallError> {
        let mut body = Vec::new();
        while let Some(piece) = self.piece().await? {
            body.extend_from_slice(&piece);
        }
        let status = self.response.status().as_u16();
        serde_json::from_slice(&body).map_err(|source| CallError::Unreadable {
            status,
            address: self.address,
            source,
        })
    }

    pub(super) fn broken(&self, failure: String) -> CallError {
        CallError::Broken { tried: vec![Tried { address: self.address.clone(), failure }] }
    }
}

impl Client {
    /// Tries the nodes in turn until one begins to respond or the time is up. Starts with the node after the
    /// index `after`, so that a broken stream resumes at another one.
    pub(super) async fn open(
        &self,
        call: &HttpRequest,
        after: Option<usize>,
    ) -> Result<OpenResponse, CallError> {
        let started = Instant::now();
        let mut attempts = Attempts::default();
        let mut pause = PAUSE_MIN;
        loop {
            let mut nodes: Vec<_> = self.nodes.in_order().collect();
            if let Some(last_used) =
                after.and_then(|after| nodes.iter().position(|node| node.node_index == after))
            {
                let count = nodes.len();
                nodes.rotate_left((last_used + 1) % count);
            }

            for node in nodes {
                let time_left = self.options.timeout.saturating_sub(started.elapsed());
                if time_left.is_zero() {
                    return Err(attempts.into_error(call, started.elapsed()));
                }
                let address = display_url(node.url);
                let attempt_timeout =
                    call.begins_within.unwrap_or(time_left.min(self.options.attempt_timeout));
                let sent = tokio::time::timeout(attempt_timeout, self.begin(call, node)).await;
                let response = match sent.map_err(NoResponse::from).flatten() {
                    Ok(response) => response,
                    Err(no_response) => {
                        attempts.note_no_response(address, no_response);
                        continue;
                    }
                };
                if response.status().is_success() {
                    self.nodes.prefer(node);
                    let idle_timeout = DOWNLOAD_IDLE_TIMEOUT;
                    return Ok(OpenResponse { response, node_index: node.node_index, address, idle_timeout });
                }
                let refused = read_refusal(response, address, attempt_timeout).await;
                match verdict(refused.status) {
                    Verdict::Final => return Err(refused.refusal()),
                    verdict => attempts.note_refused(refused, verdict),
                }
            }

            // A stream that was open can resume after the next election, so it waits longer than a first call
            // to nodes that do not run.
            let is_first_call = after.is_none();
            let patience = if is_first_call && attempts.only_unreachable() {
                self.options.connect_patience
            } else {
                self.options.timeout
            };
            if started.elapsed() + pause >= patience {
                return Err(attempts.into_error(call, started.elapsed()));
            }
            tokio::time::sleep(self.jittered(pause)).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

/// Reads a refusal. The body is empty if it does not arrive in time.
async fn read_refusal(response: Incoming, address: String, patience: Duration) -> HttpResponse {
    let status = response.status();
    let headers = response.headers().clone();
    let body = tokio::time::timeout(patience, response.body()).await;
    let body = body.ok().and_then(Result::ok).unwrap_or_default();
    HttpResponse { status, headers, body, address }
}
