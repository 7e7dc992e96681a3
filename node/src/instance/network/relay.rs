//! `capstan __relay`: connects host ports to the ports in an instance's network.
//!
//! Each instance with ports has a relay. It ends with the instance, and works even while the node hangs.
//! First it listens in the network of the machine. Then it moves into that of the instance, where it makes
//! all its connections. It writes a byte to a pipe when it is ready.
//!
//! It connects from the address of its caller (`IP_TRANSPARENT`), because many servers trust 127.0.0.1.

use std::{
    convert::Infallible,
    env,
    fs::OpenOptions,
    io::{self, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use capstan_guardian::network;
use futures::future::select_all;
use nix::sys::{
    prctl,
    resource::{Resource, getrlimit, setrlimit},
    signal::{SigSet, Signal},
    socket::{setsockopt, sockopt},
};
use tokio::{io::copy_bidirectional_with_sizes, net, sync::Semaphore, time::sleep};

use super::{ADDRESS, GATEWAY};
use crate::instance::ports::PortMapping;

/// The first argument of this program for a relay.
pub const ARGUMENT: &str = "__relay";

/// The most connections at the same time. Others wait until one ends.
const CONNECTIONS_MAX: usize = 1_024;
/// The number of descriptors for everything but connections.
const OTHER_DESCRIPTORS: u64 = 64;
/// The size of the buffer for each direction.
const BUFFER_BYTES: usize = 16 * 1024;
/// The pause after a failed accept. Usually the process has no free descriptor or memory then.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The time until a silent caller is probed.
const KEEP_ALIVE_SECS: u32 = 60;

/// The task of a relay.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Order {
    /// The path of the instance's network.
    pub(crate) network: PathBuf,
    /// The address to listen on, in the network of the machine.
    pub(crate) listen: IpAddr,
    /// The path of the pipe for the byte.
    pub(crate) ready: PathBuf,
    pub(crate) ports: Vec<PortMapping>,
}

impl Order {
    /// The arguments after [`ARGUMENT`].
    pub(crate) fn to_args(&self) -> Vec<String> {
        let path = |path: &Path| path.to_string_lossy().into_owned();
        let place = [path(&self.network), self.listen.to_string(), path(&self.ready)];
        let ports = self.ports.iter().map(|port| format!("{}:{}", port.host, port.container));
        place.into_iter().chain(ports).collect()
    }

    fn from_args(mut args: impl Iterator<Item = String>) -> Option<Self> {
        let (network, listen, ready) = (args.next()?.into(), args.next()?.parse().ok()?, args.next()?.into());
        let port = |arg: String| {
            let (host, container) = arg.split_once(':')?;
            Some(PortMapping { host: host.parse().ok()?, container: container.parse().ok()? })
        };
        let ports: Vec<_> = args.map(port).collect::<Option<_>>()?;
        (!ports.is_empty()).then_some(Self { network, listen, ready, ports })
    }
}

/// Runs `capstan __relay`. Returns only if it fails, and writes the reason to standard output.
pub fn main() -> ExitCode {
    let failed = match Order::from_args(env::args().skip(2)) {
        Some(order) => match relay(&order) {
            Ok(never) => match never {},
            Err((attempt, error)) => format!("{attempt}: {error}"),
        },
        None => format!("capstan {ARGUMENT} is for capstan's own use"),
    };
    println!("{failed}");
    ExitCode::FAILURE
}

/// The attempt, and its error.
type Failed = (String, io::Error);

fn relay(order: &Order) -> Result<Infallible, Failed> {
    let failed = |attempt: &'static str| move |error| (attempt.to_owned(), error);
    // Without this, lists of processes show "exe", because it was executed through /proc/self/exe.
    let _ = prctl::set_name(c"capstan-relay");
    // This signal restarts a node. `pkill -USR1 capstan` sends it to relays too.
    let _ = SigSet::from(Signal::SIGUSR1).thread_block();
    let connections = allow_connections().map_err(failed("allowing descriptors"))?;
    let listeners = listen(order)?;
    // One thread, so that the whole process moves to the instance's network below.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(failed("starting"))?;
    network::enter(&order.network).map_err(failed("entering the network of the instance"))?;
    report_ready(&order.ready).map_err(failed("reporting that it listens"))?;
    runtime.block_on(serve(listeners, connections)).map_err(failed("listening"))
}

/// Raises its limit of descriptors as far as possible. Returns the number of connections that it allows.
fn allow_connections() -> io::Result<usize> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let pairs = usize::try_from(most.saturating_sub(OTHER_DESCRIPTORS) / 2).unwrap_or(usize::MAX);
    Ok(pairs.clamp(1, CONNECTIONS_MAX))
}

/// A host port, and the possible addresses of the port inside, the likeliest first.
type Relayed = (TcpListener, Arc<[SocketAddr]>);

/// Listens on all host ports.
fn listen(order: &Order) -> Result<Vec<Relayed>, Failed> {
    let one = |port: &PortMapping| {
        let address = SocketAddr::new(order.listen, port.host);
        let listening = TcpListener::bind(address).and_then(|listener| {
            listener.set_nonblocking(true)?;
            let inside = [Ipv4Addr::LOCALHOST, ADDRESS].map(|host| SocketAddr::from((host, port.container)));
            Ok((listener, Arc::from(inside)))
        });
        listening.map_err(|error| (format!("listening on {address}"), error))
    };
    order.ports.iter().map(one).collect()
}

fn report_ready(pipe: &Path) -> io::Result<()> {
    OpenOptions::new().write(true).open(pipe)?.write_all(b"!")
}

/// Serves all listeners. There is at least one.
async fn serve(listeners: Vec<Relayed>, connections: usize) -> io::Result<Infallible> {
    let permits = Arc::new(Semaphore::new(connections));
    let accepting = listeners.into_iter().map(|(listener, inside)| {
        let listener = net::TcpListener::from_std(listener)?;
        Ok(Box::pin(accept_all(listener, inside, socket_of, Arc::clone(&permits))))
    });
    let (never, ..) = select_all(accepting.collect::<io::Result<Vec<_>>>()?).await;
    Ok(never)
}

/// Serves one listener. A caller beyond the bound waits until another one has left. Later callers wait in the
/// queue of the kernel. `socket_of` makes the socket that stands for a caller inside.
async fn accept_all(
    listener: net::TcpListener,
    inside: Arc<[SocketAddr]>,
    socket_of: SocketOf,
    permits: Arc<Semaphore>,
) -> Infallible {
    loop {
        match listener.accept().await {
            Ok((outside, caller)) => {
                let inside = Arc::clone(&inside);
                let permit =
                    Arc::clone(&permits).acquire_owned().await.expect("the semaphore is never closed");
                tokio::spawn(async move {
                    pass(outside, connect(&inside, caller.ip(), socket_of).await).await;
                    drop(permit);
                });
            }
            // The listener still works: the caller has gone, or a resource is short for a moment.
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

type SocketOf = fn(IpAddr) -> io::Result<net::TcpSocket>;

/// A socket with the address under which the instance sees a caller.
fn socket_of(caller: IpAddr) -> io::Result<net::TcpSocket> {
    let socket = net::TcpSocket::new_v4()?;
    setsockopt(&socket, sockopt::IpTransparent, &true)?;
    socket.bind((seen_as(caller), 0).into())?;
    Ok(socket)
}

fn seen_as(caller: IpAddr) -> Ipv4Addr {
    match caller.to_canonical() {
        IpAddr::V4(caller) if !caller.is_loopback() && caller != ADDRESS => caller,
        _ => GATEWAY,
    }
}

/// Connects to the first address at which a process listens.
async fn connect(inside: &[SocketAddr], caller: IpAddr, socket_of: SocketOf) -> Option<net::TcpStream> {
    for address in inside {
        if let Ok(stream) = socket_of(caller).ok()?.connect(*address).await {
            return Some(stream);
        }
    }
    None
}

/// Copies bytes both ways until both sides have ended their streams. One side may end earlier than the other.
async fn pass(mut outside: net::TcpStream, inside: Option<net::TcpStream>) {
    watch(&outside);
    let Some(mut inside) = inside else {
        // Without a relay the caller would get the same: a reset, because no process listens.
        return reset(&outside);
    };
    let _ = inside.set_nodelay(true);
    if copy_bidirectional_with_sizes(&mut outside, &mut inside, BUFFER_BYTES, BUFFER_BYTES).await.is_err() {
        // One connection broke. The other side must not take that for the end of a stream.
        reset(&outside);
        reset(&inside);
    }
}

/// Finds callers that have vanished, so that they do not hold their place for ever. The connection also works
/// without these options.
fn watch(outside: &net::TcpStream) {
    let _ = outside.set_nodelay(true);
    let _ = setsockopt(outside, sockopt::TcpKeepIdle, &KEEP_ALIVE_SECS);
    let _ = setsockopt(outside, sockopt::KeepAlive, &true);
}

/// Makes a connection end with a reset when it is dropped.
fn reset(stream: &net::TcpStream) {
    // If this fails, it ends like a complete stream.
    let _ = stream.set_zero_linger();
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
    };

    use super::*;

    #[test]
    fn orders_survive_as_arguments() {
        let order = Order {
            network: "/proc/7/fd/9".into(),
            listen: Ipv4Addr::UNSPECIFIED.into(),
            ready: "/proc/7/fd/10".into(),
            ports: vec![PortMapping { container: 8080, host: 61_001 }],
        };
        assert_eq!(Order::from_args(order.to_args().into_iter()), Some(order));
        for line in ["", "/n", "/n somewhere /r 1:2", "/n ::1 /r", "/n ::1 /r 1", "/n ::1 /r 1:x"] {
            let args = line.split_ascii_whitespace().map(str::to_owned);
            assert_eq!(Order::from_args(args), None, "{line}");
        }
    }

    #[test]
    fn no_caller_is_seen_as_the_instance_itself() {
        let seen = |caller: &str| seen_as(caller.parse().unwrap());
        assert_eq!(["10.0.0.7", "::ffff:10.0.0.7"].map(seen), [Ipv4Addr::new(10, 0, 0, 7); 2]);
        let others = ["127.0.0.1", "127.8.0.1", "::1", "::ffff:127.0.0.1", "2001:db8::7", "169.254.64.1"];
        assert_eq!(others.map(seen), [GATEWAY; 6]);
    }

    /// Starts a relay in the network of the test. Returns its address, and the listener that it connects to.
    async fn relayed(connections: usize) -> (SocketAddr, net::TcpListener) {
        let inside = net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let outside = net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (address, target) = (outside.local_addr().unwrap(), inside.local_addr().unwrap());
        let plain: SocketOf = |_| net::TcpSocket::new_v4();
        tokio::spawn(accept_all(outside, [target].into(), plain, Arc::new(Semaphore::new(connections))));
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
        server.write_all(b"answer").await.unwrap();
        drop(server);
        let mut answer = String::new();
        caller.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "answer");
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
