//! Asks the kernel whether a server listens, without a connection to it; see sock_diag(7).

use std::{io::Read, net::SocketAddrV4};

use nix::libc;
use socket2::{Socket, Type};

const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// The listening TCP sockets of one network namespace.
pub(crate) struct Listeners(Option<Socket>);

impl Listeners {
    /// Those in the namespace of this thread.
    pub(crate) fn here() -> Self {
        let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
        Self(Socket::new(libc::AF_NETLINK.into(), Type::DGRAM.nonblocking(), protocol).ok())
    }

    /// Whether a connection to one of the addresses would be accepted; `None` if the machine forbids the question.
    pub(crate) fn has_any(&self, addresses: &[SocketAddrV4]) -> Option<bool> {
        let mut socket = self.0.as_ref()?;
        for address in addresses {
            let mut response = [0; 512];
            socket.send(&lookup(address)).and_then(|_| socket.read(&mut response)).ok()?;
            let message_type = &response[4..6];
            if message_type == SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
                return Some(true);
            }
            let error_code = &response[16..20];
            if error_code != (-libc::ENOENT).to_ne_bytes() {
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
