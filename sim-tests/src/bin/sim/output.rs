//! The standard output, whose reader may end early, as `head` does.

use std::{
    fmt,
    io::{self, Write},
    process,
};

/// As for a wrong command line.
pub(crate) const EXIT_BAD_INPUT: u8 = 2;

/// `println!`, but the end of the reader changes nothing: the exit code is still the result of the command.
macro_rules! say {
    ($($text:tt)+) => {
        $crate::output::write_line(format_args!($($text)+))
    };
}
pub(crate) use say;

pub(crate) fn write_line(text: fmt::Arguments<'_>) {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            eprintln!("error: cannot write the output: {error}");
            process::exit(EXIT_BAD_INPUT.into());
        }
        _ => {}
    }
}
