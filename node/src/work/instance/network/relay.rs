//! `capstan __relay`: connects host ports to the ports in an instance's network.
//!
//! Each instance with ports has a relay. It ends with the instance, and works even while the node hangs.
//! First it listens in the network of the machine. Then it moves into that of the instance, where it makes
//! all its connections. It writes a byte to a pipe when it is ready.
//!
//! It connects from the address of its caller (`IP_TRANSPARENT`), because many servers trust 127.0.0.1.

use std::{
    convert::Infallible,
    fs::OpenOptions,
    io::{self, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use capstan_container::relay::{RelayedPort, allow_connections, connect_from, seen_address};
use capstan_guardian::network;
use futures::future::select_all;
use nix::sys::{
    prctl,
    signal::{SigSet, Signal},
};
use serde::{Deserialize, Serialize};
use tokio::{net, sync::Semaphore};

use super::{ADDRESS, GATEWAY};
use crate::work::{helper, instance::ports::PortMapping};

/// The request to `capstan __relay`, the helper process that forwards host ports into an instance's network.
#[derive(Serialize, Deserialize)]
pub(crate) struct RelayOrder {
    /// The path of the instance's network.
    pub(crate) network: PathBuf,
    /// The address to listen on, in the network of the machine.
    pub(crate) listen: IpAddr,
    /// The path of the pipe for the byte.
    pub(crate) ready: PathBuf,
    pub(crate) ports: Vec<PortMapping>,
}

/// Runs `capstan __relay`. Returns only if it fails.
pub fn main() -> ExitCode {
    helper::serve(|order| {
        let Err((attempt, error)) = relay(&order);
        helper::fail(1, format!("{attempt}: {error}")).into()
    })
}

/// The attempt, and its error.
type RelayFailure = (String, io::Error);

/// Listens on the host ports, enters the instance's network, and forwards connections. Returns only on failure.
fn relay(order: &RelayOrder) -> Result<Infallible, RelayFailure> {
    let failed = |attempt: &'static str| move |error| (attempt.to_owned(), error);
    // Without this, lists of processes show "exe", because it was executed through /proc/self/exe.
    let _ = prctl::set_name(c"capstan-relay");
    // This signal restarts a node. `pkill -USR1 capstan` sends it to relays too.
    let _ = SigSet::from(Signal::SIGUSR1).thread_block();

    let connections_max = allow_connections().map_err(failed("allowing descriptors"))?;
    let listeners = listen(order)?;

    // One thread, so that the whole process moves to the instance's network below.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(failed("starting"))?;
    network::enter(&order.network).map_err(failed("entering the network of the instance"))?;
    report_ready(&order.ready).map_err(failed("reporting that it listens"))?;
    runtime.block_on(serve(listeners, connections_max)).map_err(failed("listening"))
}

/// Listens on all host ports of the order. Returns each listener with the container port that it relays to.
fn listen(order: &RelayOrder) -> Result<Vec<(TcpListener, u16)>, RelayFailure> {
    let bind_port = |port: &PortMapping| {
        let address = SocketAddr::new(order.listen, port.host);
        let listening = TcpListener::bind(address).map(|listener| (listener, port.container));
        listening.map_err(|error| (format!("listening on {address}"), error))
    };
    order.ports.iter().map(bind_port).collect()
}

fn report_ready(pipe: &Path) -> io::Result<()> {
    OpenOptions::new().write(true).open(pipe)?.write_all(b"!")
}

/// Forwards the connections of each listener to its port in the instance, at most `connections_max` at once. There
/// must be at least one listener.
async fn serve(listeners: Vec<(TcpListener, u16)>, connections_max: usize) -> io::Result<Infallible> {
    let permits = Arc::new(Semaphore::new(connections_max));
    let accept_loops = listeners.into_iter().map(|(listener, port)| {
        let targets = [Ipv4Addr::LOCALHOST, ADDRESS].map(|host| SocketAddrV4::new(host, port));
        Ok(Box::pin(RelayedPort::new(listener, targets.into())?.serve(Arc::clone(&permits), connect)))
    });
    let (never, ..) = select_all(accept_loops.collect::<io::Result<Vec<_>>>()?).await;
    Ok(never)
}

async fn connect(caller: IpAddr, server: SocketAddrV4) -> io::Result<net::TcpStream> {
    connect_from(seen_address(caller, ADDRESS, GATEWAY), server, net::TcpSocket::new_v4).await
}
