//! The host ports at which other containers and the proxies reach a container, and the credentials for them.

use std::{io, sync::Arc};

use capstan_container::request;
use capstan_model::processes::lrp::actual::{ProxyPort, TunnelPort};
use capstan_raft_store::ports::Entropy;
use rcgen::{CertificateParams, DnType, KeyPair};

use crate::{
    os::entropy::SystemEntropy,
    work::instance::{
        driver::DriverError,
        ports::{HostPorts, PortLease, PortMapping},
    },
};

/// What a container gets beside its mapped ports. It stays the same for the life of an instance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PrivatePorts {
    pub tunnel: Option<TunnelPort>,
    pub proxy: Option<Arc<ProxyPort>>,
    /// Whether its launcher follows the network policy.
    pub has_filter: bool,
}

/// Which parts of [`PrivatePorts`] a new container needs.
#[derive(Debug, Clone, Copy, Default)]
pub struct PrivateNeeds {
    pub is_member: bool,
    pub has_tcp_port: bool,
    /// Whether the cluster knows secrets and certificates of instances.
    pub has_tls: bool,
    pub has_filter: bool,
}

/// [`PrivatePorts`], which no other instance gets until this is dropped.
#[derive(Debug)]
pub struct PrivateLease {
    pub ports: PrivatePorts,
    _lease: PortLease,
}

impl PrivateLease {
    /// Leases a tunnel port for a member of a network, and a proxy port for a container with a TCP port if the
    /// cluster supports TLS to instances. Generates the credentials for both.
    ///
    /// # Errors
    /// Too few ports are free.
    pub fn new(pool: &HostPorts, needs: PrivateNeeds) -> Result<Self, DriverError> {
        let has_proxy_port = needs.has_tcp_port && needs.has_tls;
        let port_count = usize::from(needs.is_member) + usize::from(has_proxy_port);
        // These host ports map to no port of the container.
        let container_ports = vec![0; port_count];
        let lease = pool.lease(&container_ports)?;

        let for_tunnel = if needs.is_member { lease.ports().first() } else { None };
        let for_proxy = if has_proxy_port { lease.ports().last() } else { None };
        let ports = PrivatePorts {
            tunnel: for_tunnel.map(|port| new_tunnel_port(port.host, needs.has_tls)),
            proxy: for_proxy.map(|port| new_proxy_port(port.host)).transpose().map_err(io::Error::other)?,
            has_filter: needs.has_filter,
        };
        Ok(Self { ports, _lease: lease })
    }

    /// Leases the ports that an instance of an earlier incarnation of the node still has.
    pub fn retake(pool: &HostPorts, ports: PrivatePorts) -> Self {
        let tunnel_port = ports.tunnel.map(|tunnel| tunnel.port);
        let proxy_port = ports.proxy.as_ref().map(|proxy| proxy.port);
        let hosts = [tunnel_port, proxy_port].into_iter().flatten();
        let lease = pool.retake(hosts.map(|host| PortMapping { container: 0, host }).collect());
        Self { ports, _lease: lease }
    }
}

/// Generates the credentials of a tunnel port. The token never begins like a TLS handshake.
fn new_tunnel_port(port: u16, has_tls: bool) -> TunnelPort {
    let random = || SystemEntropy.u128().to_le_bytes();
    let mut token = random();
    while token[0] == request::TunnelPort::TLS_HANDSHAKE {
        token = random();
    }
    let mut secret = [0; 32];
    secret.copy_from_slice([random(), random()].as_flattened());
    TunnelPort { port, token, secret: has_tls.then_some(secret) }
}

/// Generates the key and the self-signed certificate of a proxy port. The certificate never expires, and ends with
/// its instance.
fn new_proxy_port(port: u16) -> Result<Arc<ProxyPort>, rcgen::Error> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([format!("*.{}", ProxyPort::DOMAIN)])?;
    // A proxy finds its client certificate by this name.
    params.distinguished_name.push(DnType::CommonName, format!("{:032x}", SystemEntropy.u128()));
    let certificate = params.self_signed(&key)?.der().to_vec().into();
    Ok(Arc::new(ProxyPort { port, certificate, key: key.serialize_der().into() }))
}
