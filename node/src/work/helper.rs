//! Helper processes: a node starts its own binary with a hidden [`Subcommand`].
//!
//! A helper reads one request in JSON from standard input, so that no secret is in its arguments or its environment.
//! If it fails, it writes the reason to standard error, and exits with a code other than 0. The guardian runs the
//! node's binary, so requests need no version.
//!
//! Guardians, keepers and the launchers of containers outlive upgrades, and keep their released protocols.

use std::{
    env,
    ffi::OsStr,
    fmt::Display,
    fs,
    io::{self, Write},
    process::ExitCode,
};

use capstan_guardian::keeper::exec::StartReport;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;

/// A hidden subcommand with which a node starts its own binary as a helper process.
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
    Compose,
    Disk,
    Sockets,
}

impl Subcommand {
    const ALL: [Self; 11] = [
        Self::Guardian,
        Self::Keeper,
        Self::Launch,
        Self::Exec,
        Self::Relay,
        Self::Transfer,
        Self::HttpRequest,
        Self::LrpJob,
        Self::Compose,
        Self::Disk,
        Self::Sockets,
    ];

    pub fn parse(argument: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|subcommand| subcommand.argument() == argument)
    }

    pub fn argument(self) -> &'static str {
        match self {
            Self::Guardian => "__guardian",
            Self::Keeper => "__keep",
            Self::Launch => "__launch",
            Self::Exec => "__exec",
            Self::Relay => "__relay",
            Self::Transfer => "__transfer",
            Self::HttpRequest => "__http-request",
            Self::LrpJob => "__lrp-job",
            Self::Compose => "__compose",
            Self::Disk => "__disk",
            Self::Sockets => "__sockets",
        }
    }

    pub fn args(self) -> Vec<String> {
        vec![self.argument().to_owned()]
    }
}

pub(super) fn encode(request: &impl Serialize) -> Vec<u8> {
    // Only a path that is not UTF-8 fails, and a helper rejects an empty request.
    serde_json::to_vec(request).unwrap_or_default()
}

/// Reports to the keeper, if that waits, that this helper has started. Then serves its request.
pub(super) fn serve<R: DeserializeOwned>(run: impl FnOnce(R) -> ExitCode) -> ExitCode {
    drop(StartReport::inherit());
    serve_unreported(run)
}

/// Reads the request from standard input and passes it to `run`, without a report to the keeper. The launcher uses
/// this, because it reports the start of its program instead.
pub(super) fn serve_unreported<R: DeserializeOwned>(run: impl FnOnce(R) -> ExitCode) -> ExitCode {
    let request = serde_json::from_reader(io::stdin().lock());
    // The parse error is not printed, because it may quote a secret.
    request.map_or_else(|_| fail(1, "the helper process cannot read its request").into(), run)
}

/// Reports a failure, and returns the exit `code`.
pub(super) fn fail(code: u8, reason: impl Display) -> u8 {
    // The write fails if nobody reads standard error any more.
    let _ = writeln!(io::stderr(), "{reason}");
    code
}

/// Ends the helper of a job. A failure also goes to the result file of its try.
pub(super) fn end_job(result: Result<(), impl Display>) -> ExitCode {
    let Err(reason) = result else { return ExitCode::SUCCESS };
    fail_job(reason, env::var_os("CAPSTAN_RESULT").as_deref())
}

pub(super) fn fail_job(reason: impl Display, result_file: Option<&OsStr>) -> ExitCode {
    let code = fail(1, &reason);
    let result = json!({ "state": "FAIL", "exit": code, "error": reason.to_string() });
    if let Some(path) = result_file
        && let Err(error) = fs::write(path, result.to_string())
    {
        fail(code, format!("cannot write the result: {error}"));
    }
    code.into()
}
