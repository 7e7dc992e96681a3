//! Moves processes into the networks of their instances.

use std::{fs::File, io, path::Path};

use nix::sched::{CloneFlags, setns};

/// Moves the calling thread into the network at `path`. Its open sockets stay in their network.
///
/// # Errors
/// There is no network at `path`, or the kernel refuses.
pub fn enter(path: &Path) -> io::Result<()> {
    Ok(join(&File::open(path)?)?)
}

/// The same for an open network.
pub(crate) fn join(network: &File) -> nix::Result<()> {
    setns(network, CloneFlags::CLONE_NEWNET)
}
