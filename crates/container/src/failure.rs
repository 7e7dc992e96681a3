//! How the processes of this crate report that they cannot do their work.

use std::{
    fmt::Display,
    io::{self, Write},
};

/// The exit code if the container did not start, or has lost its network.
pub const EXIT_FAILED: u8 = 125;
/// The exit code if the program cannot be executed.
pub const EXIT_NOT_EXECUTABLE: u8 = 126;
/// The exit code if the container does not have the program.
pub const EXIT_NOT_FOUND: u8 = 127;

/// Adds the attempt to an error.
pub(crate) trait Context<T> {
    /// The message becomes `cannot ATTEMPT: ERROR`.
    fn cannot(self, attempt: impl Display) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn cannot(self, attempt: impl Display) -> io::Result<T> {
        self.map_err(|error| {
            let error = error.into();
            io::Error::new(error.kind(), format!("cannot {attempt}: {error}"))
        })
    }
}

/// An error with the next step for the operator.
pub(crate) fn with_remedy(error: impl Display, remedy: impl Display) -> io::Error {
    io::Error::other(format!("{error}\nnext: {remedy}"))
}

/// Writes a line to standard error, which nobody may be reading.
pub(crate) fn report(message: impl Display) {
    let _ = io::stderr().write_all(format!("{message}\n").as_bytes());
}
