//! The capabilities with which a guardian runs work as another user; see capabilities(7).
//!
//! A guardian that is not root has them as ambient capabilities, so its keepers inherit them. Each program
//! loses them before it starts. Other capabilities, such as one for low ports, pass on to the programs.

use nix::errno::Errno;
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

/// To become the user, to give it a directory, to signal its processes, and to remove its files.
const NEEDED: CapabilitySet = CapabilitySet::SETUID
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::CHOWN)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER);
/// With `hidepid`, the guardian needs `CAP_SYS_PTRACE` too, to see the processes of that user.
const ALL: CapabilitySet = NEEDED.union(CapabilitySet::SYS_PTRACE);

/// Whether this thread can run work as another user.
pub(crate) fn are_held() -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(NEEDED))
}

/// Whether a program that this thread executes could inherit any of them.
pub(crate) fn are_inherited() -> bool {
    capabilities(None).is_ok_and(|sets| sets.inheritable.intersects(ALL))
}

/// Drops them from all sets of this thread. The kernel then drops them from the ambient set too.
pub(crate) fn give_up() -> Result<(), Errno> {
    let errno = |error: rustix::io::Errno| Errno::from_raw(error.raw_os_error());
    let mut sets = capabilities(None).map_err(errno)?;
    if !sets.permitted.union(sets.inheritable).intersects(ALL) {
        // The seccomp filter of an older unit forbids the call below.
        return Ok(());
    }
    for set in [&mut sets.effective, &mut sets.permitted, &mut sets.inheritable] {
        set.remove(ALL);
    }
    set_capabilities(None, sets).map_err(errno)
}
