//! Serves the calls of one accepted connection.
//!
//! One task serves a connection. It polls the handler of each call once, in the order of arrival, and writes
//! all replies that are ready with one system call. Handlers that are not ready at once run at the same time,
//! so their replies may come in another order.
//!
//! The cluster may remove a node that this one has admitted. So this node repeats the check when a call
//! arrives, at most once a second.

use std::{
    any::Any,
    panic::AssertUnwindSafe,
    task::Poll,
    time::{Duration, Instant},
};

use bytes::BytesMut;
use capstan_raft_store::peer::{Introduction, PeerRefusal, PeerReply, PeerRequest};
use futures::{FutureExt, StreamExt, poll, stream::FuturesUnordered};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    task::coop::unconstrained,
    time::timeout,
};
use tracing::error;

use super::{
    hello::{self, ThisNode},
    message::{Message, PeerMessage},
    progress::{self, PartialFrame},
};
use crate::net::{
    exchange::{ConnectionError, exchange},
    frame::{self, Frames},
};

/// The most calls of one connection that run at the same time. Others stay in the socket.
const RUNNING_MAX: usize = 4_096;
/// The most bytes of replies that wait to be written. With more, the task reads no calls.
const UNWRITTEN_BYTES_MAX: usize = 1024 * 1024;
/// The time for which an admission holds.
const ADMITTED_FOR: Duration = Duration::from_secs(1);

/// The reason that the service of a connection has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum EndOfService {
    #[error(transparent)]
    Broken(#[from] ConnectionError),
    #[error("the peer refused this node: {reason}")]
    RefusedByPeer { reason: String },
    #[error("this node no longer serves the peer: {reason}")]
    Refused { reason: PeerRefusal },
    #[error("the peer sent a message that only the dialled node may send")]
    OutOfTurn,
}

/// The result of a handler.
struct HandlerResult {
    id: u64,
    until: Instant,
    outcome: Result<PeerReply, Box<dyn Any + Send>>,
}

/// Serves the calls of `peer` until the connection ends. Running handlers continue after that, without a
/// reply: a call must not stop halfway.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    mut socket: S,
    mut frames: Frames,
    peer: &Introduction,
    this: &ThisNode,
) -> EndOfService {
    let from = peer.identity.node;
    let mut running = FuturesUnordered::new();
    let mut out = BytesMut::new();
    let admit = || this.admit(peer);
    let handle = |id: u64, deadline_ms: u32, request: PeerRequest| {
        let until = Instant::now() + Duration::from_millis(u64::from(deadline_ms));
        AssertUnwindSafe(this.service.handle(from, request))
            .catch_unwind()
            .map(move |outcome| HandlerResult { id, until, outcome })
    };
    let Err(end) = serve_calls(&mut socket, &mut frames, &mut out, &mut running, admit, handle).await;
    if !running.is_empty() {
        tokio::spawn(running.for_each(|_served| std::future::ready(())));
    }
    if let EndOfService::Refused { reason } = &end {
        // Write the pending replies first, so that the refusal does not land in the middle of a frame.
        let _ = timeout(hello::MESSAGE_TIMEOUT, socket.write_all(&out)).await;
        let _ = hello::refuse::<_, ()>(&mut socket, reason.to_string()).await;
    }
    end
}

/// Reads calls, runs their handlers and writes their replies, until the connection ends. `admit` checks that the peer
/// is still allowed, and `handle` makes the handler of a call from its id, its deadline and its request.
async fn serve_calls<S: AsyncRead + AsyncWrite + Unpin, F: Future<Output = HandlerResult> + Unpin>(
    socket: &mut S,
    frames: &mut Frames,
    out: &mut BytesMut,
    running: &mut FuturesUnordered<F>,
    admit: impl Fn() -> Result<(), PeerRefusal>,
    handle: impl Fn(u64, u32, PeerRequest) -> F,
) -> Result<std::convert::Infallible, EndOfService> {
    let mut admitted_at = Instant::now();
    let mut partial_frame = PartialFrame::default();
    loop {
        while running.len() < RUNNING_MAX && out.len() < UNWRITTEN_BYTES_MAX {
            let Some(PeerMessage::V1(message)) = frames.take().map_err(ConnectionError::Read)? else { break };
            partial_frame.complete();
            let (id, deadline_ms, request) = match message {
                Message::Call { id, deadline_ms, request } => (id, deadline_ms, request),
                // The peer checks the hello of this node only after this node has accepted its own.
                Message::Refused { reason } => return Err(EndOfService::RefusedByPeer { reason }),
                _ => return Err(EndOfService::OutOfTurn),
            };
            if admitted_at.elapsed() >= ADMITTED_FOR {
                admit().map_err(|reason| EndOfService::Refused { reason })?;
                admitted_at = Instant::now();
            }
            let mut handler = handle(id, deadline_ms, request);
            // Tokio makes a task yield after some work. A handler that yields before it has passed its call
            // on would let later calls overtake it.
            match poll!(unconstrained(&mut handler)) {
                Poll::Ready(served) => encode(served, out),
                Poll::Pending => running.push(handler),
            }
        }

        // Tell the peer that its large call is arriving, so that its calls do not time out.
        if partial_frame.has_grown(frames.buffered()) {
            frame::encode(&progress::notice(), out).expect("a notice fits a frame");
        }

        // Collect all finished replies, so that one write sends them.
        while let Poll::Ready(Some(served)) = poll!(running.next()) {
            encode(served, out);
        }
        let may_read = running.len() < RUNNING_MAX && out.len() < UNWRITTEN_BYTES_MAX;
        tokio::select! {
            moved = exchange(socket, frames, out, may_read) => moved?,
            Some(served) = running.next(), if !running.is_empty() => encode(served, out),
        }
    }
}

/// Appends the reply, unless its caller has given up by now.
fn encode(served: HandlerResult, out: &mut BytesMut) {
    let HandlerResult { id, until, outcome } = served;
    if Instant::now() >= until {
        return;
    }
    let reply = outcome.unwrap_or_else(|panic| {
        error!("bug: the handler of a peer's call panicked: {}", panic_text(&*panic));
        PeerReply::Failed("the handler panicked".to_owned())
    });
    if let Err(too_large) = PeerMessage::V1(Message::Reply { id, reply }).encode(out) {
        error!("bug: cannot send a reply to a peer: {too_large}");
        let reply = PeerReply::Failed(too_large.to_string());
        frame::encode(&PeerMessage::V1(Message::Reply { id, reply }), out)
            .expect("a short text fits a frame");
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
