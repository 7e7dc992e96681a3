//! Lists of IP addresses and networks in CIDR notation, as admins and owners of sites write them.

use std::net::IpAddr;

use ipnet::IpNet;

/// The longest list. The large CDNs publish a few hundred networks.
pub const NETWORKS_MAX: usize = 1_000;

/// Why a list of IP addresses and CIDR networks is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    #[error("{0:.100} is no address or network, such as 203.0.113.7 or 10.0.0.0/8")]
    Malformed(String),
    #[error("{given} has bits beyond its prefix; write {} or {}", given.trunc(), given.addr())]
    HostBits { given: IpNet },
    #[error("it has more than {NETWORKS_MAX} entries")]
    TooMany,
}

/// Parses a list of networks in CIDR notation. An address counts as a network of one. Rejects a network with host bits,
/// such as `10.0.0.1/8`.
pub fn parse(given: &[String]) -> Result<Vec<IpNet>, NetworkError> {
    if given.len() > NETWORKS_MAX {
        return Err(NetworkError::TooMany);
    }
    let parse_one = |text: &String| {
        let as_single_address = || text.parse::<IpAddr>().map(|address| address.to_canonical().into());
        match text.parse::<IpNet>().or_else(|_| as_single_address()) {
            Ok(given) if given.trunc() != given => Err(NetworkError::HostBits { given }),
            parsed => parsed.map_err(|_| NetworkError::Malformed(serde_json::json!(text).to_string())),
        }
    };
    given.iter().map(parse_one).collect()
}
