//! Tests of the client against scripted nodes, and of the wire types against recorded responses.
//!
//! They are one binary, because each binary costs seconds to link. List a new file here.

#![expect(clippy::unwrap_used, reason = "clippy takes the helpers of a test file for production code")]

mod failover;
mod new_types;
mod receptor_shapes;
mod receptor_streams;
mod spin_cycle_shapes;
mod tls;
