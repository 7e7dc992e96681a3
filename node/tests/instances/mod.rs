//! Instances as real processes, with the real guardian and driver.

#![allow(clippy::unwrap_used, reason = "it is part of tests")]

mod fencing;
mod machine;
mod networks;
mod processes;
pub(crate) mod transfers;
