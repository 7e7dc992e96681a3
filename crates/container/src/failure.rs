//! How the processes of this crate report that they cannot do their work.

use std::{
    fmt::Display,
    fs,
    io::{self, Write},
};

/// The exit code if the container did not start, or has lost its network.
pub const EXIT_FAILED: u8 = 125;
/// The exit code if the program cannot be executed.
pub const EXIT_NOT_EXECUTABLE: u8 = 126;
/// The exit code if the container does not have the program.
pub const EXIT_NOT_FOUND: u8 = 127;

/// Adds the failed operation to the message of an error.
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

/// Adds a remedy to an error if AppArmor may have caused it. Ubuntu lets a program without a profile create a user
/// namespace, and denies it all capabilities there. So any later call can be the first that fails.
pub(crate) fn with_apparmor_remedy(error: io::Error) -> io::Error {
    let begins = |file: &str, start: &str| fs::read_to_string(file).is_ok_and(|text| text.starts_with(start));
    let is_denied = error.kind() == io::ErrorKind::PermissionDenied
        && begins("/proc/sys/kernel/apparmor_restrict_unprivileged_userns", "1");
    let is_confined = || begins("/proc/self/attr/current", "unprivileged_userns");
    if !is_denied && !is_confined() {
        return error;
    }
    with_remedy(
        format_args!("{error}; AppArmor restricts user namespaces on this machine"),
        "install capstan-containers, or load deploy/apparmor/capstan with the path of this binary",
    )
}

/// Writes a line to standard error, which nobody may be reading.
pub(crate) fn report(message: impl Display) {
    let _ = io::stderr().write_all(format!("{message}\n").as_bytes());
}
