//! The capabilities with which a guardian runs work as another user; see capabilities(7).
//!
//! A guardian that is not root has them as ambient capabilities, so its keepers inherit them. Each program
//! loses them before it starts. Other capabilities pass on to the programs, unless only containers may have
//! them ([`crate::containers`]).

use std::io;

use nix::errno::Errno;
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, configure_capability_in_ambient_set, set_capabilities,
    set_keep_capabilities,
};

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
pub(crate) fn can_switch_user() -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(NEEDED))
}

/// Whether a program that this thread executes could inherit any of them.
pub(crate) fn are_inheritable() -> bool {
    capabilities(None).is_ok_and(|sets| sets.inheritable.intersects(ALL))
}

pub(crate) fn drop_user_switching() -> Result<(), Errno> {
    remove(ALL)
}

/// Calls `change_user`, and keeps only `CAP_NET_BIND_SERVICE` across it, as an ambient capability, so that programs may
/// listen on low ports. If it cannot be kept, only the user changes. It does not allocate.
pub(crate) fn keep_low_ports(change_user: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    const KEPT: CapabilitySet = CapabilitySet::NET_BIND_SERVICE;
    if !capabilities(None)?.permitted.contains(KEPT) || set_keep_capabilities(true).is_err() {
        return change_user();
    }
    change_user()?;
    set_capabilities(None, CapabilitySets { effective: KEPT, permitted: KEPT, inheritable: KEPT })?;
    Ok(configure_capability_in_ambient_set(KEPT, true)?)
}

/// Drops capabilities from all sets of this thread. The kernel then drops them from the ambient set too.
pub(crate) fn remove(unwanted: CapabilitySet) -> Result<(), Errno> {
    let errno = |error: rustix::io::Errno| Errno::from_raw(error.raw_os_error());
    let mut sets = capabilities(None).map_err(errno)?;
    if !sets.permitted.union(sets.inheritable).intersects(unwanted) {
        // Skip the needless `capset`, which the seccomp filter of an older systemd unit forbids.
        return Ok(());
    }
    for set in [&mut sets.effective, &mut sets.permitted, &mut sets.inheritable] {
        set.remove(unwanted);
    }
    set_capabilities(None, sets).map_err(errno)
}
