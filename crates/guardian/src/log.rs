//! The log of a guardian.

use std::{
    fmt,
    io::{self, Write},
};

/// Writes a line to standard error, which is also the node's log.
pub(crate) fn log_line(text: fmt::Arguments<'_>) {
    // Standard error may be closed.
    let _ = writeln!(io::stderr(), "capstan guardian: {text}");
}
