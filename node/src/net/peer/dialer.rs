//! Connects one link and moves its bytes until the connection ends.

use std::{sync::Arc, time::Instant};

use bytes::BytesMut;
use capstan_api::metrics::Metric;
use capstan_model::cluster::members::JoinToken;
use capstan_raft_store::peer::{Channel, KnownPeer, PeerReply, PeerRequest, SeedError};
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::{info, warn};

use super::{
    PeerNetState,
    connect::{self, ConnectError},
    hello::{self, HelloError, ThisNode},
    join::{self, AttemptError},
    link::Link,
    message::{Message, PeerMessage},
    progress::PartialFrame,
    proof::TlsFacts,
};
use crate::net::{
    exchange::{ConnectionError, exchange},
    frame::Frames,
};

const CONNECTS: Metric =
    Metric::counter("capstan_peer_connects_total", &["peer"], "Connections that this node opened to a peer");
pub(super) const ROUND_TRIP: Metric = Metric::histogram(
    "capstan_peer_rtt_seconds",
    &["peer"],
    "Time of a report to a peer that leads, and back",
);
pub(crate) const METRICS: &[Metric] = &[CONNECTS, ROUND_TRIP];

/// The reason that a dialler stopped.
#[derive(Debug, thiserror::Error)]
enum EndOfLink {
    #[error("its address is not known here")]
    NoAddress,
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error(transparent)]
    Unproven(#[from] AttemptError),
    #[error(transparent)]
    Broken(#[from] ConnectionError),
    #[error("the peer sent a message that only the dialling node may send")]
    OutOfTurn,
    #[error("this node is shutting down")]
    Closing,
}

/// Serves `link` over one connection, until it ends or the net is closed.
pub(super) async fn run(link: Arc<Link>, shared: Arc<PeerNetState>, this: Arc<ThisNode>) {
    let mut guard = DialGuard { link, reason: "the connection was dropped".to_owned() };
    let link = &guard.link;
    // The peer may have moved since the last attempt.
    let address = shared.options.dial.get(&link.peer).cloned().or_else(|| this.service.address_of(link.peer));
    let Err(end) = tokio::select! {
        end = connect_and_pump(link, address.as_deref(), &shared, &this) => end,
        () = shared.closing.cancelled() => Err(EndOfLink::Closing),
    };
    let reason = end.to_string();
    if !matches!(end, EndOfLink::Closing)
        && let Some(suppressed) = link.log_limit.admit(&reason, Instant::now())
    {
        warn!(peer = %link.peer, channel = ?link.channel, address, suppressed, "peer link ended: {reason}");
    }
    // When it is dropped, the guard fails the calls of the link with this reason.
    guard.reason = reason;
}

/// Fails the calls of the link when dropped, also if the dialler panics.
struct DialGuard {
    link: Arc<Link>,
    reason: String,
}

impl Drop for DialGuard {
    fn drop(&mut self) {
        self.link.ended(&self.reason);
    }
}

/// These functions return only errors.
type Never = std::convert::Infallible;

/// Connects to the peer, and serves the link until the connection ends. If the peer closes the TLS handshake, as old
/// binaries do, falls back to a plain connection where that is allowed.
async fn connect_and_pump(
    link: &Link,
    address: Option<&str>,
    shared: &PeerNetState,
    this: &ThisNode,
) -> Result<Never, EndOfLink> {
    let address = address.ok_or(EndOfLink::NoAddress)?;
    match connect::encrypted(address, &shared.options.resolver, &shared.tls).await {
        Ok((socket, secured)) => greet_and_pump(link, address, this, socket, Some(&secured)).await,
        Err(ConnectError::Closed { .. }) if this.allows_plain() => {
            let socket = connect::plain(address, &shared.options.resolver).await?;
            greet_and_pump(link, address, this, socket, None).await
        }
        Err(error) => Err(error.into()),
    }
}

async fn greet_and_pump<S: AsyncRead + AsyncWrite + Unpin>(
    link: &Link,
    address: &str,
    this: &ThisNode,
    mut socket: S,
    secured: Option<&TlsFacts>,
) -> Result<Never, EndOfLink> {
    let mut frames = Frames::default();
    this.greet(&mut socket, &mut frames, secured, Some(link.peer), link.channel).await?;
    let encrypted = secured.is_some();
    info!(peer = %link.peer, channel = ?link.channel, address, encrypted, "connected to peer");
    CONNECTS.as_counter(&[&link.peer.to_string()]).increment(1);
    pump(link, socket, frames).await
}

/// Writes the queued calls, and passes the replies to their callers.
async fn pump<S: AsyncRead + AsyncWrite + Unpin>(
    link: &Link,
    mut socket: S,
    mut frames: Frames,
) -> Result<Never, EndOfLink> {
    let mut out = BytesMut::new();
    let mut partial_frame = PartialFrame::default();
    loop {
        while let Some(PeerMessage::V1(message)) = frames.take().map_err(ConnectionError::Read)? {
            partial_frame.complete();
            match message {
                Message::Reply { id, reply } => link.answer(id, reply),
                Message::Refused { reason } => return Err(HelloError::RefusedByPeer { reason }.into()),
                _ => return Err(EndOfLink::OutOfTurn),
            }
        }
        // A large reply that is still arriving keeps the waiting calls from timing out.
        if partial_frame.has_grown(frames.buffered()) {
            link.note_progress();
        }
        // Calls that are queued during one write leave together with the next.
        if out.is_empty() {
            link.take(&mut out);
        }
        let is_idle = out.is_empty();
        tokio::select! {
            moved = exchange(&mut socket, &mut frames, &mut out, true) => moved?,
            () = link.queued(), if is_idle => {}
        }
    }
}

/// Asks the member at `address` for all members, over a separate connection. A member that this node does not
/// know must prove that it knows the join token.
pub(super) async fn members_at(
    address: &str,
    shared: &PeerNetState,
    this: &ThisNode,
) -> Result<Vec<KnownPeer>, SeedError> {
    let mut members = ask_for_members(address, None, shared, this).await;
    let invitation = shared.options.invitation.as_ref();
    let token = invitation.filter(|token| token.addresses.iter().any(|known| known == address));
    let did_not_trust_member = matches!(members, Err(EndOfLink::Hello(HelloError::Refused { .. })));
    if token.is_some() && did_not_trust_member {
        members = ask_for_members(address, token, shared, this).await;
    }
    members.map_err(|error| match error {
        EndOfLink::Connect(error) => SeedError::Unreachable(error.to_string()),
        error => SeedError::Failed { address: address.to_owned(), reason: error.to_string() },
    })
}

/// Connects to the member at `address`, and asks it for all members. With a token, the member has to prove that it
/// knows the invitation. Without one, this node has to know the member.
async fn ask_for_members(
    address: &str,
    token: Option<&JoinToken>,
    shared: &PeerNetState,
    this: &ThisNode,
) -> Result<Vec<KnownPeer>, EndOfLink> {
    let (mut socket, secured) = connect::encrypted(address, &shared.options.resolver, &shared.tls).await?;
    let mut frames = Frames::default();
    if let Some(token) = token {
        join::ask_for_proof(&mut socket, &mut frames, &secured, token).await?;
        this.exchange_hellos(&mut socket, &mut frames, Some(&secured), Channel::Heartbeat).await?;
    } else {
        this.greet(&mut socket, &mut frames, Some(&secured), None, Channel::Heartbeat).await?;
    }

    let deadline_ms = u32::try_from(hello::MESSAGE_TIMEOUT.as_millis()).expect("a few seconds");
    let call = Message::Call { id: 1, deadline_ms, request: PeerRequest::Members };
    hello::send(&mut socket, call).await?;
    match hello::receive(&mut socket, &mut frames).await? {
        Message::Reply { reply: PeerReply::Members(members), .. } => Ok(members),
        Message::Reply { reply: PeerReply::Failed(reason), .. } | Message::Refused { reason } => {
            Err(HelloError::RefusedByPeer { reason }.into())
        }
        _ => Err(EndOfLink::OutOfTurn),
    }
}
