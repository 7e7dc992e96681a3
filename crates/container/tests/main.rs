//! Tests with real containers, and with registries on loopback.

mod image;
mod launcher;
