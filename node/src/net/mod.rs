//! Connections to servers, workers and resolvers, and the keys that secure them.

pub mod calls;
pub mod dns;
pub mod gateway;
pub mod keyring;
pub mod link;
pub mod peer;
pub mod tls;
pub mod worker;
