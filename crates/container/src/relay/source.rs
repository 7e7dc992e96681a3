//! Gives the relay's sockets the addresses of their callers (`IP_TRANSPARENT`), because many servers trust 127.0.0.1.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    os::fd::AsFd,
    sync::atomic::{AtomicU16, Ordering},
};

use nix::sys::socket::{setsockopt, sockopt};
use ring::digest::{SHA256, digest};
use tokio::net::{TcpSocket, TcpStream};

/// The relay takes its ports from here on, above the kernel's ephemeral ports. So it leaves those to the server.
const FIRST_PORT: u16 = 61_000;
/// After so many ports in use, the kernel chooses one.
const PORT_TRIES: usize = 3;

/// The address at which a server sees a caller. Callers on loopback, with a private IPv6 address or with the server's `own`
/// address appear as `gateway`.
pub fn seen_address(caller: IpAddr, own: Ipv4Addr, gateway: Ipv4Addr) -> Ipv4Addr {
    seen_as(caller, own).unwrap_or(gateway)
}

/// Binds a socket to the address `seen`, which need not be local.
///
/// # Errors
/// This process does not administer the socket's network namespace, or the port is in use.
pub(crate) fn impersonate(socket: &impl AsFd, seen: Ipv4Addr, port: u16) -> io::Result<()> {
    setsockopt(socket, sockopt::IpTransparent, &true)?;
    Ok(rustix::net::bind(socket, &SocketAddr::from((seen, port)))?)
}

/// Connects to a server from the address `seen`.
///
/// It first tries source ports of its own choice, because a socket that names its port may take over a connection in
/// TIME_WAIT. A port that the kernel chooses stays blocked for a minute, which allows only 470 short calls a second.
///
/// # Errors
/// The server refuses the connection, or `new_socket` fails.
pub async fn connect_from(
    seen: Ipv4Addr,
    server: SocketAddrV4,
    new_socket: impl Fn() -> io::Result<TcpSocket>,
) -> io::Result<TcpStream> {
    let connect = async |port: u16| {
        let socket = new_socket()?;
        socket.set_reuseaddr(true)?;
        setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
        impersonate(&socket, seen, port)?;
        socket.connect(server.into()).await
    };
    for _ in 0..PORT_TRIES {
        match connect(next_port()).await {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::AddrNotAvailable) => {}
            connected => return connected,
        }
    }
    let kernel_chosen_port = 0;
    connect(kernel_chosen_port).await
}

fn next_port() -> u16 {
    static COUNT: AtomicU16 = AtomicU16::new(0);
    /// A power of two, so that the count may wrap.
    const PORTS: u16 = 4_096;
    FIRST_PORT + COUNT.fetch_add(1, Ordering::Relaxed) % PORTS
}

/// Returns the IPv4 address that stands for a caller, or `None` if the caller appears as the gateway.
fn seen_as(caller: IpAddr, own: Ipv4Addr) -> Option<Ipv4Addr> {
    match caller.to_canonical() {
        IpAddr::V4(caller) if !caller.is_loopback() && caller != own => Some(caller),
        // A public address (2000::/3) must not pass a rule for private ones. Each /64 gets one of 240.0.0.0/5, which no
        // real caller has. CDNs do the same for servers without IPv6.
        IpAddr::V6(caller) if caller.segments()[0] >> 13 == 1 => {
            let hash = digest(&SHA256, &caller.octets()[..8]);
            let [first, b, c, d] = *hash.as_ref().first_chunk()?;
            Some(Ipv4Addr::new(240 | (first & 7), b, c, d))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_caller_is_seen_as_the_server_itself() {
        let seen = |caller: &str| seen_as(caller.parse().unwrap(), Ipv4Addr::new(10, 0, 0, 1));
        assert_eq!(["10.0.0.7", "::ffff:10.0.0.7"].map(seen), [Some(Ipv4Addr::new(10, 0, 0, 7)); 2]);
        let others = ["127.0.0.1", "127.8.0.1", "::1", "::ffff:127.0.0.1", "fd00::7", "10.0.0.1"];
        assert_eq!(others.map(seen), [None; 6]);
        let [one, same, other] = ["2001:db8::7", "2001:db8::8", "2001:db8:1::7"].map(|it| seen(it).unwrap());
        assert!(one == same && one != other && one.octets()[0] >= 240, "{one} {other}");
    }
}
