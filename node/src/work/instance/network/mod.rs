//! A network for one instance.
//!
//! * [`namespace`]: the network itself. It has only a loopback, so its processes reach each other and nothing
//!   else. The loopback has one more address, [`ADDRESS`], because some programs need one that is not
//!   127.0.0.1.
//! * [`relay`]: the process that connects host ports to the ports inside.
//!
//! A namespace has no name. It lasts as long as the driver in the node, the guardian, the relay or a process
//! of the instance holds it. So it never outlives the guardian.

mod loopback;
pub mod namespace;
pub mod relay;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The address of every such network beside 127.0.0.1. It is link-local, so no router forwards a call that
/// was made outside by mistake. No cloud has a service there.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 64, 1);

/// The address under which an instance sees callers on the loopback of the cell, which may be a proxy for
/// others, and callers with a private IPv6 address.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 64, 2);

/// The networks of the instances and tasks of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Networks {
    /// All use that of the machine. A process listens on the host ports of its instance.
    Machine,
    /// Each has its own. A process listens on the ports of the definition.
    Own {
        /// The address on which relays listen on the host ports.
        listen: IpAddr,
    },
}

impl Networks {
    /// For a cell that callers reach at `address`.
    pub fn own(address: IpAddr) -> Self {
        Self::Own { listen: listen_address(address) }
    }
}

/// Returns the address on which a relay listens, given the `address` that callers use. That one may be translated by
/// NAT and not exist on this machine, so the relay listens on all addresses unless it is a loopback address.
pub(crate) fn listen_address(address: IpAddr) -> IpAddr {
    match address {
        _ if address.is_loopback() => address,
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relays_listen_on_all_addresses_unless_the_cell_has_a_loopback_address() {
        let cases =
            [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("10.0.0.7", "0.0.0.0"), ("2001:db8::7", "::")];
        for (address, listen) in cases {
            let own = Networks::Own { listen: listen.parse().unwrap() };
            assert_eq!(Networks::own(address.parse().unwrap()), own, "{address}");
        }
    }
}
