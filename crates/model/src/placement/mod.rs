//! Chooses a machine for each piece of work, and derives the work of each machine.

pub mod assignment;
pub mod auction;
