//! The API calls of a trial.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use serde_json::Value;
use tokio::time::sleep;

use crate::{net::Place, world::World};

const RESPONSE_WAIT: Duration = Duration::from_secs(3);
const RETRY_WAIT: Duration = Duration::from_millis(250);
const ATTEMPTS_MAX: u32 = 40;

/// An API call, with a path that begins at the root.
pub(super) struct ApiCall {
    method: Method,
    path: String,
    body: Bytes,
    only_creates: bool,
}

impl ApiCall {
    pub(super) fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), body: Bytes::new(), only_creates: false }
    }

    pub(super) fn with_body(self, body: &impl ToString) -> Self {
        Self { body: body.to_string().into(), ..self }
    }

    /// Adds `If-None-Match: *`.
    pub(super) fn only_creating(self) -> Self {
        Self { only_creates: true, ..self }
    }

    /// Calls a cluster without faults, and repeats the call while that is unavailable. The error is the message
    /// of the response.
    pub(super) async fn send(&self, world: &World, server: Place) -> Result<Value, String> {
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt(world, server).await {
                Some((status, body)) if status.is_success() => return Ok(body),
                Some((StatusCode::SERVICE_UNAVAILABLE, _)) => sleep(RETRY_WAIT).await,
                Some((_, body)) => return Err(message_of(&body)),
                None => break,
            }
        }
        Err(format!("{} {} gets no response", self.method, self.path))
    }

    /// Calls the leader once, and ignores the response. The caller polls the state for the effect, and calls again if
    /// it is missing.
    pub(super) async fn send_to_leader(&self, world: &World) {
        if let Some(leader) = world.machines.leader() {
            self.attempt(world, leader).await;
        }
    }

    /// Sends the call once. Returns the status and the body, as a string unless it is JSON. `None` without a
    /// response.
    async fn attempt(&self, world: &World, server: Place) -> Option<(StatusCode, Value)> {
        let mut request = Request::builder().method(&self.method).uri(&self.path);
        if self.only_creates {
            request = request.header(header::IF_NONE_MATCH, "*");
        }
        let request = request.body(self.body.clone()).ok()?;
        let response = world.machines.net.http(server, request, RESPONSE_WAIT).await.ok()?;
        let as_string = |_| Value::from(String::from_utf8_lossy(response.body()));
        let body = serde_json::from_slice(response.body()).unwrap_or_else(as_string);
        Some((response.status(), body))
    }
}

/// The message in the body of an error response. Each of the three APIs has its own form of errors.
fn message_of(body: &Value) -> String {
    let candidates = [&body["message"], &body["error"]["message"], &body["error"], body];
    let message = candidates.into_iter().find_map(Value::as_str);
    message.map_or_else(|| body.to_string(), str::to_owned)
}
