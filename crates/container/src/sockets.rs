//! Socket activation: a program gets its ports as listening sockets, as sd_listen_fds(3) describes.
//!
//! A starting program may accept connections before it can serve them. So the sockets demand the highest TTL
//! (RFC 5082) until its health check passes. The kernel drops other packets, and callers repeat their SYN.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    os::{
        fd::{AsRawFd, OwnedFd, RawFd},
        unix::process::CommandExt,
    },
    process::{self, Command},
    thread,
    time::Duration,
};

use nix::{
    errno::Errno,
    libc,
    sys::wait::waitpid,
    unistd::{ForkResult, fork},
};
use rustix::{
    io::fcntl_dupfd_cloexec,
    net::{AddressFamily, getsockname},
};
use serde::{Deserialize, Serialize};

use crate::network::{self, Transport};

/// The descriptor of the first socket.
const FIRST_FD: RawFd = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The listening sockets that a program gets through socket activation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sockets {
    /// By name. `[::]` stands for IPv4 too.
    pub addresses: BTreeMap<String, SocketAddr>,
    /// The address and the text of an HTTP request. Callers wait until it gets a status from 200 to 399.
    pub check: Option<(SocketAddr, String)>,
}

impl Sockets {
    /// Replaces this process with a program that has the sockets. It must have only one thread.
    ///
    /// # Errors
    /// It returns only with an error.
    #[expect(unsafe_code, reason = "a thread would not outlive the exec")]
    pub fn exec(&self, command: &mut Command) -> io::Result<std::convert::Infallible> {
        let sockets = self.listen()?;
        // SAFETY: this process has one thread, and so has its child.
        let ForkResult::Parent { child } = unsafe { fork() }? else {
            // The health check runs in a grandchild, because the program would never reap a child of this process.
            if let Ok(ForkResult::Child) = unsafe { fork() } {
                self.open_when_healthy(sockets);
            }
            process::exit(0);
        };
        waitpid(child, None)?;
        pass(command, &sockets)?;
        Err(command.envs(self.variables(process::id())).exec())
    }

    /// Opens the sockets in the order of their names. With a health check, they demand the highest TTL, which keeps
    /// callers out until [`Self::open_when_healthy`].
    pub(crate) fn listen(&self) -> io::Result<Vec<OwnedFd>> {
        let listen = |address: &SocketAddr| {
            let socket = network::bind(*address, Transport::SharedTcp)?;
            if self.check.is_some() {
                set_min_ttl(&socket, u8::MAX)?;
            }
            rustix::net::listen(&socket, network::BACKLOG)?;
            Ok(socket)
        };
        self.addresses.values().map(listen).collect()
    }

    /// Returns the `LISTEN_*` environment variables of sd_listen_fds(3) for the program with the process id `pid`.
    pub(crate) fn variables(&self, pid: u32) -> Vec<(String, String)> {
        let names = Vec::from_iter(self.addresses.keys().map(String::as_str));
        let values =
            [("FDS", names.len().to_string()), ("FDNAMES", names.join(":")), ("PID", pid.to_string())];
        values.map(|(name, value)| (format!("LISTEN_{name}"), value)).into()
    }

    /// Blocks until the health check passes, and then lifts the TTL filter that has held callers back. It drops
    /// `sockets`, so that the ports close when the program closes its own copies.
    pub(crate) fn open_when_healthy(&self, sockets: Vec<OwnedFd>) {
        let Some((address, request)) = &self.check else { return };
        while !is_healthy(address, request).unwrap_or(false) {
            thread::sleep(POLL_INTERVAL);
        }
        for socket in sockets {
            // The error is ignored, because setting this option succeeded when the socket was opened.
            let _ = set_min_ttl(&socket, 0);
        }
    }
}

/// Makes the process of `command` inherit `sockets` as consecutive descriptors from [`FIRST_FD`] on. `command` holds
/// copies of the sockets until it is dropped.
#[expect(unsafe_code, reason = "std passes only the standard streams")]
pub(crate) fn pass(command: &mut Command, sockets: &[OwnedFd]) -> io::Result<()> {
    // The copies lie above all target descriptors, so that no dup2 overwrites a socket that is still needed.
    let first_free_fd = FIRST_FD + RawFd::try_from(sockets.len()).map_err(io::Error::other)?;
    let copies: Vec<_> =
        sockets.iter().map(|socket| fcntl_dupfd_cloexec(socket, first_free_fd)).collect::<Result<_, _>>()?;
    // SAFETY: dup2 is async-signal-safe, and only the exec follows.
    unsafe {
        command.pre_exec(move || {
            for (copy, number) in copies.iter().zip(FIRST_FD..) {
                if libc::dup2(copy.as_raw_fd(), number) != number {
                    return Err(io::Error::last_os_error());
                }
            }
            Ok(())
        });
    }
    Ok(())
}

/// Makes the kernel drop packets to `socket` whose TTL is below `min_ttl`. A socket filter could do the same, but needs
/// `CAP_NET_ADMIN` on new kernels.
#[expect(unsafe_code, reason = "rustix and nix lack these options")]
fn set_min_ttl(socket: &OwnedFd, min_ttl: u8) -> io::Result<()> {
    let is_ipv6 = getsockname(socket)?.address_family() == AddressFamily::INET6;
    let value = libc::c_int::from(min_ttl);
    let mut options = vec![(libc::IPPROTO_IP, libc::IP_MINTTL)];
    if is_ipv6 {
        options.push((libc::IPPROTO_IPV6, libc::IPV6_MINHOPCOUNT));
    }
    for (level, name) in options {
        let length = size_of_val(&value) as libc::socklen_t;
        // SAFETY: the kernel reads one integer, and `value` is one.
        Errno::result(unsafe {
            libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), length)
        })?;
    }
    Ok(())
}

fn is_healthy(address: &SocketAddr, request: &str) -> io::Result<bool> {
    let mut stream = TcpStream::connect(address)?;
    let mut start = [0; "HTTP/1.1 2".len()];
    stream.set_read_timeout(Some(CHECK_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    stream.read_exact(&mut start)?;
    Ok(matches!(start, [.., b' ', b'2' | b'3']))
}
