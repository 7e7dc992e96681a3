//! The handshake of two nodes. Each sends a hello with its identity, and may refuse that of the other with a
//! reason.
//!
//! On an encrypted connection TLS has already shown the key of the other end. [`PeerService::admit`] compares
//! it with that of the member.

use std::{io, sync::Arc, time::Duration};

use bytes::BytesMut;
use capstan_model::{ids::NodeId, machine::versions};
use capstan_raft_store::peer::{Channel, Introduction, PeerRefusal, PeerService};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    time::timeout,
};

use super::{
    join::{self, InvitedPeer},
    message::{Hello, Hello2, Message, PROTOCOL, PeerMessage},
    proof::{ConnectionSide, TlsFacts},
};
use crate::net::frame::{self, Frames, ReadError};

/// The time limit for each message of a handshake.
pub(super) const MESSAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the handshake between two nodes has failed.
#[derive(Debug, thiserror::Error)]
pub enum HelloError {
    #[error("the peer refused this node: {reason}")]
    RefusedByPeer { reason: String },
    #[error("this node refused the peer: {reason}")]
    Refused { reason: String },
    #[error("no hello within {} s", MESSAGE_TIMEOUT.as_secs())]
    Silent,
    /// The other end is not a node, or the connection is damaged.
    #[error("no hello: {0}")]
    Unreadable(#[from] ReadError),
    #[error("cannot send a hello: {0}")]
    Unsent(io::Error),
    #[error("cannot encrypt the connection: {0}")]
    Unencrypted(io::Error),
}

/// This node, as its peers get to know it.
pub struct ThisNode {
    pub service: Arc<dyn PeerService>,
    /// The newest cluster version that this binary knows.
    pub newest: u32,
    /// `host:port` at which it listens to its peers.
    pub address: Arc<str>,
    /// `peer.secret`, with which nodes recognise each other before the cluster knows their keys.
    pub secret: Option<String>,
}

/// The other end of an accepted connection.
#[derive(Debug)]
pub enum Caller {
    /// A node that this one has admitted.
    Node(Channel, Introduction),
    /// A machine that has just become this member. The connection ends.
    NewMember(NodeId),
}

impl ThisNode {
    /// The handshake of the dialling node: sends its hello, and checks that of the other end. `dialled` is
    /// `None` if any member will do.
    ///
    /// # Errors
    /// One end refused the other, or there was no response.
    pub async fn greet<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: &mut S,
        frames: &mut Frames,
        secured: Option<&TlsFacts>,
        dialled: Option<NodeId>,
        channel: Channel,
    ) -> Result<(), HelloError> {
        let hello = self.exchange_hellos(socket, frames, secured, channel).await?;
        if let Err(reason) = self.check(hello, secured, ConnectionSide::Dialled, dialled) {
            return refuse(socket, reason).await;
        }
        frames.trust();
        Ok(())
    }

    /// Sends the hello of this node, and returns that of the other end.
    ///
    /// # Errors
    /// The other end refused this node, or did not respond.
    pub(super) async fn exchange_hellos<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: &mut S,
        frames: &mut Frames,
        secured: Option<&TlsFacts>,
        channel: Channel,
    ) -> Result<Message, HelloError> {
        send(socket, self.hello(channel, secured, ConnectionSide::Dialling)).await?;
        match receive(socket, frames).await? {
            Message::Refused { reason } => Err(HelloError::RefusedByPeer { reason }),
            Message::Removed { reason } => {
                if let Some(secured) = secured {
                    self.service.report_removal(secured.peer, &reason);
                }
                Err(HelloError::RefusedByPeer { reason })
            }
            hello => Ok(hello),
        }
    }

    /// The handshake of the dialled node: checks the hello of the other end, and sends its own. If a machine
    /// asks to join instead, this makes it a member.
    ///
    /// # Errors
    /// One end refused the other, or there was no hello.
    pub async fn welcome<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: &mut S,
        frames: &mut Frames,
        secured: Option<&TlsFacts>,
    ) -> Result<Caller, HelloError> {
        let hello = match receive(socket, frames).await {
            Ok(Message::Join { invitation }) => {
                match join::accept(self, socket, frames, secured, invitation).await? {
                    InvitedPeer::NewMember(node) => return Ok(Caller::NewMember(node)),
                    InvitedPeer::Member(hello) => hello,
                }
            }
            Ok(hello) => hello,
            // A whole frame has arrived, so tell the other end what is wrong with it.
            Err(HelloError::Unreadable(error @ (ReadError::Checksum { .. } | ReadError::Undecodable(_)))) => {
                return refuse(socket, error.to_string()).await;
            }
            Err(error) => return Err(error),
        };

        let is_removed =
            matches!(&hello, Message::Hello2(hello) if self.service.has_removed(hello.identity.node));
        let (channel, peer) = match self.check(hello, secured, ConnectionSide::Dialling, None) {
            Ok(checked) => checked,
            Err(reason) if is_removed => {
                return close(socket, Message::Removed { reason: reason.clone() }, reason).await;
            }
            Err(reason) => return refuse(socket, reason).await,
        };
        send(socket, self.hello(channel, secured, ConnectionSide::Dialled)).await?;
        frames.trust();
        Ok(Caller::Node(channel, peer))
    }

    /// Checks whether `peer` may be connected to this node. The result can change during a connection: the peer may
    /// be removed, or the cluster may stop allowing unencrypted connections.
    ///
    /// # Errors
    /// The reason to refuse it.
    pub fn admit(&self, peer: &Introduction) -> Result<(), PeerRefusal> {
        if peer.key.is_none() && !self.allows_plain() {
            let me = self.service.identity().node;
            return Err(if self.service.allows_plain() {
                PeerRefusal::SecretNeedsEncryption { me }
            } else {
                PeerRefusal::Unencrypted { node: peer.identity.node, me }
            });
        }
        self.service.admit(peer)
    }

    /// Whether this node talks to programs that cannot encrypt. They cannot prove that they know a secret
    /// either.
    pub fn allows_plain(&self) -> bool {
        self.secret.is_none() && self.service.allows_plain()
    }

    fn hello(&self, channel: Channel, secured: Option<&TlsFacts>, side: ConnectionSide) -> Message {
        let identity = self.service.identity();
        let Some(secured) = secured else {
            return Message::Hello(Box::new(Hello { protocol: PROTOCOL, channel, identity }));
        };
        Message::Hello2(Box::new(Hello2 {
            protocol: PROTOCOL,
            channel,
            identity,
            newest: self.newest,
            address: Arc::clone(&self.address),
            proof: self.secret.as_ref().map(|secret| secured.prove(secret.as_bytes(), side)),
        }))
    }

    /// Checks the hello of the other end, which is `side`: its protocol, its identity, its proof of `peer.secret`, and
    /// that it is admitted. `dialled` is the node that it must be, if any. The error is the reason to refuse it.
    fn check(
        &self,
        hello: Message,
        secured: Option<&TlsFacts>,
        side: ConnectionSide,
        dialled: Option<NodeId>,
    ) -> Result<(Channel, Introduction), String> {
        let (protocol, channel, peer, proof) = match (hello, secured) {
            (Message::Hello(hello), None) => {
                let Hello { protocol, channel, identity } = *hello;
                let peer = Introduction { identity, key: None, newest: versions::FIRST, address: None };
                (protocol, channel, peer, None)
            }
            (Message::Hello2(hello), Some(secured)) => {
                let Hello2 { protocol, channel, identity, newest, address, proof } = *hello;
                let peer = Introduction { identity, key: Some(secured.peer), newest, address: Some(address) };
                (protocol, channel, peer, proof)
            }
            _ => return Err("a hello comes first".to_owned()),
        };

        if let Some(dialled) = dialled {
            peer.identity.check_dialled(dialled).map_err(|refusal| refusal.to_string())?;
        }
        let me = self.service.identity().node;
        if protocol != PROTOCOL {
            return Err(format!(
                "node {me} has peer protocol {PROTOCOL}, not {protocol}: upgrade the older node"
            ));
        }
        if peer.identity.node == me {
            return Err(format!(
                "the calling node has the same id as node {me}: check the configured ids and addresses"
            ));
        }
        if let Some(secured) = secured {
            self.check_secret(&peer, proof, secured, side)?;
        }
        self.admit(&peer).map_err(|refusal| refusal.to_string())?;
        Ok((channel, peer))
    }

    /// Checks the peer's proof of `peer.secret`. Once the cluster knows the keys of its members, it needs no secret.
    fn check_secret(
        &self,
        peer: &Introduction,
        proof: Option<[u8; 32]>,
        secured: &TlsFacts,
        side: ConnectionSide,
    ) -> Result<(), String> {
        let needs_secret = self.service.allows_plain() && !self.service.knows_keys();
        if !needs_secret {
            return Ok(());
        }
        let Some(secret) = &self.secret else { return Ok(()) };
        let me = self.service.identity().node;
        let peer = peer.identity.node;
        match proof {
            Some(proof) if secured.is_proof(&proof, secret.as_bytes(), side) => Ok(()),
            Some(_) => Err(format!("nodes {me} and {peer} have different values of peer.secret")),
            None => Err(format!("node {me} has peer.secret: give node {peer} the same value")),
        }
    }
}

/// Sends the reason and closes the connection.
pub(super) async fn refuse<S: AsyncWrite + Unpin, T>(
    socket: &mut S,
    reason: String,
) -> Result<T, HelloError> {
    close(socket, Message::Refused { reason: reason.clone() }, reason).await
}

/// Sends the last message and closes the connection.
pub(super) async fn close<S: AsyncWrite + Unpin, T>(
    socket: &mut S,
    last: Message,
    reason: String,
) -> Result<T, HelloError> {
    // The connection ends, even if the peer does not get the reason.
    let _ = send(socket, last).await;
    let _ = timeout(MESSAGE_TIMEOUT, socket.shutdown()).await;
    Err(HelloError::Refused { reason })
}

pub(super) async fn send<S: AsyncWrite + Unpin>(socket: &mut S, message: Message) -> Result<(), HelloError> {
    let mut out = BytesMut::new();
    let encoded = frame::encode(&PeerMessage::V1(message), &mut out);
    encoded.map_err(|error| HelloError::Unsent(io::Error::other(error)))?;
    let written = async {
        socket.write_all(&out).await?;
        socket.flush().await
    };
    timeout(MESSAGE_TIMEOUT, written).await.map_err(|_late| HelloError::Silent)?.map_err(HelloError::Unsent)
}

pub(super) async fn receive<S: AsyncRead + Unpin>(
    socket: &mut S,
    frames: &mut Frames,
) -> Result<Message, HelloError> {
    receive_within(MESSAGE_TIMEOUT, socket, frames).await
}

pub(super) async fn receive_within<S: AsyncRead + Unpin>(
    time_max: Duration,
    socket: &mut S,
    frames: &mut Frames,
) -> Result<Message, HelloError> {
    let received = timeout(time_max, frames.receive(socket)).await.map_err(|_late| HelloError::Silent)?;
    let PeerMessage::V1(message) = received?;
    Ok(message)
}
