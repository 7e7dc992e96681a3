//! Operations that more than one API needs, and the wire types that they return.

pub(crate) mod events;
pub(crate) mod job_output;
pub(crate) mod lrps;
pub(crate) mod requests;
pub(crate) mod status;
