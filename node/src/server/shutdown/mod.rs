//! The reasons for which a node stops, and the steps that it takes then.

pub mod leave;
pub mod lost;
pub(super) mod server_role;
pub(super) mod signals;
pub(super) mod stopping;
