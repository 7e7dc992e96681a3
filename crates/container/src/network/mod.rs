//! The network of a container (ADR 47).
//!
//! | traffic | passes through |
//! |---|---|
//! | to other members of its networks | the [`router`] and a [`tunnel`], or a [`bridge`] within the cell |
//! | to and from members without an address | a [`tunnel_port`] |
//! | to other hosts | the [`gateway`] and its [`policy`], or [`slirp`] |
//! | from the ingress | the [`proxy_port`] |
//! | from other hosts | [`ports`], which keep the caller's address |
//! | DNS | [`dns`] |
//!
//! All [`rules`] and routes are in the namespaces of the container and its gateway. The machine gets none. A container
//! with [`crate::Sockets`] needs nothing of this.

mod bridge;
mod dns;
mod fair_queue;
mod gateway;
mod inside;
mod names;
mod packet;
mod policy;
mod ports;
mod private;
mod proxy_port;
mod range;
mod replaced_file;
mod router;
mod routes;
mod rules;
mod sessions;
mod slirp;
#[cfg(test)]
mod tests;
mod tls;
mod tun;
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
    bridge::Neighbours,
    dns::Resolver,
    gateway::Uploads,
    inside::{NetworkNamespace, Sockets, TUN},
    policy::Policy,
    ports::into_tokio_listener,
    router::Router,
    routes::PeerId,
    slirp::Slirp,
};
pub use self::{private::PrivateNetwork, range::AddressRange};
use crate::{
    failure::with_remedy,
    relay::accept_all,
    request::{Launch, Membership},
    tools,
};

/// The DNS server, as in Docker. Configuration files of proxies name it.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const RESOLV_CONF: &str = "/etc/resolv.conf";
pub(crate) const BACKLOG: i32 = 4096;
/// The same for all devices, because a connection may move between them.
const MTU: usize = 65_520;
/// The longest wait for the last packets that a container has sent to other members before its end.
const LINGER: Duration = Duration::from_secs(1);

impl Launch {
    /// The address of the container in its own network namespace.
    pub fn address(&self) -> Ipv4Addr {
        self.network.as_ref().and_then(|network| network.address).unwrap_or_else(|| self.range.common())
    }
}

/// The paths and the contents of the container's files for name resolution.
pub(crate) fn files(launch: &Launch) -> [(&'static str, String); 3] {
    let name = launch.hostname();
    let extras = &launch.extras;
    if launch.sockets.is_some() {
        // Such a container shares the network of the machine.
        let host_file = |path| (path, fs::read_to_string(path).unwrap_or_default());
        return [("/etc/hostname", format!("{name}\n")), host_file("/etc/hosts"), host_file(RESOLV_CONF)];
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

/// A network that is served in the background.
pub(crate) struct Network {
    /// The container ends with it.
    pub(crate) slirp: Option<Pid>,
    inside: NetworkNamespace,
    policy: Arc<Policy>,
    router: Option<Arc<Router>>,
    uploads: Option<Arc<Uploads>>,
}

impl Network {
    /// Connects a created container. `listeners` are those of [`listen`].
    ///
    /// Each kind of port, and each kind of outgoing call, may have that many `connections`. With one bound for all,
    /// incoming calls could block the outgoing calls that they wait for.
    pub(crate) fn start(
        launch: &Launch,
        container: Pid,
        listeners: Vec<OwnedFd>,
        bridges: &Bridges,
        connections: usize,
    ) -> io::Result<Self> {
        let policy = Arc::new(Policy::new(launch));
        let uses_slirp = launch.egress.uses_slirp;
        if uses_slirp && policy.is_restricted() {
            let error = "the container has egress rules, which slirp4netns cannot enforce";
            return Err(with_remedy(error, "turn cell.slirp4netns off on this node"));
        }
        let namespace = format!("/proc/{container}/ns/net");
        let slirp = if uses_slirp { Some(Slirp::spawn(&namespace, launch.range)?) } else { None };
        let inside = NetworkNamespace::join(&namespace, launch)?;
        let sockets = inside.listen()?;
        let nft = rules::start_nft(launch, &inside, &sockets);
        let gateway = if uses_slirp { None } else { Some(gateway::namespace::create(container, &inside)?) };
        let neighbours = Neighbours::join(launch, container, &bridges.namespaces);
        let device = if launch.network.is_some() { Some(inside.run(|| tun::create(TUN))?) } else { None };
        let slirp = slirp.map(Slirp::wait_until_ready).transpose()?;
        rules::set_routes(&inside, device.is_some(), neighbours.networks.len())?;
        tools::finish(nft, "set the container's rules with nft")?;

        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let _context = handle.enter();
        let router = match (&launch.network, device) {
            (Some(membership), Some(device)) => {
                Some(Router::start(membership, id_of(membership)?, inside.clone(), device, neighbours)?)
            }
            _ => None,
        };
        let serve_gateway = |devices| gateway::serve(devices, &inside, Arc::clone(&policy), connections);
        let uploads = gateway.map(serve_gateway).transpose()?;
        let network = Self { slirp, inside, policy, router, uploads };
        ports::serve(launch, listeners, &network, connections)?;
        network.serve_inside(launch, sockets, connections)?;
        // This thread drives the tasks that were spawned above, until the process exits.
        thread::Builder::new().spawn(move || runtime.block_on(future::pending::<()>()))?;
        Ok(network)
    }

    /// Serves the launcher's sockets in the container.
    fn serve_inside(&self, launch: &Launch, sockets: Sockets, connections: usize) -> io::Result<()> {
        private::forward(&launch.step.forwards, &self.inside, connections)?;
        sockets.dns_udp.set_nonblocking(true)?;
        let resolver = Resolver::new(launch, self.router.clone(), self.inside.clone());
        resolver.serve(UdpSocket::from_std(sockets.dns_udp)?, into_tokio_listener(sockets.dns_tcp)?);
        if let Some(router) = self.router.clone() {
            let permits = Arc::new(Semaphore::new(connections));
            let relay = move |stream, _| tunnel_port::relay_call(stream, Arc::clone(&router));
            tokio::spawn(accept_all(into_tokio_listener(sockets.calls)?, permits, relay));
        }
        Ok(())
    }

    /// Waits a short time after the container has ended, so that the data that it sent last is still delivered.
    pub(crate) fn linger(&self) {
        if let Some(uploads) = &self.uploads {
            uploads.finish();
        }
        let Some(router) = &self.router else { return };
        let begun = Instant::now();
        while begun.elapsed() < LINGER && (!router.is_idle() || self.inside.is_sending()) {
            thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Returns the peer id of a container: derived from its tunnel port, or random if it has none.
fn id_of(membership: &Membership) -> io::Result<PeerId> {
    if let Some(tunnel_port) = &membership.tunnel_port {
        return Ok(PeerId::of(tunnel_port));
    }
    let secret = generate(&SystemRandom::new()).map_err(|_| io::Error::other("no random numbers"))?;
    Ok(PeerId::from_secret(secret.expose()))
}
