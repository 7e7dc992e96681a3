//! Files of `/proc`; see proc(5).

use std::{fs, io, os::fd::AsRawFd, path::PathBuf};

/// A path to an open file. No rename changes its target, and it is short enough for the address of a socket.
pub fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns an id that changes at each boot. A file that was written under the same id has seen no power loss.
///
/// # Errors
/// `/proc` cannot be read.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}
