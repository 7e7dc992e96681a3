//! The network of a container (ADR 47).
//!
//! | traffic | passes through |
//! |---|---|
//! | to other members of its networks | the [`router`] and a [`tunnel`], or a [`bridge`] within the cell |
//! | to and from members without an address | a [`tunnel_port`] |
//! | to other hosts | [`slirp`] |
//! | from other hosts | [`ports`], which keep the caller's address |
//! | DNS | [`dns`] |
//!
//! All [`rules`] and routes are in the container's namespace. The machine gets none. A container with
//! [`crate::Sockets`] needs nothing of this.

mod bridge;
mod dns;
mod inside;
mod names;
mod packet;
mod ports;
mod private;
mod range;
mod router;
mod routes;
mod rules;
mod slirp;
#[cfg(test)]
mod tests;
mod tunnel;
mod tunnel_port;
mod udp;

use std::{
    fs, future, io,
    net::Ipv4Addr,
    os::fd::OwnedFd,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use nix::unistd::Pid;
use ring::rand::{SystemRandom, generate};
use tokio::{net::UdpSocket, runtime, sync::Semaphore};

pub(crate) use self::{
    bridge::Bridges,
    ports::{Transport, bind, listen},
    rules::SYSCTLS,
};
use self::{
    bridge::Neighbours, dns::Resolver, inside::NetworkNamespace, ports::asynchronous, router::Router,
    routes::PeerId, slirp::Slirp,
};
pub use self::{private::PrivateNetwork, range::AddressRange};
use crate::{
    relay::{self, accept_all},
    request::{Launch, Membership},
    tools,
};

/// The DNS server, as in Docker. Configuration files of proxies name it.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const RESOLV_CONF: &str = "/etc/resolv.conf";
pub(crate) const BACKLOG: i32 = 4096;
/// The same for all devices, because a connection may move between them.
const MTU: usize = 65_520;
/// The longest wait for the last packets of a container that has ended.
const LINGER: Duration = Duration::from_secs(1);

impl Launch {
    /// The address of the container in its own network namespace.
    pub fn address(&self) -> Ipv4Addr {
        self.network.as_ref().and_then(|network| network.address).unwrap_or_else(|| self.range.common())
    }
}

/// The paths and the contents of the container's files for name resolution.
pub(crate) fn files(launch: &Launch) -> [(&'static str, String); 3] {
    let (name, extras) = (launch.hostname(), &launch.extras);
    if launch.sockets.is_some() {
        let of_machine = |path| (path, fs::read_to_string(path).unwrap_or_default());
        return [("/etc/hostname", format!("{name}\n")), of_machine("/etc/hosts"), of_machine(RESOLV_CONF)];
    }
    let mut hosts = vec!["127.0.0.1 localhost\n::1 ip6-localhost ip6-loopback".to_owned()];
    for (host, addresses) in &extras.extra_hosts {
        hosts.extend(addresses.iter().map(|address| format!("{address} {host}")));
    }
    let search = if extras.dns_search.is_empty() {
        let machine = fs::read_to_string(RESOLV_CONF).unwrap_or_default();
        machine.lines().rfind(|line| line.starts_with("search")).unwrap_or_default().to_owned()
    } else {
        format!("search {}", extras.dns_search.join(" "))
    };
    // With `ndots:0`, the names of the network come before the search domains.
    let mut options = extras.dns_options.clone();
    if !options.iter().any(|option| option.starts_with("ndots:")) {
        options.push("ndots:0".to_owned());
    }
    [
        ("/etc/hostname", format!("{name}\n")),
        ("/etc/hosts", format!("{}\n{} {name}\n", hosts.join("\n"), launch.address())),
        (RESOLV_CONF, format!("nameserver {RESOLVER}\noptions {}\n{search}\n", options.join(" "))),
    ]
}

/// The number of descriptors that the first stage passes on: those of [`listen`], and then those of [`Bridges`].
pub(crate) fn descriptors(launch: &Launch) -> usize {
    let sockets = launch.sockets.as_ref().map_or(0, |sockets| sockets.addresses.len());
    sockets + ports::all(launch).count() + Neighbours::of(launch).networks.len()
}

/// A network that is served in the background.
pub(crate) struct Network {
    pub(crate) slirp: Pid,
    inside: NetworkNamespace,
    router: Option<Arc<Router>>,
}

impl Network {
    /// Connects a created container.
    ///
    /// Published ports, the tunnel port and calls to tunnel ports may each have that many `connections`. With one
    /// bound for all, incoming calls could block the outgoing calls that they wait for.
    pub(crate) fn start(
        launch: &Launch,
        container: Pid,
        mut descriptors: Vec<OwnedFd>,
        connections: usize,
    ) -> io::Result<Self> {
        let namespace = format!("/proc/{container}/ns/net");
        let slirp = Slirp::spawn(&namespace, launch.range)?;
        let inside = NetworkNamespace::join(&namespace, launch)?;
        let sockets = inside.listen()?;
        let filter = rules::start_filter(launch, &inside, &sockets);
        let neighbours =
            Neighbours::join(launch, container, &descriptors.split_off(ports::all(launch).count()));
        let device = launch.network.as_ref().map(|_| inside.create_tun()).transpose()?;
        let slirp = slirp.wait_until_ready()?;
        rules::set_routes(&inside, device.is_some(), neighbours.networks.len())?;
        tools::finish(filter, "set the container's rules with nft")?;

        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let _context = handle.enter();
        let start = |(membership, device)| {
            Router::start(membership, id_of(membership)?, inside.clone(), device, neighbours)
        };
        let router = launch.network.as_ref().zip(device).map(start).transpose()?;
        ports::serve(launch, descriptors, &inside, router.as_ref(), connections)?;
        private::forward(&launch.step.forwards, &inside, connections)?;
        sockets.dns_udp.set_nonblocking(true)?;
        Resolver::new(launch, router.clone(), inside.clone())
            .serve(UdpSocket::from_std(sockets.dns_udp)?, asynchronous(sockets.dns_tcp)?);
        if let Some(router) = router.clone() {
            let permits = Arc::new(Semaphore::new(connections));
            runtime.spawn(accept_all(asynchronous(sockets.calls)?, permits, move |stream, _| {
                let router = Arc::clone(&router);
                async move {
                    let server = tunnel_port::call(&stream, &router).await;
                    relay::pass(stream, server).await;
                }
            }));
        }
        thread::Builder::new().spawn(move || runtime.block_on(future::pending::<()>()))?;
        Ok(Self { slirp, inside, router })
    }

    /// Passes on what the container has sent to other members just before its end.
    pub(crate) fn linger(&self) {
        let (Some(router), begun) = (&self.router, Instant::now()) else { return };
        while begun.elapsed() < LINGER && (!router.is_idle() || self.inside.is_sending()) {
            thread::sleep(Duration::from_millis(5));
        }
    }
}

fn id_of(membership: &Membership) -> io::Result<PeerId> {
    let random = || Some(PeerId::from_secret(generate(&SystemRandom::new()).ok()?.expose()));
    membership
        .tunnel_port
        .as_ref()
        .map(PeerId::of)
        .or_else(random)
        .ok_or_else(|| io::Error::other("no random numbers"))
}
