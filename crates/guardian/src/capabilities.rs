//! The capabilities with which a guardian runs work as another user; see capabilities(7).
//!
//! A guardian that is not root has them as ambient capabilities, so its keepers inherit them. Each program
//! loses them before it starts. Other capabilities pass on to the programs, unless only containers may have
//! them ([`crate::containers`]).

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

pub(crate) fn give_up() -> Result<(), Errno> {
    remove(ALL)
}

/// Drops capabilities from all sets of this thread. The kernel then drops them from the ambient set too.
pub(crate) fn remove(unwanted: CapabilitySet) -> Result<(), Errno> {
    let errno = |error: rustix::io::Errno| Errno::from_raw(error.raw_os_error());
    let mut sets = capabilities(None).map_err(errno)?;
    if !sets.permitted.union(sets.inheritable).intersects(unwanted) {
        // The seccomp filter of an older unit forbids the call below.
        return Ok(());
    }
    for set in [&mut sets.effective, &mut sets.permitted, &mut sets.inheritable] {
        set.remove(unwanted);
    }
    set_capabilities(None, sets).map_err(errno)
}
