//! Where and when jobs may run: owners, hosts, locks and limits.

pub mod adoption;
pub mod demand;
pub mod hosts;
pub mod locks;
pub(crate) mod memory;
pub mod offers;
pub(super) mod ownership;
pub mod parts;
pub(crate) mod placing;
pub mod supersede;
