//! slirp4netns: a TCP/IP stack that turns the packets of a container into calls on ordinary sockets. It replaces the
//! [gateway](super::gateway) on a cell with `cell.slirp4netns`, and has no filter.

use std::{
    fs,
    io::{self, PipeReader, Read},
    os::fd::AsRawFd,
    process::Child,
    thread,
    time::Duration,
};

use nix::unistd::Pid;
use rustix::{
    io::{FdFlags, fcntl_setfd},
    process::{PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open},
};
use socket2::SockRef;

use super::{AddressRange, MTU, tun};
use crate::{failure::Context, launcher::pid_of, relay, tools};

const SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// A slirp4netns process (a container's user-mode TCP/IP stack) that is starting.
pub(super) struct Slirp {
    child: Child,
    ready: PipeReader,
}

impl Slirp {
    /// Starts slirp4netns for the network namespace at the path `namespace`.
    pub(super) fn spawn(namespace: &str, range: AddressRange) -> io::Result<Self> {
        // Checks access to /dev/net/tun first, because the error of slirp4netns would not name the remedy.
        tun::open()?;
        let (ready, inherited) = io::pipe()?;
        // Without close-on-exec, the child inherits the write end.
        fcntl_setfd(&inherited, FdFlags::empty())?;
        let child = tools::command("slirp4netns")?
            .args([format!("--mtu={MTU}"), format!("--cidr={}/24", range.0.network())])
            .args(["--disable-host-loopback", "--disable-dns", "--enable-sandbox", "--enable-seccomp"])
            .arg(format!("--ready-fd={}", inherited.as_raw_fd()))
            .args(["--netns-type=path", namespace, "eth0"])
            .spawn();
        Ok(Self { child: child.cannot("run slirp4netns")?, ready })
    }

    /// Waits until `eth0` exists, and starts a thread that enables keep-alive on the sockets of slirp4netns. Returns
    /// the process id.
    pub(super) fn wait_until_ready(mut self) -> io::Result<Pid> {
        let has_exited = self.ready.read(&mut [0])? == 0;
        if has_exited {
            tools::finish(Ok(self.child), "start slirp4netns")?;
            return Err(io::Error::other("slirp4netns exited at its start"));
        }
        let slirp = pid_of(&self.child);
        thread::Builder::new().spawn(move || {
            while keep_connections_alive(&self.child).is_ok() {
                thread::sleep(SCAN_INTERVAL);
            }
        })?;
        Ok(slirp)
    }
}

/// slirp4netns responds to the keep-alive probes of a container itself, and sends none. So a connection to a dead peer
/// would never end. This turns the probes on for its new sockets.
fn keep_connections_alive(slirp: &Child) -> io::Result<()> {
    let process = pidfd_open(rustix::process::Pid::from_child(slirp), PidfdFlags::empty())?;
    let names = fs::read_dir(format!("/proc/{}/fd", slirp.id()))?.flatten().map(|entry| entry.file_name());
    for number in names.filter_map(|name| name.to_str()?.parse().ok()) {
        // It may be closed by now, or no TCP socket.
        if let Ok(socket) = pidfd_getfd(&process, number, PidfdGetfdFlags::empty())
            && matches!(SockRef::from(&socket).keepalive(), Ok(false))
        {
            let _ = relay::keep_alive(&SockRef::from(&socket));
        }
    }
    Ok(())
}
