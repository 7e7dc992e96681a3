//! The values that the model and the guardian share, so that a changed rule does not rebuild the guardian.
//!
//! Other crates import them from `capstan_model`. As there, nothing here reads a clock or a file.

pub mod egress;
pub mod ids;
pub mod isolation;
pub mod network_policy;
pub mod time;

/// The most bytes kept of one stream of one try.
pub const STREAM_BYTES_MAX: usize = 64 * 1024;
/// The variable with the id of the request that users see.
pub const REQUEST_ID: &str = "CAPSTAN_REQUEST_ID";
