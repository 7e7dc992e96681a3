//! Files without a name, which pass data to another process.

use std::{
    fs::File,
    io::{self, Seek, Write},
    os::fd::OwnedFd,
};

use nix::sys::memfd::{MFdFlags, memfd_create};

/// Makes a file with this content, to be read from its start.
pub fn with(content: &[u8]) -> io::Result<File> {
    let mut file = File::from(make()?);
    file.write_all(content)?;
    file.rewind()?;
    Ok(file)
}

fn make() -> nix::Result<OwnedFd> {
    // With `vm.memfd_noexec=2` Linux refuses files without this flag. Before 6.3 it refuses the flag.
    const NOEXEC_SEAL: MFdFlags = MFdFlags::from_bits_retain(0x8);
    memfd_create(c"capstan", MFdFlags::MFD_CLOEXEC | NOEXEC_SEAL)
        .or_else(|_| memfd_create(c"capstan", MFdFlags::MFD_CLOEXEC))
}
