//! The way out of a container: a relay with the kernel's own stack on both sides, behind the [`Policy`] (ADR 78).
//!
//! The container's `eth0` leads to a [`namespace`] of the launcher, in which the container has no rights. That
//! forwards each SYN and each datagram to a tun device. [`tcp`] and [`datagrams`] repeat those from sockets of the
//! machine.

mod datagrams;
mod icmp;
pub(super) mod namespace;
mod outgoing;
mod tcp;

use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use capstan_base::egress::{Call, Service};
use etherparse::{Icmpv4Type, NetSlice, SlicedPacket, TransportSlice};

pub(super) use self::outgoing::Uploads;
use self::{
    datagrams::{Datagram, DatagramRelay, Sender},
    icmp::IcmpError,
    namespace::GatewayDevices,
    tcp::{Syn, TcpRelay},
};
use super::{inside::NetworkNamespace, packet, policy::Policy, ports::into_tokio_listener, tun::Tun};

/// The launcher's way to send packets to its container.
struct Link {
    device: Tun,
    container: Ipv4Addr,
    gateway: Ipv4Addr,
}

/// Decides on the packets that a container sends to other hosts.
struct Gateway {
    link: Arc<Link>,
    policy: Arc<Policy>,
    tcp: Arc<TcpRelay>,
    datagrams: DatagramRelay,
}

/// Serves the gateway in the background, with at most that many `connections`.
pub(super) fn serve(
    GatewayDevices { tun, listener }: GatewayDevices,
    inside: &NetworkNamespace,
    policy: Arc<Policy>,
    connections: usize,
) -> io::Result<Arc<Uploads>> {
    let link =
        Arc::new(Link { device: Tun::new(tun)?, container: inside.address, gateway: inside.range.gateway() });
    let uploads = Arc::default();
    let tcp =
        TcpRelay::start(Arc::clone(&link), into_tokio_listener(listener)?, Arc::clone(&uploads), connections);
    let datagrams = DatagramRelay::new(Arc::clone(&link), connections);
    let mut gateway = Gateway { link: Arc::clone(&link), policy, tcp, datagrams };
    tokio::spawn(async move {
        let forward_packet = |buffer: &mut [u8]| {
            let length = link.device.read(buffer)?;
            gateway.forward(&buffer[..length]);
            Ok(length)
        };
        link.device.read_all(forward_packet).await;
    });
    Ok(uploads)
}

impl Gateway {
    /// Relays a TCP SYN, a UDP datagram or a ping of the container, or rejects it if the policy denies it. Drops
    /// fragments, other protocols, and packets with another source than the container.
    fn forward(&mut self, packet: &[u8]) {
        let Ok(SlicedPacket { net: Some(NetSlice::Ipv4(ip)), transport: Some(transport), .. }) =
            SlicedPacket::from_ip(packet)
        else {
            return;
        };
        if ip.header().source_addr() != self.link.container {
            return;
        }
        let address = ip.header().destination_addr();
        let (sender, port, bytes) = match &transport {
            TransportSlice::Tcp(tcp) if tcp.syn() && !tcp.ack() => {
                let server = SocketAddrV4::new(address, tcp.destination_port());
                let syn = Syn { source_port: tcp.source_port(), server, sequence: tcp.sequence_number() };
                return self.connect(syn, packet);
            }
            TransportSlice::Udp(udp) => {
                (Sender::Udp(udp.source_port()), udp.destination_port(), udp.payload())
            }
            TransportSlice::Icmpv4(icmp) => match icmp.icmp_type() {
                Icmpv4Type::EchoRequest(echo) => (Sender::Ping(echo.id), 0, icmp.slice()),
                _ => return,
            },
            _ => return,
        };
        let (service, denial) = match sender {
            Sender::Udp(_) => (Service::Udp(port), IcmpError::PORT_UNREACHABLE),
            Sender::Ping(_) => (Service::Icmp { kind: icmp::ECHO_REQUEST, code: 0 }, IcmpError::PROHIBITED),
        };
        if !self.policy.allows(Call { address, service }) {
            return self.link.send_error(denial, self.link.gateway, packet);
        }
        let datagram =
            Datagram { sender, to: SocketAddrV4::new(address, port), ttl: ip.header().ttl(), bytes };
        if let Err(error) = self.datagrams.send(&datagram) {
            self.link.report_failure(&error, packet);
        }
    }

    fn connect(&self, syn: Syn, packet: &[u8]) {
        if self.tcp.handle_retransmission(syn, packet) {
            return;
        }
        if self.policy.allows(Call { address: *syn.server.ip(), service: Service::Tcp(syn.server.port()) }) {
            self.tcp.connect(syn, packet);
        } else {
            self.link.send_reset(packet);
        }
    }
}

impl Link {
    /// Responds to a SYN as a closed port does.
    fn send_reset(&self, syn: &[u8]) {
        if let Some(reset) = packet::reset(syn) {
            self.device.write(&reset);
        }
    }

    /// Gives the container's socket the error that the machine's has got for a packet.
    fn report_failure(&self, error: &io::Error, packet: &[u8]) {
        match error.kind() {
            // The packet is dropped, and the container's own timeouts apply.
            io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => {}
            io::ErrorKind::NetworkUnreachable => self.send_error(IcmpError::NO_NETWORK, self.gateway, packet),
            io::ErrorKind::HostUnreachable => self.send_error(IcmpError::NO_HOST, self.gateway, packet),
            // For any other error, TCP gets a reset, and the other protocols an ICMP error.
            _ if packet::reset(packet).is_some() => self.send_reset(packet),
            _ => self.send_error(IcmpError::PROHIBITED, self.gateway, packet),
        }
    }

    fn send_error(&self, error: IcmpError, from: Ipv4Addr, cause: &[u8]) {
        if let Some(packet) = error.packet(from, self.container, cause) {
            self.device.write(&packet);
        }
    }
}
