//! Fixed ports: ports of a cell that lead to an instance, and that no other instance there may have.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use super::convert::Convert;

/// A published port, written as `[ADDRESS:]HOST_PORT:PORT[/udp]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    /// `None` for all addresses of the cell.
    pub address: Option<IpAddr>,
    pub host_port: u16,
    /// The port that the instance listens on.
    pub port: u16,
    pub is_udp: bool,
}

/// A string that is not a valid published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a fixed port has the form [ADDRESS:]HOST_PORT:PORT[/udp], with ports from 1 to 65535")]
pub struct InvalidPublish;

impl Publish {
    /// Whether two published ports conflict, so that one cell cannot listen on both.
    pub fn collides_with(&self, other: &Self) -> bool {
        let specific = |publish: &Self| publish.address.filter(|address| !address.is_unspecified());
        let addresses_overlap = match (specific(self), specific(other)) {
            (Some(address), Some(other_address)) => address == other_address,
            // One of them listens on all addresses.
            _ => true,
        };
        addresses_overlap && self.host_port == other.host_port && self.is_udp == other.is_udp
    }

    /// Whether the [endpoints](super::endpoints) list it. They are TCP ports at the address of the cell.
    pub fn is_endpoint(&self) -> bool {
        !self.is_udp && self.address.is_none_or(|address| address.is_unspecified())
    }

    /// The port of the cell in messages, such as `8080` or `53/udp`.
    pub fn host_side(&self) -> String {
        format!("{}{}", self.host_port, self.protocol_suffix())
    }

    fn protocol_suffix(&self) -> &'static str {
        if self.is_udp { "/udp" } else { "" }
    }
}

impl FromStr for Publish {
    type Err = InvalidPublish;

    fn from_str(text: &str) -> Result<Self, InvalidPublish> {
        let (ports, is_udp) = match text.split_once('/') {
            None => (text, false),
            Some((ports, protocol @ ("tcp" | "udp"))) => (ports, protocol == "udp"),
            Some(_) => return Err(InvalidPublish),
        };
        let (host, port) = ports.rsplit_once(':').ok_or(InvalidPublish)?;
        let (address, host_port) = match host.parse::<SocketAddr>() {
            Ok(socket) => (Some(socket.ip()), socket.port()),
            Err(_) => (None, host.parse().map_err(|_| InvalidPublish)?),
        };
        let port = port.parse().map_err(|_| InvalidPublish)?;
        if host_port == 0 || port == 0 {
            return Err(InvalidPublish);
        }
        Ok(Self { address, host_port, port, is_udp })
    }
}

impl fmt::Display for Publish {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => write!(f, "{}", SocketAddr::new(address, self.host_port))?,
            None => write!(f, "{}", self.host_port)?,
        }
        write!(f, ":{}{}", self.port, self.protocol_suffix())
    }
}

/// Validation refuses an invalid entry, so a list without it is never stored.
impl Convert<Vec<Publish>> for Vec<String> {
    fn convert(&self) -> Vec<Publish> {
        self.iter().filter_map(|text| text.parse().ok()).collect()
    }
}

impl Convert<String> for Publish {
    fn convert(&self) -> String {
        self.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fixed_port_is_shown_as_it_was_written() {
        for text in ["80:8080", "53:53/udp", "127.0.0.1:5432:5432", "[::1]:443:8443/udp"] {
            assert_eq!(text.parse::<Publish>().unwrap().to_string(), text);
        }
        assert_eq!("80:80/tcp".parse::<Publish>(), "80:80".parse());
        for text in ["", "80", "0:80", "80:0", "80:65536", "db:80:80", "80:80/sctp", "::1:80:80", "1-2:1-2"] {
            assert_eq!(text.parse::<Publish>(), Err(InvalidPublish), "{text}");
        }
    }

    #[test]
    fn ports_collide_unless_their_number_protocol_or_specific_address_differs() {
        let cases = [
            ("80:1", "80:2", true),
            ("80:1", "127.0.0.1:80:1", true),
            ("0.0.0.0:80:1", "127.0.0.1:80:1", true),
            ("127.0.0.1:80:1", "127.0.0.1:80:1", true),
            ("10.0.0.1:80:1", "127.0.0.1:80:1", false),
            ("80:1", "80:1/udp", false),
            ("80:1", "81:1", false),
        ];
        for (one, other, expected) in cases {
            let one: Publish = one.parse().unwrap();
            let other: Publish = other.parse().unwrap();
            assert_eq!((one.collides_with(&other), other.collides_with(&one)), (expected, expected), "{one}");
        }
    }
}
