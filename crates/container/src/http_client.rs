//! The settings that all blocking HTTP clients of a node share.

use ureq::{
    Agent,
    config::ConfigBuilder,
    tls::{PemItem, RootCerts, TlsConfig, parse_pem},
    typestate::AgentScope,
};

/// A client that returns responses of any status. It trusts the CAs in `pem`, or those of this machine if that is empty.
pub fn trusting(pem: &str) -> ConfigBuilder<AgentScope> {
    let authorities =
        Vec::from_iter(parse_pem(pem.as_bytes()).map_while(Result::ok).filter_map(|item| match item {
            PemItem::Certificate(authority) => Some(authority),
            _ => None,
        }));
    let roots = if pem.trim().is_empty() {
        RootCerts::PlatformVerifier
    } else {
        RootCerts::new_with_certs(&authorities)
    };
    Agent::config_builder()
        .http_status_as_error(false)
        .user_agent(concat!("capstan/", env!("CARGO_PKG_VERSION")))
        .tls_config(TlsConfig::builder().root_certs(roots).build())
}

/// As [`trusting`], with the CAs of this machine.
pub fn config() -> ConfigBuilder<AgentScope> {
    trusting("")
}
