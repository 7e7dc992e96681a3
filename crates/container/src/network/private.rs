//! A network that one process creates for the containers below it (ADR 55).
//!
//! It works as a network of LRPs does. But its file never changes, and its tunnel ports are on loopback, with tokens
//! that only this file has.

use std::{
    fs, io,
    net::{Ipv4Addr, Ipv6Addr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::{
    sched::{CloneFlags, setns, unshare},
    sys::prctl,
    unistd::{getegid, geteuid},
};
use ring::rand::{SystemRandom, generate};
use rustix::mount::mount_bind;
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::Semaphore,
};

use super::{files, inside::NetworkNamespace, ports::into_tokio_listener, tunnel_port};
use crate::{
    enter,
    failure::Context,
    relay::{self, accept_all},
    request::{Forward, Instance, Launch, Membership, NetworkFile, TunnelPort},
};

/// A container network that one process creates for the containers below it. Holds the ports of its tunnel ports, so
/// that no other process takes one before its container listens.
pub struct PrivateNetwork {
    _ports: Vec<TcpSocket>,
}

impl PrivateNetwork {
    /// Lets `guest` and the `members` call each member by its name. The guest stays in its other networks.
    ///
    /// # Errors
    /// No port is free, or `file` cannot be written.
    pub fn create<'a>(
        file: PathBuf,
        members: impl Iterator<Item = &'a mut Launch>,
        guest: &mut Launch,
    ) -> io::Result<Self> {
        let range = guest.range;
        let membership = |address, tunnel_port| Membership {
            file: file.clone(),
            names: Vec::new(),
            tunnel_port,
            address: Some(address),
            further: Vec::new(),
            ranked: Vec::new(),
        };
        match &mut guest.network {
            Some(existing) => existing.further.push(file.clone()),
            None => guest.network = Some(membership(range.of_guest(0), None)),
        }

        // No instance has the address of a guest.
        let guest_address = guest.address();
        let addresses =
            (1..).map(|number| range.of_guest(number)).filter(|address| *address != guest_address);
        let mut ports = Vec::new();
        let mut instances = Vec::new();
        for (member, address) in members.zip(addresses) {
            let name = member.name.clone();
            let (port, tunnel_port) = reserve_tunnel_port()?;
            member.network = Some(membership(address, Some(tunnel_port)));
            guest.extras.extra_hosts.insert(name.clone(), vec![address.to_string()]);
            ports.push(port);

            // The alias hides an LRP with this name in the guest's other networks.
            let names = vec![name.clone()];
            let host = name.clone();
            let alias = name;
            instances.push(Instance {
                address,
                tunnel_port,
                names,
                host,
                alias,
                is_serving: true,
                is_listed: true,
            });
        }

        let names = instances.iter().map(|member| (member.host.clone(), vec![member.tunnel_port])).collect();
        fs::write(file, serde_json::to_vec(&NetworkFile::V1 { names, instances })?)?;
        Ok(Self { _ports: ports })
    }
}

/// Listens on the `localhost` ports of `forwards` in the namespace `inside`, and relays each connection to the other
/// container through its tunnel port. The tasks run in the current runtime.
pub(super) fn forward(forwards: &[Forward], inside: &NetworkNamespace, connections: usize) -> io::Result<()> {
    let permits = Arc::new(Semaphore::new(connections));
    for &Forward { local, tunnel_port, port } in forwards {
        let listeners = inside.run(move || {
            let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, local))
                .cannot(format_args!("listen on port {local}"))?;
            let mut listeners = vec![ipv4];
            // The machine may lack IPv6.
            if let Ok(ipv6) = TcpListener::bind((Ipv6Addr::LOCALHOST, local)) {
                listeners.push(ipv6);
            }
            Ok(listeners)
        });
        for listener in listeners? {
            let pass = move |stream, _| async move {
                relay::pass_or_reset(stream, tunnel_port::connect_without_tls(tunnel_port, port).await).await;
            };
            tokio::spawn(accept_all(into_tokio_listener(listener)?, Arc::clone(&permits), pass));
        }
    }
    Ok(())
}

fn reserve_tunnel_port() -> io::Result<(TcpSocket, TunnelPort)> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let token = generate(&SystemRandom::new()).map_err(|_| io::Error::other("no random numbers"))?.expose();
    let tunnel_port = TunnelPort {
        address: Ipv4Addr::LOCALHOST.into(),
        port: socket.local_addr()?.port(),
        token,
        secret: None,
    };
    Ok((socket, tunnel_port))
}

impl Launch {
    /// Connects to a port of a member of a [`PrivateNetwork`].
    pub async fn connect(&self, port: u16) -> Option<TcpStream> {
        tunnel_port::connect_without_tls(self.network.as_ref()?.tunnel_port?, port).await
    }

    /// Moves this process into the network of the container, with its names. The process keeps its user and the files
    /// of the machine. It must have only one thread.
    ///
    /// # Errors
    /// The container is not running.
    pub fn join_network(&self) -> io::Result<()> {
        let uid = geteuid();
        let gid = getegid();
        let [user, network] = enter::network_namespaces(&self.dir)?;
        setns(user, CloneFlags::CLONE_NEWUSER)?;
        setns(network, CloneFlags::CLONE_NEWNET)?;
        unshare(CloneFlags::CLONE_NEWNS)?;

        let [_, (hosts_path, hosts), (resolver_path, resolver)] = files(self);
        // The machine's hosts file stays in effect, except for the names that the container defines.
        let machine_hosts = fs::read_to_string(hosts_path).unwrap_or_default();
        let is_extra_host = |name: &str| self.extras.extra_hosts.contains_key(&name.to_ascii_lowercase());
        let machine_lines = machine_hosts.lines().map(|line| {
            Vec::from_iter(line.split_whitespace().filter(|word| !is_extra_host(word))).join(" ") + "\n"
        });
        self.shadow_file(hosts_path, &machine_lines.chain([hosts]).collect::<String>())?;
        self.shadow_file(resolver_path, &resolver)?;

        // It is root in the launcher's user namespace. A nested one has its old ids, and no rights to the network.
        unshare(CloneFlags::CLONE_NEWUSER)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("{uid} 0 1"))?;
        fs::write("/proc/self/gid_map", format!("{gid} 0 1"))?;
        prctl::set_no_new_privs()?;
        enter::drop_capabilities()
    }

    /// Replaces a file of the machine in this mount namespace, if it exists.
    fn shadow_file(&self, path: &str, text: &str) -> io::Result<()> {
        if !Path::new(path).exists() {
            return Ok(());
        }
        let own = self.dir.join(path.replace('/', "_"));
        fs::write(&own, text)?;
        mount_bind(&own, path).cannot(format_args!("replace {path}"))
    }
}
