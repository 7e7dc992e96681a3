//! Connections to servers, workers and resolvers, and the keys that secure them.
//!
//! * [`peer`]: the peer port, and connections between servers.
//! * [`worker`], [`gateway`]: the two ends of a worker's connection.
//! * [`link`]: the assignment and the reports of a machine, over either.
//! * [`calls`]: the numbers and types of RPCs. [`frame`], `exchange`: the bytes of all connections.
//! * [`blobs`]: large files, which servers keep outside the log. `providers`: calls of OpenID providers.
//! * [`resolver`]: the addresses of host names, also while DNS is down.
//! * [`tls`]: keys and certificates. [`keyring`]: the keys of secrets. [`dns`]: healthy instances by name.

pub mod blobs;
pub mod calls;
pub mod dns;
mod exchange;
pub mod frame;
pub mod gateway;
pub mod keyring;
pub mod link;
pub mod peer;
pub(crate) mod providers;
pub mod resolver;
pub mod tls;
pub mod worker;
