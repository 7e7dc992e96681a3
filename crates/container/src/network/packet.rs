//! The little that a launcher has to know of IPv4 packets.

use std::net::Ipv4Addr;

use etherparse::{NetSlice, PacketBuilder, SlicedPacket, TransportSlice};

/// A connection, or a pair of UDP ports, as the container sees it. Other protocols have the ports 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Flow {
    pub(super) remote: Ipv4Addr,
    /// That of the container first.
    pub(super) ports: [u16; 2],
    pub(super) is_tcp: bool,
}

/// The role of an IPv4 packet in a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PacketKind {
    /// Opens a connection.
    Call,
    /// Belongs to an open one.
    Data,
    /// Says that no process listens.
    Refusal,
    /// Accepts one, or is not TCP.
    Other,
}

/// Returns the flow of a packet, and its role in a TCP connection. Returns `None` unless it is valid IPv4.
pub(super) fn read(packet: &[u8], is_outgoing: bool) -> Option<(Flow, PacketKind)> {
    let SlicedPacket { net: Some(NetSlice::Ipv4(ip)), transport, .. } = SlicedPacket::from_ip(packet).ok()?
    else {
        return None;
    };
    let (from, to, kind) = match &transport {
        Some(TransportSlice::Tcp(tcp)) => {
            let kind = match (tcp.syn(), tcp.ack()) {
                (true, false) => PacketKind::Call,
                (true, true) => PacketKind::Other,
                // The reset that answers a SYN has the sequence number 0 (RFC 9293, 3.10.7.1).
                _ if tcp.rst() && tcp.sequence_number() == 0 => PacketKind::Refusal,
                _ => PacketKind::Data,
            };
            (tcp.source_port(), tcp.destination_port(), kind)
        }
        Some(TransportSlice::Udp(udp)) => (udp.source_port(), udp.destination_port(), PacketKind::Other),
        _ => (0, 0, PacketKind::Other),
    };
    let (remote, ports) = if is_outgoing {
        (ip.header().destination_addr(), [from, to])
    } else {
        (ip.header().source_addr(), [to, from])
    };
    Some((Flow { remote, ports, is_tcp: matches!(transport, Some(TransportSlice::Tcp(_))) }, kind))
}

/// The response of a host that knows nothing of a TCP segment's connection (RFC 9293, 3.10.7.1).
pub(super) fn reset(packet: &[u8]) -> Option<Vec<u8>> {
    let SlicedPacket { net: Some(NetSlice::Ipv4(ip)), transport: Some(TransportSlice::Tcp(tcp)), .. } =
        SlicedPacket::from_ip(packet).ok()?
    else {
        return None;
    };
    if tcp.rst() {
        return None;
    }
    let reset = PacketBuilder::ipv4(ip.header().destination(), ip.header().source(), 64)
        .tcp(tcp.destination_port(), tcp.source_port(), tcp.acknowledgment_number(), 0)
        .rst();
    let reset = if tcp.ack() { reset } else { reset.ack(tcp.sequence_number().wrapping_add(1)) };
    let mut bytes = Vec::new();
    reset.write(&mut bytes, &[]).ok()?;
    Some(bytes)
}

/// A segment that makes the container acknowledge what it has received, as a keepalive does.
pub(super) fn probe(flow: Flow, own: Ipv4Addr) -> Option<Vec<u8>> {
    let [own_port, remote_port] = flow.ports;
    let probe =
        PacketBuilder::ipv4(flow.remote.octets(), own.octets(), 64).tcp(remote_port, own_port, 0, 0).ack(0);
    let mut bytes = Vec::new();
    probe.write(&mut bytes, &[]).ok().map(|()| bytes)
}
