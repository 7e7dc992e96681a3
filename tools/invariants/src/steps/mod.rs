//! Generated files in the steps format, and a reference interpreter for them. The tests of `model` and the simulator
//! compare the product with it.

#![expect(clippy::unwrap_used, reason = "only tests run this, on files that it has generated itself")]

pub mod file;
pub mod generator;
pub mod reference;
pub mod scenario;
