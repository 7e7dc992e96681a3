//! slirp4netns: a TCP/IP stack that turns the packets of a container into calls on ordinary sockets.

use std::{
    fs::File,
    io::{self, PipeReader, Read, Write},
    net::{IpAddr, Ipv4Addr, Shutdown},
    os::{fd::AsRawFd, unix::net::UnixStream},
    process::Child,
};

use nix::unistd::Pid;
use rustix::io::{FdFlags, fcntl_setfd};
use serde_json::{Value, json};

use super::SUBNET;
use crate::{
    failure::{Context, with_remedy},
    launcher::pid_of,
    request::Port,
    tools,
};

/// In the working directory.
const API: &str = "slirp.sock";

/// A slirp4netns that is starting.
pub(super) struct Slirp {
    child: Child,
    ready: PipeReader,
}

impl Slirp {
    pub(super) fn spawn(namespace: &str) -> io::Result<Self> {
        File::options().read(true).write(true).open("/dev/net/tun").cannot("open /dev/net/tun").map_err(
            |error| {
                with_remedy(
                    error,
                    "give /dev/net/tun the mode 0666, and see DeviceAllow in the guardian's unit",
                )
            },
        )?;
        let (ready, inherited) = io::pipe()?;
        fcntl_setfd(&inherited, FdFlags::empty())?;
        let child = tools::command("slirp4netns")?
            .args(["--configure", "--mtu=65520", "--cidr", SUBNET, "--api-socket", API])
            .args(["--disable-host-loopback", "--disable-dns", "--enable-sandbox", "--enable-seccomp"])
            .arg(format!("--ready-fd={}", inherited.as_raw_fd()))
            .args(["--netns-type=path", namespace, "eth0"])
            .spawn();
        Ok(Self { child: child.cannot("run slirp4netns")?, ready })
    }

    /// Waits until the network works, and publishes the UDP ports. Returns the process id.
    pub(super) fn publish(mut self, ports: &[Port]) -> io::Result<Pid> {
        if self.ready.read(&mut [0])? == 0 {
            tools::finish(Ok(self.child), "start slirp4netns")?;
            return Err(io::Error::other("slirp4netns exited at its start"));
        }
        for port in ports.iter().filter(|port| port.udp) {
            forward(port).cannot(format_args!("listen on {}/udp", port.listen))?;
        }
        Ok(pid_of(&self.child))
    }
}

fn forward(port: &Port) -> io::Result<()> {
    let address = match port.listen.ip() {
        IpAddr::V4(address) => address,
        IpAddr::V6(address) if address.is_unspecified() => Ipv4Addr::UNSPECIFIED,
        IpAddr::V6(_) => return Err(io::Error::other("UDP ports need an IPv4 address")),
    };
    // slirp4netns gives no reason, and would share a port that is in use.
    std::net::UdpSocket::bind((address, port.listen.port()))?;
    let arguments = json!({"proto": "udp", "host_addr": address, "host_port": port.listen.port(), "guest_port": port.inside});
    let mut api = UnixStream::connect(API)?;
    api.write_all(json!({"execute": "add_hostfwd", "arguments": arguments}).to_string().as_bytes())?;
    api.shutdown(Shutdown::Write)?;
    match serde_json::from_reader::<_, Value>(api)?["error"]["desc"].as_str() {
        Some(reason) => Err(io::Error::other(reason)),
        None => Ok(()),
    }
}
