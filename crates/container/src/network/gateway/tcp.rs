//! Relays outgoing TCP connections.
//!
//! The relay holds a SYN back until the server has accepted its own connection, so `connect` fails in the container as
//! it would on the machine. It then returns the SYN to the kernel, whose transparent socket completes the handshake.

use std::{
    collections::HashMap,
    net::{SocketAddr, SocketAddrV4},
    sync::{Arc, Mutex, MutexGuard, Once, PoisonError},
    time::Duration,
};

use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, oneshot},
    time::{sleep, timeout},
};

use super::{
    Link,
    outgoing::{Outgoing, Uploads},
};
use crate::{
    failure::report,
    relay::{self, ACCEPT_PAUSE},
};

/// The longest wait for the container to complete its handshake. It may have given up meanwhile.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(5);

/// The segment with which the container opens a connection.
#[derive(Clone, Copy)]
pub(super) struct Syn {
    pub(super) source_port: u16,
    pub(super) server: SocketAddrV4,
    pub(super) sequence: u32,
}

/// The outgoing connections of one container.
pub(super) struct TcpRelay {
    link: Arc<Link>,
    uploads: Arc<Uploads>,
    /// By the port of the container, and the server.
    attempts: Mutex<HashMap<(u16, SocketAddr), Attempt>>,
    permits: Arc<Semaphore>,
    connections_max: usize,
    limit_warning: Once,
}

/// A connection from its first SYN to its end.
struct Attempt {
    sequence: u32,
    /// Set between the server's handshake and that of the container.
    waiting: Option<oneshot::Sender<TcpStream>>,
}

impl Syn {
    fn key(self) -> (u16, SocketAddr) {
        (self.source_port, self.server.into())
    }
}

impl TcpRelay {
    pub(super) fn start(
        link: Arc<Link>,
        listener: TcpListener,
        uploads: Arc<Uploads>,
        connections_max: usize,
    ) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(connections_max));
        let relay = Self {
            link,
            uploads,
            attempts: Mutex::default(),
            permits,
            connections_max,
            limit_warning: Once::new(),
        };
        let relay = Arc::new(relay);
        tokio::spawn(Arc::clone(&relay).accept_all(listener));
        relay
    }

    /// Returns whether the container has sent this SYN before. If so, and the server has accepted the connection, the
    /// SYN goes to the kernel again.
    pub(super) fn handle_retransmission(&self, syn: Syn, packet: &[u8]) -> bool {
        let Some(is_waiting) = self.with_attempt(syn, |attempt| attempt.waiting.is_some()) else {
            return false;
        };
        if is_waiting {
            self.link.device.write(packet);
        }
        true
    }

    /// Relays the connection of a new SYN in a background task. At the connection limit, responds with a reset.
    pub(super) fn connect(self: &Arc<Self>, syn: Syn, packet: &[u8]) {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            let warning = format!(
                "warning: {} outgoing connections are open, so further ones are refused",
                self.connections_max
            );
            self.limit_warning.call_once(|| report(warning));
            return self.link.send_reset(packet);
        };
        self.attempts().insert(syn.key(), Attempt { sequence: syn.sequence, waiting: None });
        let relay = Arc::clone(self);
        let packet = packet.to_vec();
        tokio::spawn(async move {
            relay.relay(syn, packet).await;
            // The container may use the port again by now.
            let is_latest_attempt = relay.with_attempt(syn, |_| ()).is_some();
            if is_latest_attempt {
                relay.attempts().remove(&syn.key());
            }
            drop(permit);
        });
    }

    /// Connects to the server, then hands the SYN to the kernel so that the container's handshake completes, and copies
    /// data in both directions. Gives up if a later SYN has replaced this one.
    async fn relay(&self, syn: Syn, packet: Vec<u8>) {
        let server = match TcpStream::connect(syn.server).await {
            Ok(server) => server,
            Err(error) => return self.link.report_failure(&error, &packet),
        };
        let mut server = Outgoing::new(server, &self.uploads);
        let (sender, accepted) = oneshot::channel();
        if self.with_attempt(syn, |attempt| attempt.waiting = Some(sender)).is_none() {
            return;
        }
        self.link.device.write(&packet);
        drop(packet);
        if let Ok(Ok(mut client)) = timeout(HANDSHAKE_WAIT, accepted).await {
            relay::pass(&mut client, &mut server).await;
        }
    }

    /// Hands each connection of the container to the attempt that waits for it, and resets it if there is none.
    async fn accept_all(self: Arc<Self>, listener: TcpListener) {
        loop {
            let Ok((client, source)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            // A transparent socket has the address that was called.
            let Ok(server) = client.local_addr() else { continue };
            let waiting =
                self.attempts().get_mut(&(source.port(), server)).and_then(|attempt| attempt.waiting.take());
            let unclaimed = match waiting {
                Some(sender) => sender.send(client).err(),
                None => Some(client),
            };
            if let Some(client) = unclaimed {
                relay::reset(&client);
            }
        }
    }

    /// `None` if the SYN is new, or a later one has replaced it.
    fn with_attempt<T>(&self, syn: Syn, work: impl FnOnce(&mut Attempt) -> T) -> Option<T> {
        self.attempts().get_mut(&syn.key()).filter(|attempt| attempt.sequence == syn.sequence).map(work)
    }

    fn attempts(&self) -> MutexGuard<'_, HashMap<(u16, SocketAddr), Attempt>> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
