//! Makes a machine a member of the cluster.
//!
//! | from | message | content |
//! |---|---|---|
//! | machine | `Join` | the id of the invitation |
//! | member | `JoinProof` | a proof that it knows the invitation |
//! | machine | `JoinRequest` | the secret of the invitation, and its own address |
//! | member | `JoinResult` | the id of the new node, and the members |
//!
//! A member may also respond with `Refused`, or with `NotNow` while the cluster has no leader or is busy.
//!
//! A member that was away for long may know none of the present members. It asks for the same proof, and then
//! sends its hello as any other node does.
//!
//! The machine knows no key of the cluster yet. So it sends its secret only after the other end has proved
//! that it knows the hash of the secret. The proof belongs to this connection, so a program between the two
//! cannot use it elsewhere.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use capstan_model::{
    auth::token::SecretHash,
    cluster::members::{InvitationId, JoinToken, KeyHash},
    ids::NodeId,
    machine::versions,
};
use capstan_raft_store::peer::{Channel, JoinRefusal, JoinRequest, JoinResult};
use futures::future::select_ok;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use super::{
    connect::{self, ConnectError},
    hello::{HelloError, ThisNode, close, receive, receive_within, refuse, send},
    message::{JoinApplicant, Message},
    proof::{ConnectionSide, TlsFacts},
    secure::Tls,
};
use crate::net::{frame::Frames, resolver::Resolver, tls::NodeKey};

/// The time for which a machine waits for its admission, which needs a leader and a quorum.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a machine cannot join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// Another attempt gets the same response, unless the cause is gone.
    #[error("{address} refused this machine: {reason}")]
    Refused { address: String, reason: String },
    /// The cluster has no leader, or is busy.
    #[error("{address} cannot admit this machine yet: {reason}")]
    NotNow { address: String, reason: String },
    /// A later attempt may succeed.
    #[error("no member of the cluster responded: {}", .tried.join("; "))]
    NoAnswer {
        /// One reason for each address.
        tried: Vec<String>,
    },
}

/// Why one attempt to join a cluster through one of its servers has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum AttemptError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error("the join token does not fit the cluster there: copy the whole token")]
    Stranger,
    /// A member that knows the invitation refused the machine. The other members would refuse it too.
    #[error("{reason}")]
    Refused { reason: String },
    #[error("{reason}")]
    NotNow { reason: String },
}

/// Makes this machine a member of the cluster that issued `token`. Returns its id with the members, and the
/// `host:port` at which the cluster expects it.
///
/// That address is `listens_at`, or else the one from which this machine has reached the cluster. It gets the
/// port `peer_port` unless it has a port. If a response is lost, the next call returns the same id.
///
/// # Errors
/// No address of the token has a member that accepts this machine.
pub async fn join(
    key: &NodeKey,
    token: &JoinToken,
    listens_at: Option<&str>,
    peer_port: u16,
) -> Result<(JoinResult, String), JoinError> {
    let tls = Tls::new(key);
    try_each_address(token.addresses.clone(), |address| ask(&tls, address, token, listens_at, peer_port))
        .await
}

/// Tries one address after the other, until a member there admits this machine or refuses it for good.
pub(super) async fn try_each_address<T, F: Future<Output = Result<T, AttemptError>>>(
    addresses: Vec<String>,
    ask: impl Fn(String) -> F,
) -> Result<T, JoinError> {
    let mut first_not_now = None;
    let mut first_refusal = None;
    let mut tried = Vec::new();
    for address in &addresses {
        match ask(address.clone()).await {
            Ok(joined) => return Ok(joined),
            Err(AttemptError::Refused { reason }) => {
                return Err(JoinError::Refused { address: address.clone(), reason });
            }
            Err(AttemptError::NotNow { reason }) => {
                first_not_now.get_or_insert(JoinError::NotNow { address: address.clone(), reason });
            }
            // A member that lags behind does not know a new invitation yet, so the next one may agree.
            Err(AttemptError::Hello(HelloError::RefusedByPeer { reason })) => {
                first_refusal.get_or_insert(JoinError::Refused { address: address.clone(), reason });
            }
            Err(AttemptError::Connect(error)) => tried.push(error.to_string()),
            Err(error) => tried.push(format!("{address}: {error}")),
        }
    }
    // "Not now" wins over a refusal, because another attempt may succeed.
    Err(first_not_now.or(first_refusal).unwrap_or(JoinError::NoAnswer { tried }))
}

/// Asks the member at one address to admit this machine. Returns the result, and the address that this machine has
/// advertised.
async fn ask(
    tls: &Tls,
    address: String,
    token: &JoinToken,
    listens_at: Option<&str>,
    peer_port: u16,
) -> Result<(JoinResult, String), AttemptError> {
    let (mut socket, secured) = connect::encrypted(&address, &Resolver::default(), tls).await?;
    let (buffered_tcp, _) = socket.get_ref();
    let local = buffered_tcp.get_ref().local_addr().map_err(HelloError::Unsent)?;
    let own_address = advertised(listens_at, local.ip(), peer_port);
    let applicant = JoinApplicant {
        secret: token.secret,
        address: own_address.as_str().into(),
        newest: versions::NEWEST,
    };
    let joined = request_admission(&mut socket, &secured, token, Message::JoinRequest(applicant)).await?;
    Ok((joined, own_address))
}

/// Asks a member to admit this machine, and returns the result. `request` contains the invitation's secret, so it is
/// sent only after the other end has proved that it knows the hash of that secret.
pub(super) async fn request_admission<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut S,
    secured: &TlsFacts,
    token: &JoinToken,
    request: Message,
) -> Result<JoinResult, AttemptError> {
    let mut frames = Frames::default();
    ask_for_proof(socket, &mut frames, secured, token).await?;
    send(socket, request).await?;
    match receive_within(ADMISSION_TIMEOUT, socket, &mut frames).await? {
        Message::Joined(joined) => Ok(joined),
        Message::Refused { reason } => Err(AttemptError::Refused { reason }),
        Message::NotNow { reason } => Err(AttemptError::NotNow { reason }),
        _ => Err(AttemptError::Stranger),
    }
}

/// Checks that the other end knows the invitation, and trusts it from then on.
pub(super) async fn ask_for_proof<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut S,
    frames: &mut Frames,
    secured: &TlsFacts,
    token: &JoinToken,
) -> Result<(), AttemptError> {
    send(socket, Message::Join { invitation: token.id }).await?;
    match receive(socket, frames).await? {
        Message::JoinProof { proof }
            if secured.is_proof(&proof, &token.hash().0, ConnectionSide::Dialled) =>
        {
            frames.trust();
            Ok(())
        }
        Message::Refused { reason } => Err(HelloError::RefusedByPeer { reason }.into()),
        Message::NotNow { reason } => Err(AttemptError::NotNow { reason }),
        _ => Err(AttemptError::Stranger),
    }
}

/// Whether a join token comes from the cluster that this node already belongs to, or from another one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Issuer {
    /// It is the cluster of the node.
    Own,
    /// It knows the token, and refuses the node.
    Other { address: String, reason: String },
}

/// Finds out whether a join token comes from this node's own cluster. Asks all addresses of the token at once, and
/// leaves the token unused. `is_member` recognises the keys of the node's own cluster, whose members may have forgotten
/// the token.
///
/// # Errors
/// Nobody there is a member or knows the token. The text has one of the reasons.
pub(crate) async fn issuer(
    key: &NodeKey,
    token: &JoinToken,
    this: &ThisNode,
    is_member: impl Fn(KeyHash) -> bool,
) -> io::Result<Issuer> {
    let tls = Tls::new(key);
    let ask = async |address: &String| {
        let (mut socket, secured) = connect::encrypted(address, &Resolver::default(), &tls).await?;
        if is_member(secured.peer) {
            return Ok(Issuer::Own);
        }
        let mut frames = Frames::default();
        ask_for_proof(&mut socket, &mut frames, &secured, token).await?;
        // The other end has issued the token. It accepts the hello only if this node is one of its members.
        match this.exchange_hellos(&mut socket, &mut frames, Some(&secured), Channel::Heartbeat).await {
            Ok(_) => Ok(Issuer::Own),
            Err(HelloError::RefusedByPeer { reason }) => {
                Ok(Issuer::Other { address: address.clone(), reason })
            }
            Err(error) => Err(AttemptError::Hello(error)),
        }
    };
    let first = select_ok(token.addresses.iter().map(|address| Box::pin(ask(address)))).await;
    first.map(|(issuer, _unfinished)| issuer).map_err(io::Error::other)
}

/// The other end of a connection that began with an invitation.
pub(super) enum InvitedPeer {
    /// A machine that has just become this member.
    NewMember(NodeId),
    /// A member that only wanted the proof. This is its hello.
    Member(Message),
}

/// Serves a connection that began with an invitation id. This member first proves that it knows the invitation. The
/// other end then either asks to join, or sends a hello because it is a member already.
pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    this: &ThisNode,
    socket: &mut S,
    frames: &mut Frames,
    secured: Option<&TlsFacts>,
    invitation: InvitationId,
) -> Result<InvitedPeer, HelloError> {
    let Some(secured) = secured else {
        return refuse(socket, "a machine joins over an encrypted connection".to_owned()).await;
    };
    let hash = prove(socket, secured, this.service.invitation(invitation)).await?;
    let applicant = match receive(socket, frames).await? {
        Message::JoinRequest(applicant) => applicant,
        hello @ Message::Hello2(_) => return Ok(InvitedPeer::Member(hello)),
        _ => return refuse(socket, "a join request or a hello comes next".to_owned()).await,
    };
    check_secret(socket, &hash, &applicant.secret).await?;
    let JoinApplicant { address, newest, .. } = applicant;
    let request = JoinRequest { invitation, hash, key: secured.peer, address, newest };
    let admission = this.service.join(request).await;
    Ok(InvitedPeer::NewMember(send_admission(socket, admission).await?))
}

/// Sends the proof that this member knows the invitation, and returns the hash of its secret. `lookup` is the result of
/// looking up that hash: if it has failed, the refusal is sent instead.
pub(super) async fn prove<S: AsyncWrite + Unpin>(
    socket: &mut S,
    secured: &TlsFacts,
    lookup: Result<SecretHash, JoinRefusal>,
) -> Result<SecretHash, HelloError> {
    let hash = match lookup {
        Ok(hash) => hash,
        Err(refusal) => return send_refusal(socket, refusal).await,
    };
    send(socket, Message::JoinProof { proof: secured.prove(&hash.0, ConnectionSide::Dialled) }).await?;
    Ok(hash)
}

pub(super) async fn check_secret<S: AsyncWrite + Unpin>(
    socket: &mut S,
    hash: &SecretHash,
    secret: &[u8; 16],
) -> Result<(), HelloError> {
    if hash.is(&JoinToken::hash_of(secret)) {
        return Ok(());
    }
    refuse(socket, "the join token has another secret: copy the whole token".to_owned()).await
}

/// Sends the decision of the cluster, and closes the connection. Returns the id of the machine.
pub(super) async fn send_admission<S: AsyncWrite + Unpin>(
    socket: &mut S,
    admission: Result<JoinResult, JoinRefusal>,
) -> Result<NodeId, HelloError> {
    match admission {
        Ok(joined) => {
            let node = joined.node;
            send(socket, Message::Joined(joined)).await?;
            // The machine has its response, however the connection ends.
            let _ = socket.shutdown().await;
            Ok(node)
        }
        Err(refusal) => send_refusal(socket, refusal).await,
    }
}

/// Sends the reason and closes the connection.
async fn send_refusal<S: AsyncWrite + Unpin, T>(
    socket: &mut S,
    refusal: JoinRefusal,
) -> Result<T, HelloError> {
    match refusal {
        JoinRefusal::Lasting(reason) => refuse(socket, reason).await,
        JoinRefusal::Passing(reason) => {
            close(socket, Message::NotNow { reason: reason.clone() }, reason).await
        }
    }
}

/// The `host:port` that a joining machine advertises: `listens_at` or else `local`, with `peer_port` unless it has a
/// port.
fn advertised(listens_at: Option<&str>, local: IpAddr, peer_port: u16) -> String {
    let Some(host) = listens_at else { return SocketAddr::new(local, peer_port).to_string() };
    match host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, peer_port).to_string(),
        Err(_) if host.contains(':') => host.to_owned(),
        Err(_) => format!("{host}:{peer_port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advertised_address_always_has_a_port() {
        let local = "10.0.0.2".parse().unwrap();
        for (listens_at, expected) in [
            (None, "10.0.0.2:8741"),
            (Some("10.0.0.7"), "10.0.0.7:8741"),
            (Some("10.0.0.7:1"), "10.0.0.7:1"),
            (Some("b.example"), "b.example:8741"),
            (Some("b.example:1"), "b.example:1"),
            (Some("::1"), "[::1]:8741"),
            (Some("[::1]:1"), "[::1]:1"),
        ] {
            assert_eq!(advertised(listens_at, local, 8741), expected);
        }
        assert_eq!(advertised(None, "::1".parse().unwrap(), 1), "[::1]:1");
    }
}
