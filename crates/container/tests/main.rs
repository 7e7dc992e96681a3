//! Tests with real containers, and with registries on loopback.

#![expect(clippy::unwrap_used, reason = "clippy takes the helpers of a test file for production code")]

mod image;
mod launcher;
