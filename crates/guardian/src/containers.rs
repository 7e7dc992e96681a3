//! Withholds from host processes the rights that the guardian has only for containers (ADR 40).
//!
//! The unit of a cell with images allows setuid programs, for `newuidmap`, and low ports. Its variable
//! `CONTAINERS_ONLY` lists which of them other programs lose. Without that variable nothing changes, so `sudo`
//! works wherever the guardian's own sandbox allows it.
//!
//! This restrains a compromised program. It does not restrain the author of a manifest, who can set [`MARK`].

use std::{env, ffi::OsString};

use nix::{errno::Errno, sys::prctl};
use rustix::thread::CapabilitySet;
use serde::{Deserialize, Serialize};

use crate::capabilities;

/// Holds the request of `__container`, `__enter` and `__image`, also if other programs wrap them.
const MARK: &str = "CAPSTAN_CONTAINER_REQUEST_0";

/// The rights that a program loses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Withheld {
    setuid: bool,
    low_ports: bool,
}

impl Withheld {
    /// Reads the environment of the guardian.
    pub(crate) fn of_guardian() -> Self {
        let words = env::var("CONTAINERS_ONLY").unwrap_or_default();
        let has = |right| words.split_whitespace().any(|word| word == right);
        Self { setuid: has("setuid"), low_ports: has("low-ports") }
    }

    /// Drops the rights, unless `environment` is that of a container's process.
    pub(crate) fn apply(self, environment: &[(OsString, OsString)]) -> Result<(), Errno> {
        if environment.iter().any(|(name, _)| name == MARK) {
            return Ok(());
        }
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
        let after = |setuid, low_ports, variable: &'static str| {
            let apply = move || Withheld { setuid, low_ports }.apply(&[(variable.into(), "{}".into())]);
            thread::spawn(move || apply().map(|()| rights())).join().unwrap().unwrap()
        };
        let (setuid, low_ports) = rights();
        assert_eq!(after(true, false, "PATH"), (false, low_ports));
        assert_eq!(after(false, true, "PATH"), (setuid, false));
        assert_eq!(after(true, true, MARK), (setuid, low_ports));
    }
}
