//! ICMP error messages (RFC 792).

use std::net::Ipv4Addr;

use etherparse::PacketBuilder;

pub(super) const ECHO_REQUEST: u8 = 8;
pub(super) const TTL: u8 = 64;
const UNREACHABLE: u8 = 3;
/// An error quotes the start of the packet that caused it: the longest IP header, and eight bytes.
const QUOTED_BYTES: usize = 68;

/// The header of an ICMP error.
#[derive(Clone, Copy)]
pub(super) struct IcmpError {
    pub(super) kind: u8,
    pub(super) code: u8,
    /// The MTU, for "fragmentation needed".
    pub(super) detail: u32,
}

impl IcmpError {
    pub(super) const NO_NETWORK: Self = Self::unreachable(0);
    pub(super) const NO_HOST: Self = Self::unreachable(1);
    pub(super) const PORT_UNREACHABLE: Self = Self::unreachable(3);
    pub(super) const PROHIBITED: Self = Self::unreachable(13);

    const fn unreachable(code: u8) -> Self {
        Self { kind: UNREACHABLE, code, detail: 0 }
    }

    /// Builds the ICMP packet for this error. It quotes the start of `cause`, the packet that provoked the error.
    pub(super) fn packet(self, from: Ipv4Addr, to: Ipv4Addr, cause: &[u8]) -> Option<Vec<u8>> {
        let headers = PacketBuilder::ipv4(from.octets(), to.octets(), TTL);
        let headers = headers.icmpv4_raw(self.kind, self.code, self.detail.to_be_bytes());
        let mut packet = Vec::new();
        headers.write(&mut packet, &cause[..cause.len().min(QUOTED_BYTES)]).ok()?;
        Some(packet)
    }
}
