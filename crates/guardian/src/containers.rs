//! Withholds from host processes the rights that the guardian has only for containers (ADR 40).
//!
//! The unit of a cell with images allows setuid programs, for `newuidmap`, and low ports. Its variable
//! `CONTAINERS_ONLY` lists which of them other programs lose. Without that variable nothing changes, so `sudo`
//! works wherever the guardian's own sandbox allows it.

use std::env;

use nix::{errno::Errno, sys::prctl};
use rustix::thread::CapabilitySet;
use serde::{Deserialize, Serialize};

use crate::capabilities;

/// The privileges that are withheld from a host process because only containers need them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DroppedRights {
    setuid: bool,
    low_ports: bool,
    /// Whether it keeps the right to low ports when root changes its user.
    pub(crate) serves_containers: bool,
}

impl DroppedRights {
    /// Reads the rights that host processes must lose from the guardian's variable `CONTAINERS_ONLY`.
    pub(crate) fn of_guardian() -> Self {
        let words = env::var("CONTAINERS_ONLY").unwrap_or_default();
        let has = |right| words.split_whitespace().any(|word| word == right);
        Self { setuid: has("setuid"), low_ports: has("low-ports"), serves_containers: false }
    }

    /// The rights to withhold from one process: these, or none if it serves containers.
    pub(crate) fn unless(self, serves_containers: bool) -> Self {
        if serves_containers { Self { serves_containers, ..Self::default() } } else { self }
    }

    /// Drops the rights.
    pub(crate) fn apply(self) -> Result<(), Errno> {
        if self.low_ports {
            capabilities::remove(CapabilitySet::NET_BIND_SERVICE)?;
        }
        if self.setuid { prctl::set_no_new_privs() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn only_listed_rights_are_withheld_and_only_from_host_processes() {
        let rights = || {
            let permitted = rustix::thread::capabilities(None).unwrap().permitted;
            (!prctl::get_no_new_privs().unwrap(), permitted.contains(CapabilitySet::NET_BIND_SERVICE))
        };
        // Both are attributes of a thread.
        let after = |setuid, low_ports, serves_containers| {
            let apply = move || {
                DroppedRights { setuid, low_ports, serves_containers: false }
                    .unless(serves_containers)
                    .apply()
            };
            thread::spawn(move || apply().map(|()| rights())).join().unwrap().unwrap()
        };
        let (setuid, low_ports) = rights();
        assert_eq!(after(true, false, false), (false, low_ports));
        assert_eq!(after(false, true, false), (setuid, false));
        assert_eq!(after(true, true, true), (setuid, low_ports));
    }
}
