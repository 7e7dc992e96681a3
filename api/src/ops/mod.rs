//! Operations that more than one API needs, and the wire types that they return.

pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod backups;
pub(crate) mod cells;
pub(crate) mod certificates;
pub(crate) mod events;
pub(crate) mod incidents;
pub(crate) mod ingress;
pub(crate) mod instance_output;
pub(crate) mod job_output;
pub(crate) mod lrps;
pub(crate) mod machines;
pub(crate) mod network;
pub(crate) mod nodes;
pub(crate) mod problems;
pub(crate) mod requests;
pub(crate) mod secrets;
pub(crate) mod specs;
pub(crate) mod status;
pub(crate) mod stopping;
pub(crate) mod triggers;
pub(crate) mod usage_history;
pub(crate) mod variables;
pub(crate) mod volumes;
pub(crate) mod waits;
