//! Calls under `/v1`, the API of Diego's clients.

mod events;
mod frames;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod logs;
mod lrps;
mod tasks;

pub(super) use self::lrps::not_enforced;
pub use self::{
    events::{EventStream, Notice},
    logs::{LogQuery, LogStream, Stream},
};
