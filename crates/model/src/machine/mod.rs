//! The state machine itself: its input, its output, their bytes, and the one function between them.

pub mod apply;
pub mod budget;
pub mod command;
pub mod encoding;
pub mod event;
pub mod idempotency;
pub mod invariant;
pub mod log_time;
pub mod rejection;
pub mod reply;
pub mod rows;
pub mod session;
pub mod state;
pub mod versions;
