//! The ingress: which host names lead to which instances (ADR 58).
//!
//! [`declared`] reads the `routes` of one LRP. [`routes`] decides between LRPs, and [`sites`] combines them.
//! [`tcp`] has the routes without a host name, and [`plain_ports`] the ports that only the proxies may reach.

pub mod declared;
pub mod defaults;
pub mod metrics;
pub mod networks;
pub mod plain_ports;
pub mod port_entries;
pub mod routes;
pub mod sites;
pub mod tcp;

use crate::{machine::state::State, processes::lrp::guid::ProcessGuid};

/// The name and the domain of the proxy's system LRP, and the name of its token.
pub const PROXY: &str = "capstan-ingress";

/// The secret with the proxy's token. Its name tells which token that is, although nobody can read it.
pub fn token_secret(token_id: &str) -> String {
    format!("{PROXY}-{token_id}")
}

/// Whether this LRP runs the proxies. DNS records name their machines, so they outlast a drain as pinned instances do.
pub fn is_proxy(state: &State, guid: &ProcessGuid) -> bool {
    guid.as_str() == PROXY && state.certificates.config().is_some() && state.lrps.is_system(guid)
}
