//! Reads the output of the tries of a job, through any node.
//!
//! While a try runs, its node has the last part of both streams in memory, with times. Afterwards the archive
//! has it as text. [`reader`] reads one try from both places, and [`lines`] splits the bytes into lines.

pub(crate) mod lines;
pub(crate) mod reader;
pub(crate) mod tries;
