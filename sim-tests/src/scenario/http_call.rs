//! One API call of a scenario, also if its response is a stream.

use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use http::{Request, Response};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::net::{Item, Net, Opened, Place};

/// The longest wait for a response, and for the end of a stream.
const PATIENCE: Duration = Duration::from_secs(20);

/// Sends a request, and reads the whole response. A body that is not JSON becomes a string. If a stream is still open
/// at the deadline, `(open)` is appended to its body, and `(broken)` if it breaks.
pub(super) async fn call(net: &Net, node: Place, request: Request<Bytes>) -> anyhow::Result<Response<Value>> {
    let opened =
        net.open(node, request, PATIENCE).await.map_err(|_| anyhow!("node {node} does not respond"))?;
    let response = match opened {
        Opened::Whole(response) => response.map(Vec::from),
        Opened::GoesOn(head, mut pieces) => {
            let mut body = Vec::new();
            let deadline = Instant::now() + PATIENCE;
            let end = loop {
                match timeout_at(deadline, pieces.next()).await {
                    Ok(Item::Piece(piece)) => body.extend_from_slice(&piece),
                    Ok(Item::End) => break "",
                    Ok(Item::Broken) => break "(broken)",
                    Err(_) => break "(open)",
                }
            };
            head.map(|_| [&body, end.as_bytes()].concat())
        }
    };
    Ok(response
        .map(|body| serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into())))
}
