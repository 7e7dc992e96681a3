//! Workers: machines that run instances, tasks and jobs, without a Raft log and without the cluster's state.
//!
//! * [`admission`]: how a server lets one join.
//! * [`connection`]: its link to a [`crate::net::gateway`].
//!
//! [`crate::server`] starts and stops the process, as it does for servers.

pub mod admission;
pub mod connection;
