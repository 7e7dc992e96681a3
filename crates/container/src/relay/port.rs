//! A relayed port, which closes while its server has closed its own.
//!
//! A relay accepts a connection before it knows whether the server does. A proxy tries another instance after a refused
//! connection, but not after a reset one, because it has sent the request by then.

use std::{
    convert::Infallible,
    io::{self, Read},
    net::{self, IpAddr, Shutdown, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use nix::libc;
use socket2::{SockRef, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Notify, Semaphore},
    time::{sleep, timeout},
};

use super::{ACCEPT_PAUSE, accept_all, pass};
use crate::network::BACKLOG;

/// While the server listens, and before it first does.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After it has closed its port.
const CLOSED_POLL_INTERVAL: Duration = Duration::from_millis(50);
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// A listening TCP port that is proxied to a server, and closes while that server does not listen.
pub struct RelayedPort {
    listener: net::TcpListener,
    /// The addresses at which the server may listen, the likeliest first.
    server: Arc<[SocketAddrV4]>,
    /// `None` if the machine forbids sock_diag(7). The port then stays open.
    diagnostics: Option<Socket>,
}

impl RelayedPort {
    /// Call it in the network namespace of the server.
    pub fn new(listener: net::TcpListener, server: Vec<SocketAddrV4>) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let (domain, protocol) = (libc::AF_NETLINK.into(), Some(libc::NETLINK_SOCK_DIAG.into()));
        let diagnostics = Socket::new(domain, Type::DGRAM.nonblocking(), protocol).ok();
        Ok(Self { listener, server: server.into(), diagnostics })
    }

    /// `connect` gets the address of a caller, and one of the server.
    pub async fn serve<F: Future<Output = io::Result<TcpStream>> + Send>(
        self,
        permits: Arc<Semaphore>,
        connect: impl Fn(IpAddr, SocketAddrV4) -> F + Clone + Send + Sync + 'static,
    ) -> Infallible {
        let refused = Arc::new(Notify::new());
        let relay = |outside, caller| {
            let (server, connect, refused) =
                (Arc::clone(&self.server), connect.clone(), Arc::clone(&refused));
            async move {
                for address in server.iter() {
                    if let Ok(inside) = connect(caller, *address).await {
                        return pass(outside, Some(inside)).await;
                    }
                }
                refused.notify_one();
                pass(outside, None).await;
            }
        };
        loop {
            // tokio would take the listener for closed for ever, so each period gets a new registration.
            let reopened = rustix::net::listen(&self.listener, BACKLOG).map_err(io::Error::from);
            let Ok(listener) = reopened.and_then(|()| TcpListener::from_std(self.listener.try_clone()?))
            else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            tokio::select! {
                never = accept_all(listener, Arc::clone(&permits), &relay) => match never {},
                () = self.until_server_closes(&refused) => {}
            }
            // The socket keeps its address, so `listen` needs no right to a low port.
            let _ = SockRef::from(&self.listener).shutdown(Shutdown::Read);
            while self.server_listens() == Some(false) {
                sleep(CLOSED_POLL_INTERVAL).await;
            }
        }
    }

    /// Before the server has listened once, the port is open. So its first caller never waits for a poll.
    async fn until_server_closes(&self, refused: &Notify) {
        for awaited in [true, false] {
            while self.server_listens() != Some(awaited) {
                let _ = timeout(POLL_INTERVAL, refused.notified()).await;
            }
        }
    }

    fn server_listens(&self) -> Option<bool> {
        let mut socket = self.diagnostics.as_ref()?;
        for address in self.server.iter() {
            let mut response = [0; 512];
            socket.send(&lookup(address)).and_then(|_| socket.read(&mut response)).ok()?;
            if response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
                return Some(true);
            } else if response[16..20] != (-libc::ENOENT).to_ne_bytes() {
                return None;
            }
        }
        Some(false)
    }
}

/// A `nlmsghdr` with an `inet_diag_req_v2`, which asks for the TCP socket that would get a connection to the address.
fn lookup(address: &SocketAddrV4) -> [u8; 72] {
    let mut request = [0; 72];
    request[..4].copy_from_slice(&72_u32.to_ne_bytes());
    request[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request[6..8].copy_from_slice(&(libc::NLM_F_REQUEST as u16).to_ne_bytes());
    request[16..18].copy_from_slice(&[libc::AF_INET as u8, libc::IPPROTO_TCP as u8]);
    request[24..26].copy_from_slice(&address.port().to_be_bytes());
    request[28..32].copy_from_slice(&address.ip().octets());
    // No cookie.
    request[64..].fill(0xff);
    request
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use super::*;

    #[tokio::test]
    async fn the_port_refuses_connections_while_its_server_does() {
        let (outside, inside) = (Ipv4Addr::new(127, 0, 0, 78), Ipv4Addr::new(127, 0, 0, 79));
        // Below the ephemeral ports, because a socket keeps only a port that it has named.
        let (address, server) = (SocketAddr::from((outside, 20_120)), SocketAddrV4::new(inside, 20_120));
        let mut listener = TcpListener::bind(server).await.unwrap();
        let port = RelayedPort::new(net::TcpListener::bind(address).unwrap(), vec![server]).unwrap();
        tokio::spawn(port.serve(Arc::new(Semaphore::new(9)), |_, server| TcpStream::connect(server)));
        let until = async |is_open: bool| {
            while TcpStream::connect(address).await.is_ok() != is_open {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let rounds = async {
            for _ in 0..2 {
                until(true).await;
                listener.accept().await.unwrap();
                drop(listener);
                until(false).await;
                listener = TcpListener::bind(server).await.unwrap();
            }
        };
        timeout(Duration::from_secs(60), rounds).await.expect("the port follows its server");
    }
}
