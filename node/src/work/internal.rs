//! The subcommands with which a node starts processes of its own binary. Containers have their own.

use std::{ffi::OsString, process::ExitCode};

use crate::work::{exec, instance, jobs, launch};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subcommand {
    Guardian,
    Keeper,
    Launch,
    Exec,
    Relay,
    Transfer,
    HttpRequest,
    LrpJob,
}

impl Subcommand {
    const ALL: [Self; 8] = [
        Self::Guardian,
        Self::Keeper,
        Self::Launch,
        Self::Exec,
        Self::Relay,
        Self::Transfer,
        Self::HttpRequest,
        Self::LrpJob,
    ];

    pub fn parse(argument: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|subcommand| subcommand.argument() == argument)
    }

    fn argument(self) -> &'static str {
        match self {
            Self::Guardian => "__guardian",
            Self::Keeper => "__keep",
            Self::Launch => launch::ARGUMENT,
            Self::Exec => exec::helper::ARGUMENT,
            Self::Relay => instance::network::relay::ARGUMENT,
            Self::Transfer => instance::processes::TRANSFER_ARGUMENT,
            Self::HttpRequest => jobs::http_request::ARGUMENT,
            Self::LrpJob => jobs::lrp::ARGUMENT,
        }
    }

    /// Some of them fork, so the caller must have only one thread.
    pub fn run(self, args: Vec<OsString>) -> ExitCode {
        match self {
            Self::Guardian => capstan_guardian::command::main(args.into_iter()),
            Self::Keeper => capstan_guardian::keeper::main(),
            Self::Launch => launch::main(),
            Self::Exec => exec::helper::main(&args),
            Self::Relay => instance::network::relay::main(),
            Self::Transfer => instance::processes::main_transfer(),
            Self::HttpRequest => jobs::http_request::call::main(),
            Self::LrpJob => jobs::lrp::process::main(),
        }
    }
}
