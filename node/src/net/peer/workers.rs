//! The connections of workers, up to the stream that [`crate::net::gateway`] and [`crate::net::worker::connection`] use.
//!
//! A worker dials the peer port, and sends three bytes before its TLS handshake. So a server tells it from a
//! peer at once: thousands of workers that reconnect take none of the peers' connections, and none gets a
//! peer's large buffers. After [`JOIN`] come the messages of [`super::join`], with a `WorkerRequest`.

use std::{io, net::IpAddr, time::Duration};

use capstan_model::{
    cluster::members::{JoinToken, KeyHash},
    ids::NodeId,
    machine::versions,
};
use capstan_raft_store::{handle::ClusterHandle, peer::JoinResult};
use futures::future::{BoxFuture, FutureExt};
use rand::seq::SliceRandom;
use tokio::{io::AsyncWriteExt, net::TcpStream, sync::Semaphore, time::timeout};
use tokio_rustls::{client, server};
use tracing::debug;

use super::{
    connect::{self, ConnectError},
    hello::{HelloError, receive, refuse},
    join::{self, AttemptError, JoinError},
    message::{Message, WorkerApplicant},
    proof::TlsFacts,
    secure::Tls,
    turns::Turns,
};
use crate::net::{
    frame::Frames,
    gateway::{Gateway, Stream},
    resolver::Resolver,
    tls::NodeKey,
    worker::{
        admission::{self, Application},
        connection::Dialer,
    },
};

/// The first bytes of a worker's connection to a gateway. Neither TLS nor a plain hello begins like this.
pub(super) const WORK: [u8; 3] = *b"cw1";
/// The first bytes of a machine that wants to become a worker.
pub(super) const JOIN: [u8; 3] = *b"cj1";

/// The most TLS handshakes with workers at a time.
const HANDSHAKES_MAX: usize = 64;
/// The longest wait for a handshake permit. After it, the worker would give up before the handshake is complete.
const HANDSHAKE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Opens the connections of one worker.
#[derive(Clone)]
pub struct TlsDialer {
    tls: Tls,
    resolver: Resolver,
}

impl TlsDialer {
    pub fn new(key: &NodeKey, resolver: Resolver) -> Self {
        Self { tls: Tls::new(key), resolver }
    }

    /// Makes this machine a worker of the cluster that issued `token`. Returns its id with the servers, and
    /// the address from which it has reached them. If a response is lost, the next call returns the same id.
    ///
    /// # Errors
    /// No address of the token has a server that accepts this machine.
    pub async fn join(&self, token: &JoinToken, name: &str) -> Result<(JoinResult, IpAddr), JoinError> {
        let mut addresses = token.addresses.clone();
        // Thousands of machines may have the same token, so spread them over its servers.
        addresses.shuffle(&mut rand::rng());
        join::try_each_address(addresses, |address| self.request_admission(address, token, name, None)).await
    }

    /// Asks the server at `address` for the present servers, as the worker `node`. Leaves the token unused.
    pub(crate) async fn find_servers(
        &self,
        address: String,
        token: &JoinToken,
        node: NodeId,
    ) -> Result<JoinResult, JoinError> {
        let no_name = "";
        let admission = self.request_admission(address.clone(), token, no_name, Some(node)).await;
        admission.map(|(joined, _local_ip)| joined).map_err(|error| match error {
            AttemptError::Refused { reason } => JoinError::Refused { address, reason },
            error => JoinError::NoAnswer { tried: vec![format!("{address}: {error}")] },
        })
    }

    /// Asks the server at `address` to admit this machine as a worker, or only for the servers if it is `known_as` one
    /// already. Returns the result, and the local IP address of the connection.
    async fn request_admission(
        &self,
        address: String,
        token: &JoinToken,
        name: &str,
        known_as: Option<NodeId>,
    ) -> Result<(JoinResult, IpAddr), AttemptError> {
        let (mut socket, secured) = self.connect(&address, JOIN).await?;
        let (tcp, _) = socket.get_ref();
        let local = tcp.local_addr().map_err(HelloError::Unsent)?;
        let applicant =
            WorkerApplicant { secret: token.secret, name: name.into(), newest: versions::NEWEST, known_as };
        let joined =
            join::request_admission(&mut socket, &secured, token, Message::WorkerRequest(applicant)).await?;
        Ok((joined, local.ip()))
    }

    /// Opens a TLS connection to a server. The bytes `purpose`, [`WORK`] or [`JOIN`], precede the handshake.
    async fn connect(
        &self,
        address: &str,
        purpose: [u8; 3],
    ) -> Result<(client::TlsStream<TcpStream>, TlsFacts), ConnectError> {
        let mut tcp = connect::plain(address, &self.resolver).await?;
        let handshake = async {
            tcp.write_all(&purpose).await?;
            self.tls.connect_on(tcp).await
        };
        handshake.await.map_err(|source| {
            let source = if connect::is_closed(&source) {
                io::Error::other("it closed the connection: it may be busy, or run a binary without workers")
            } else {
                source
            };
            ConnectError::Encrypt { address: address.to_owned(), source }
        })
    }
}

impl Dialer for TlsDialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<(Box<dyn Stream>, KeyHash)>> {
        let this = self.clone();
        let address = address.to_owned();
        async move {
            let (socket, secured) = this.connect(&address, WORK).await.map_err(io::Error::other)?;
            Ok((Box::new(socket) as Box<dyn Stream>, secured.peer))
        }
        .boxed()
    }
}

/// Accepts the connections of workers on a server.
pub struct WorkerPort {
    cluster: ClusterHandle,
    gateway: Gateway,
    connections: Semaphore,
    handshakes: Semaphore,
    turns: Turns,
}

impl WorkerPort {
    pub fn new(cluster: ClusterHandle, gateway: Gateway, connections_max: usize) -> Self {
        let connections = Semaphore::new(connections_max);
        let handshakes = Semaphore::new(HANDSHAKES_MAX);
        Self { cluster, gateway, connections, handshakes, turns: Turns::new() }
    }

    /// Serves a connection that began with `purpose`, until it ends.
    pub(super) async fn serve(&self, tcp: TcpStream, purpose: [u8; 3], tls: &Tls) -> Result<(), HelloError> {
        let refused = |reason: &str| HelloError::Refused { reason: reason.to_owned() };
        let _connection_permit = self.connections.try_acquire().map_err(|_full| {
            refused("this server has no file descriptor for another worker: raise LimitNOFILE= or ulimit -Hn")
        })?;
        let handshake_permit = timeout(HANDSHAKE_WAIT_MAX, self.handshakes.acquire()).await;
        let handshake_permit =
            handshake_permit.map_err(|_late| refused("too many workers connect at once: they try again"))?;
        // The boxes keep handshake and join out of the task, which lives as long as the connection.
        let (socket, secured) = Box::pin(tls.accept_on(tcp)).await.map_err(HelloError::Unencrypted)?;
        drop(handshake_permit);

        let socket = Box::new(socket);
        if purpose == JOIN {
            let node = Box::pin(self.admit(socket, &secured)).await?;
            debug!(%node, "a worker joined the cluster through this node");
        } else {
            self.turns.run(self.gateway.serve(socket, secured.peer)).await;
        }
        Ok(())
    }

    /// Runs the server's side of a worker's join: proves that it knows the invitation, checks the secret, and sends the
    /// decision of the cluster. Returns the id of the worker.
    async fn admit(
        &self,
        mut socket: Box<server::TlsStream<TcpStream>>,
        secured: &TlsFacts,
    ) -> Result<NodeId, HelloError> {
        let socket = &mut socket;
        let mut frames = Frames::default();
        let Message::Join { invitation } = receive(socket, &mut frames).await? else {
            return refuse(socket, "the id of an invitation comes first".to_owned()).await;
        };
        let hash = join::prove(socket, secured, admission::invitation(&self.cluster, invitation)).await?;
        let Message::WorkerRequest(applicant) = receive(socket, &mut frames).await? else {
            return refuse(socket, "the request of a worker comes next".to_owned()).await;
        };
        let WorkerApplicant { secret, name, newest, known_as } = applicant;
        join::check_secret(socket, &hash, &secret).await?;
        let application = Application { invitation, hash, key: secured.peer, name, newest, known_as };
        join::send_admission(socket, admission::admit(&self.cluster, application).await).await
    }
}
