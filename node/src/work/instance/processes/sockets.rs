//! The listening sockets that the program of an instance gets, with the manifest's `sockets`.
//!
//! The launcher of a container binds them. For a host process, `capstan __sockets` does, and then becomes the program.

use std::process::{Command, ExitCode, Stdio};

use capstan_container::{EXIT_FAILED, Sockets};
use capstan_model::processes::lrp::version::Health;

use super::HostDriver;
use crate::work::{helper, http_check};

impl HostDriver {
    /// The sockets of the instance, with the HTTP check that their callers wait for. `None` if it gets no sockets.
    pub(super) fn sockets(&self) -> Option<Sockets> {
        let check = || {
            let Health::Http { port, path } = self.health.get()? else { return None };
            let address = *self.addresses(*port)?.first()?;
            let host = self.contents.health_host.clone().unwrap_or_else(|| address.to_string());
            Some((address, http_check::request(&host, path)))
        };
        let addresses = &self.contents.sockets;
        if addresses.is_empty() {
            return None;
        }
        Some(Sockets { addresses: addresses.clone(), check: check() })
    }
}

pub fn main() -> ExitCode {
    helper::serve(|(sockets, program, args): (Sockets, String, Vec<String>)| {
        let Err(error) = sockets.exec(Command::new(&program).args(args).stdin(Stdio::null()));
        helper::fail(EXIT_FAILED, format!("cannot start {program}: {error}")).into()
    })
}
