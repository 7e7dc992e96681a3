//! Commands in running instances, for `capstan exec`.
//!
//! The cell of an instance keeps the sessions, and other nodes forward calls to it. The guardian starts a
//! [`helper`] as one more process of the instance, so the command has the instance's limits, and ends with the
//! instance or the node. The helper hands the command's pipes or terminal to the node (`link`). The node reads
//! and writes them only during a call (`streams`), so the kernel's buffers give the backpressure.

pub mod helper;
mod link;
mod readers;
mod sessions;
mod streams;
pub(crate) mod transfers;

pub use self::sessions::{SessionTable, Sessions};
