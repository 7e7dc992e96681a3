//! The entry point of each [`Subcommand`].

use std::{env, ffi::OsString, process::ExitCode};

use super::disk;
use crate::work::{exec, helper::Subcommand, instance, jobs, launch};

impl Subcommand {
    /// Runs this helper in the current process. Some helpers fork, so the caller must have only one thread.
    pub fn run(self, args: Vec<OsString>) -> ExitCode {
        match self {
            Self::Guardian => capstan_guardian::command::main(args.into_iter()),
            Self::Keeper => capstan_guardian::keeper::main(launch::main),
            Self::Launch => launch::main(env::vars_os().collect()),
            Self::Exec => exec::helper::main(),
            Self::Relay => instance::network::relay::main(),
            Self::Transfer => instance::processes::main_transfer(),
            Self::HttpRequest => jobs::http_request::call::main(),
            Self::LrpJob => jobs::lrp::process::main(),
            Self::Compose => jobs::compose::main(),
            Self::Disk => disk::helper::main(),
            Self::Sockets => instance::processes::main_sockets(),
        }
    }
}
