//! The trends of sites and services (ADR 80). `store` has them on the disk of a server. `proxy` reads the counters of a
//! proxy on this machine.

pub mod proxy;
mod store;

pub use self::store::TrendStore;
