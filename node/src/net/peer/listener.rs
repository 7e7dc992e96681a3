//! Accepts the connections that other nodes dial.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use capstan_model::cluster::members::SERVERS_MAX;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tracing::{debug, info, warn};

use super::{
    PeerNetState,
    hello::{self, Caller, HelloError, ThisNode},
    log_limit::LogLimit,
    proof::TlsFacts,
    secure::FIRST_BYTES,
    serving::{self, EndOfService},
    socket,
    workers::{self, WorkerPort},
};
use crate::net::frame::{Frames, ReadError};

/// The most connections of peers at a time. Every other server keeps two to the leader. The rest lets the leader of
/// a full cluster still accept workers, and refuse a further server. `server::descriptors` reserves descriptors
/// for them.
const CONNECTIONS_MAX: usize = 2 * (SERVERS_MAX - 1) + 32;
/// The pause after a failed `accept`. Usually the process has no free file descriptor then.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The parts that all accepted connections share.
struct Port {
    shared: Arc<PeerNetState>,
    this: Arc<ThisNode>,
    workers: Option<WorkerPort>,
    log_limit: LogLimit,
}

/// Accepts and serves connections until the net is closed.
pub(super) async fn run(
    listener: TcpListener,
    shared: Arc<PeerNetState>,
    this: Arc<ThisNode>,
    workers: Option<WorkerPort>,
) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let closing = shared.closing.clone();
    let port = Arc::new(Port { shared, this, workers, log_limit: LogLimit::default() });
    while let Some(accepted) = closing.run_until_cancelled(accept(&listener, &connections)).await {
        match accepted {
            Ok((tcp, permit)) => {
                let port = Arc::clone(&port);
                tokio::spawn(async move {
                    port.shared.closing.run_until_cancelled(serve(tcp, permit, &port)).await;
                });
            }
            Err(error) => {
                warn!("cannot accept a connection of a peer: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn accept(
    listener: &TcpListener,
    connections: &Arc<Semaphore>,
) -> io::Result<(TcpStream, OwnedSemaphorePermit)> {
    let permit = Arc::clone(connections).acquire_owned().await.expect("the semaphore is never closed");
    let (tcp, _) = listener.accept().await?;
    Ok((tcp, permit))
}

async fn serve(tcp: TcpStream, permit: OwnedSemaphorePermit, port: &Port) {
    let address = tcp.peer_addr().map_or_else(|_| "unknown".to_owned(), |address| address.to_string());
    if let Err(error) = socket::prepare(&tcp) {
        debug!(address, "cannot set the options of a peer's connection: {error}");
        return;
    }
    match serve_by_first_bytes(tcp, permit, port, &address).await {
        // A connection that closes without a hello is a port scan, or the health check of a load balancer.
        Ok(()) | Err(HelloError::Unreadable(ReadError::Closed)) => {}
        Err(error) => {
            if let Some(suppressed) = port.log_limit.admit(&error.to_string(), Instant::now()) {
                warn!(address, suppressed, "closed a connection to the peer port: {error}");
            }
        }
    }
}

/// Serves a connection. Its first bytes show whether it is a worker's, or else whether it is encrypted.
async fn serve_by_first_bytes(
    mut tcp: TcpStream,
    permit: OwnedSemaphorePermit,
    port: &Port,
    address: &str,
) -> Result<(), HelloError> {
    let mut first_bytes = [0; FIRST_BYTES.len()];
    let read = timeout(hello::MESSAGE_TIMEOUT, tcp.read_exact(&mut first_bytes)).await;
    read.map_err(|_late| HelloError::Silent)?.map_err(|_closed| ReadError::Closed)?;
    match (first_bytes, &port.workers) {
        (workers::WORK | workers::JOIN, Some(workers)) => {
            // Workers have their own limit, and must not use up the connections of peers.
            drop(permit);
            workers.serve(tcp, first_bytes, &port.shared.tls).await
        }
        // The box keeps the large state of a peer's connection out of the task of each worker.
        _ => Box::pin(serve_peer(tcp, first_bytes, port, address)).await,
    }
}

/// Serves the connection of another server. `first` holds the bytes that were already read from it, which show
/// whether it begins with a TLS handshake.
async fn serve_peer(tcp: TcpStream, first: [u8; 3], port: &Port, address: &str) -> Result<(), HelloError> {
    if first == FIRST_BYTES {
        let (socket, secured) = port.shared.tls.accept(tcp).await.map_err(HelloError::Unencrypted)?;
        welcome_and_serve(socket, Frames::default(), Some(&secured), port, address).await
    } else {
        welcome_and_serve(tcp, Frames::after(&first), None, port, address).await
    }
}

/// Does the handshake, serves the calls of the peer until the connection ends, and logs why it has ended. Only a failed
/// handshake is an error.
async fn welcome_and_serve<S: AsyncRead + AsyncWrite + Unpin>(
    mut socket: S,
    mut frames: Frames,
    secured: Option<&TlsFacts>,
    Port { this, log_limit, .. }: &Port,
    address: &str,
) -> Result<(), HelloError> {
    let (channel, peer) = match this.welcome(&mut socket, &mut frames, secured).await? {
        Caller::Node(channel, peer) => (channel, peer),
        Caller::NewMember(node) => {
            info!(%node, address, "a machine joined the cluster through this node");
            return Ok(());
        }
    };

    let from = peer.identity.node;
    let encrypted = secured.is_some();
    debug!(peer = %from, incarnation = %peer.identity.incarnation, ?channel, address, encrypted, "peer connected");
    match serving::serve(socket, frames, &peer, this).await {
        EndOfService::Broken(broken) if broken.is_disconnect() => {
            debug!(peer = %from, ?channel, address, "peer disconnected");
        }
        // A node that its peers refuse tries again many times a second.
        end => {
            if let Some(suppressed) = log_limit.admit(&end.to_string(), Instant::now()) {
                warn!(peer = %from, ?channel, address, suppressed, "closed a peer's connection: {end}");
            }
        }
    }
    Ok(())
}
