//! A relayed port, which closes while its server has closed its own.
//!
//! A relay accepts a connection before it knows whether the server does. A proxy tries another instance after a refused
//! connection, but not after a reset one, because it has sent the request by then.

use std::{
    convert::Infallible,
    io,
    net::{self, IpAddr, Shutdown, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use socket2::SockRef;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Notify, Semaphore},
    time::{sleep, timeout},
};

use super::{ACCEPT_PAUSE, Listeners, accept_all, pass, reset};
use crate::network::BACKLOG;

/// While the server listens, and before it first does.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After it has closed its port.
const CLOSED_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A listening TCP port that is proxied to a server, and closes while that server does not listen.
pub struct RelayedPort {
    listener: net::TcpListener,
    /// The addresses at which the server may listen, the likeliest first.
    server: Arc<[SocketAddrV4]>,
    listeners: Listeners,
}

impl RelayedPort {
    /// Call it in the network namespace of the server.
    pub fn new(listener: net::TcpListener, server: Vec<SocketAddrV4>) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { listener, server: server.into(), listeners: Listeners::here() })
    }

    /// Relays each caller to the first address of the server that accepts it. Stops listening when the server closes
    /// its port, and resumes when it listens again. `connect` gets the caller's address and one of the server's.
    pub async fn serve<F: Future<Output = io::Result<TcpStream>> + Send>(
        self,
        permits: Arc<Semaphore>,
        connect: impl Fn(IpAddr, SocketAddrV4) -> F + Clone + Send + Sync + 'static,
    ) -> Infallible {
        let refused = Arc::new(Notify::new());
        let relay = |mut outside: TcpStream, caller| {
            let server = Arc::clone(&self.server);
            let connect = connect.clone();
            let refused = Arc::clone(&refused);
            async move {
                for address in server.iter() {
                    if let Ok(mut inside) = connect(caller, *address).await {
                        return pass(&mut outside, &mut inside).await;
                    }
                }
                refused.notify_one();
                reset(&outside);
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

    /// Waits until the server has listened and then stopped listening. `refused` triggers a poll at once. The port is
    /// open before the server first listens, so that its first caller never waits for a poll.
    async fn until_server_closes(&self, refused: &Notify) {
        for should_listen in [true, false] {
            while self.server_listens() != Some(should_listen) {
                let _ = timeout(POLL_INTERVAL, refused.notified()).await;
            }
        }
    }

    /// `None` if that is unknown. The port then stays open.
    fn server_listens(&self) -> Option<bool> {
        self.listeners.has_any(&self.server)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use super::*;

    #[tokio::test]
    async fn the_port_refuses_connections_while_its_server_does() {
        let outside = Ipv4Addr::new(127, 0, 0, 78);
        let inside = Ipv4Addr::new(127, 0, 0, 79);
        // Below the ephemeral ports, because a socket keeps only a port that it has named.
        let address = SocketAddr::from((outside, 20_120));
        let server = SocketAddrV4::new(inside, 20_120);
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
