//! The ingress: which host names lead to which instances (ADR 58).
//!
//! [`declared`] reads the `routes` of one LRP. [`routes`] decides between LRPs.

pub mod declared;
pub mod defaults;
pub mod routes;

/// The name and the domain of the proxy's system LRP, and the name of its token.
pub const PROXY: &str = "capstan-ingress";

/// The secret with the proxy's token. Its name tells which token that is, although nobody can read it.
pub fn token_secret(token_id: &str) -> String {
    format!("{PROXY}-{token_id}")
}
