//! The standard output, whose reader may end early, as `head` does.

use std::{
    fmt,
    io::{self, Write},
};

/// `println!`, but the end of the reader changes nothing: the exit code is still the result of the command.
macro_rules! say {
    ($($text:tt)+) => {
        $crate::output::write_line(format_args!($($text)+))
    };
}
pub(crate) use say;

pub(crate) fn write_line(text: fmt::Arguments<'_>) {
    if let Err(error) = writeln!(io::stdout(), "{text}") {
        assert!(error.kind() == io::ErrorKind::BrokenPipe, "cannot write the output: {error}");
    }
}
