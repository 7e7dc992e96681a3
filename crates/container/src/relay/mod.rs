//! Relays TCP connections into another network namespace.

mod copy;
mod listeners;
mod port;
mod source;

use std::{convert::Infallible, io, net::IpAddr, sync::Arc, time::Duration};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::sleep,
};

pub(crate) use self::{
    copy::{Connection, pass},
    listeners::Listeners,
    source::impersonate,
};
pub use self::{
    port::RelayedPort,
    source::{connect_from, seen_address},
};
use crate::failure::report;

/// The most connections at the same time. Others wait until one ends.
const CONNECTIONS_MAX: usize = 20_000;
/// The number of descriptors for everything but connections.
const OTHER_DESCRIPTORS: u64 = 64;
/// The pause after a failed accept. Usually the process has no free descriptor or memory then.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The idle time until a peer is probed, and the time between two probes. Go has the same defaults.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// The unanswered probes that end a connection.
const PROBES: u32 = 9;

/// Raises the limit of descriptors as far as possible. Returns the number of connections that it allows.
///
/// # Errors
/// The limit cannot be changed.
pub fn allow_connections() -> io::Result<usize> {
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;
    let pairs = usize::try_from(hard_limit.saturating_sub(OTHER_DESCRIPTORS) / 2).unwrap_or(usize::MAX);
    Ok(pairs.clamp(1, CONNECTIONS_MAX))
}

/// Serves each caller in a task. A caller without a permit waits until another one has left. Later callers
/// wait in the queue of the kernel.
pub(crate) async fn accept_all<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    permits: Arc<Semaphore>,
    serve: impl Fn(TcpStream, IpAddr) -> F,
) -> Infallible {
    let connections_max = permits.available_permits();
    let mut has_warned = false;
    loop {
        match listener.accept().await {
            Ok((stream, caller)) => {
                if permits.available_permits() == 0 && !has_warned {
                    has_warned = true;
                    report(format_args!(
                        "warning: {connections_max} connections are open, so further callers wait"
                    ));
                }
                let permit = Arc::clone(&permits).acquire_owned().await;
                let serving = serve(stream, caller.ip());
                tokio::spawn(async move {
                    serving.await;
                    drop(permit);
                });
            }
            // The listener still works: the caller has gone, or a resource is short for a moment.
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// Relays between `caller` and `server`. If there is no server, resets the caller's connection, as a closed port would.
pub(crate) async fn pass_or_reset(mut caller: impl Connection, server: Option<impl Connection>) {
    match server {
        Some(mut server) => pass(&mut caller, &mut server).await,
        None => reset(caller.tcp()),
    }
}

/// Finds peers that have vanished, so that they do not hold their place for ever. The connection also works
/// without these options.
pub(crate) fn set_nodelay_and_keepalive(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = keep_alive(&SockRef::from(stream));
}

pub(crate) fn keep_alive(socket: &SockRef<'_>) -> io::Result<()> {
    let probes = TcpKeepalive::new().with_time(PROBE_INTERVAL).with_interval(PROBE_INTERVAL);
    socket.set_tcp_keepalive(&probes.with_retries(PROBES))
}

/// Makes a connection end with a reset when it is dropped.
pub(crate) fn reset(stream: &TcpStream) {
    // If this fails, it ends like a complete stream.
    let _ = stream.set_zero_linger();
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Starts a relay in the network of the test. Returns its address, and the listener that it connects to.
    async fn relayed(connections: usize) -> (SocketAddr, TcpListener) {
        let inside = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let outside = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = outside.local_addr().unwrap();
        let target = inside.local_addr().unwrap();
        tokio::spawn(accept_all(
            outside,
            Arc::new(Semaphore::new(connections)),
            move |caller, _| async move {
                pass_or_reset(caller, TcpStream::connect(target).await.ok()).await;
            },
        ));
        (address, inside)
    }

    #[tokio::test]
    async fn the_end_of_one_side_leaves_the_other_open() {
        let (address, inside) = relayed(1).await;
        let mut caller = TcpStream::connect(address).await.unwrap();
        let (mut server, _) = inside.accept().await.unwrap();
        caller.write_all(b"ask").await.unwrap();
        caller.shutdown().await.unwrap();
        let mut request = String::new();
        server.read_to_string(&mut request).await.unwrap();
        assert_eq!(request, "ask");
        server.write_all(b"response").await.unwrap();
        drop(server);
        let mut response = String::new();
        caller.read_to_string(&mut response).await.unwrap();
        assert_eq!(response, "response");
    }

    #[tokio::test]
    async fn a_broken_connection_resets_the_other_side() {
        let (address, inside) = relayed(1).await;
        let mut caller = TcpStream::connect(address).await.unwrap();
        let (server, _) = inside.accept().await.unwrap();
        server.set_zero_linger().unwrap();
        drop(server);
        let error = caller.read(&mut [0]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);

        drop(inside);
        let mut caller = TcpStream::connect(address).await.unwrap();
        let error = caller.read(&mut [0]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset, "no process listens inside");
    }

    #[tokio::test]
    async fn a_caller_that_still_writes_gets_the_response_before_the_reset_and_no_clean_end() {
        let (address, inside) = relayed(1).await;
        let (mut reader, mut writer) = TcpStream::connect(address).await.unwrap().into_split();
        let (mut server, _) = inside.accept().await.unwrap();
        let writing = tokio::spawn(async move {
            loop {
                if let Err(error) = writer.write_all(&[0; 4096]).await {
                    return error.kind();
                }
            }
        });
        server.read_u8().await.unwrap();
        server.write_all(b"too large").await.unwrap();
        server.set_zero_linger().unwrap();
        drop(server);
        // After a clean end, the error would be a broken pipe.
        assert_eq!(writing.await.unwrap(), io::ErrorKind::ConnectionReset);
        let mut response = [0; 9];
        reader.read_exact(&mut response).await.unwrap();
        assert_eq!(&response, b"too large");
    }

    #[tokio::test]
    async fn a_caller_beyond_the_bound_waits_for_its_turn() {
        let (address, inside) = relayed(1).await;
        let first = TcpStream::connect(address).await.unwrap();
        let (server, _) = inside.accept().await.unwrap();
        let mut second = TcpStream::connect(address).await.unwrap();
        second.write_all(b"second").await.unwrap();
        let early = tokio::time::timeout(Duration::from_millis(100), inside.accept()).await;
        assert!(early.is_err(), "two connections at the same time");
        drop((first, server));
        let (mut server, _) = inside.accept().await.unwrap();
        let mut received = [0; 6];
        server.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"second");
    }
}
