//! What every handler works with: the cluster, the ports of its node, and the rights of its caller.

pub(crate) mod access;
pub(crate) mod archive;
pub(crate) mod auth;
pub(crate) mod busy;
pub(crate) mod endpoints;
pub(crate) mod output_query;
pub(crate) mod plain_callers;
pub mod ports;
pub(crate) mod read;
pub(crate) mod specs_in_use;
pub(crate) mod streams;
