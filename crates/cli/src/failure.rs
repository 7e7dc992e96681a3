//! The failure of a command: its message, the next step to try, and the exit code.

use std::{io, process::ExitCode};

use capstan_client::{AddressError, CallError, words::after_refusal};
use capstan_compose::Error as ComposeError;

use crate::{
    console::{Console, Shade},
    text::escape,
};

/// The exit codes, as `--help` shows them.
pub const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  refused, or the request failed or was stopped
  2  the command line is wrong
  3  not found
  4  no node could serve the call; nothing has changed
  5  the outcome is unknown; the change may have been made";

/// The next steps after a failure to reach a cluster, or to authenticate. A context replaces them.
pub(crate) const CHECK_ADDRESSES: &str = "check the addresses, and that the nodes run";
pub(crate) const CHECK_NODES: &str = "check that the nodes run, and that --addr names them";
pub(crate) const GIVE_TOKEN: &str =
    "give a token with --token or in CAPSTAN_TOKEN, or store one with capstan login URL";

/// The outcome of a command, which determines its exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Done,
    Refused,
    Usage,
    NotFound,
    Unavailable,
    Unknown,
    /// For `capstan exec`, which has other exit codes.
    Code(u8),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Done => 0,
            Exit::Refused => 1,
            Exit::Usage => 2,
            Exit::NotFound => 3,
            Exit::Unavailable => 4,
            Exit::Unknown => 5,
            Exit::Code(code) => code,
        })
    }
}

/// The error of a command.
#[derive(Debug)]
pub(crate) enum Failure {
    Message(Message),
    /// The output of the command already shows the failure, such as a request that failed.
    Shown(Exit),
    /// The output could not be written, or the input not read.
    Io(io::Error),
}

/// The text that a failed command writes to standard error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) exit: Exit,
    /// The problem, in one line or several.
    pub(crate) text: String,
    /// The next step to try.
    pub(crate) next: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::Message(Message { exit, text: text.into(), next: next.into() })
    }

    /// Whether no node could serve the API call. Nothing has changed then, and the call may be repeated.
    pub(crate) fn is_unavailable(&self) -> bool {
        matches!(self, Self::Message(Message { exit: Exit::Unavailable, .. }))
    }

    /// Replaces the next step of a failure that has a message.
    pub(crate) fn suggesting(mut self, next: impl Into<String>) -> Self {
        if let Self::Message(message) = &mut self {
            message.next = next.into();
        }
        self
    }

    pub(crate) fn suggesting_if(self, condition: bool, next: impl Into<String>) -> Self {
        if condition { self.suggesting(next) } else { self }
    }
}

/// Converts the error of an API call, with `next` as the next step if the response has this status.
pub(crate) fn suggest_on(status: u16, next: impl Into<String>) -> impl FnOnce(CallError) -> Failure {
    move |error| {
        let has_status = error.status() == Some(status);
        Failure::from(error).suggesting_if(has_status, next)
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        let exit = match &error {
            CallError::Unreachable { .. } | CallError::Timeout { .. } | CallError::Broken { .. } => {
                Exit::Unavailable
            }
            CallError::Refused { status: 404, .. } => Exit::NotFound,
            CallError::Refused { status: 429 | 503 | 507, .. } => Exit::Unavailable,
            CallError::UnknownOutcome { .. } => Exit::Unknown,
            CallError::InvalidName { .. } => Exit::Usage,
            _ => Exit::Refused,
        };
        let next = match &error {
            CallError::UnknownOutcome { location: Some(path), .. } => {
                format!("{}: {path}", error.next_step())
            }
            CallError::Unreachable { .. } => CHECK_ADDRESSES.to_owned(),
            // The APIs of Spin Cycle and Diego have no 403.
            CallError::Refused { status: 401, .. } if error.code() != Some("denied") => GIVE_TOKEN.to_owned(),
            CallError::Refused { status: 400, message, address, .. }
                if capstan_client::legacy::demands_https(message) =>
            {
                let url = address.replacen("http://", "https://", 1);
                format!("capstan login {url}, or give the cluster's CA with --ca or in CAPSTAN_CA")
            }
            _ => after_refusal(error.code()).unwrap_or(error.next_step()).to_owned(),
        };
        Self::new(exit, with_sources(&error), next)
    }
}

impl From<ComposeError> for Failure {
    fn from(error: ComposeError) -> Self {
        let exit = match error {
            ComposeError::Call(error) => return error.into(),
            ComposeError::Io(error) => return error.into(),
            ComposeError::TimedOut { .. } => Exit::Unknown,
            ComposeError::Unconfirmed(_) | ComposeError::NoCommand => Exit::Usage,
            _ => Exit::Refused,
        };
        Self::new(exit, error.to_string(), error.next_step())
    }
}

impl From<AddressError> for Failure {
    fn from(error: AddressError) -> Self {
        let next = match &error {
            AddressError::Authority { .. } => "give --ca the file or the hash that capstan cluster ca prints",
            _ => "give the addresses of the nodes with --addr or in CAPSTAN_ADDR, or run capstan login URL",
        };
        Self::new(Exit::Usage, error.to_string(), next)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Writes the message of a failure, and returns the exit code.
pub(crate) fn conclude(result: Result<(), Failure>, console: &mut Console) -> Exit {
    let result = result.and_then(|()| Ok(console.flush()?));
    let message = match result {
        Ok(()) => return Exit::Done,
        Err(Failure::Shown(exit)) => return exit,
        Err(Failure::Message(message)) => message,
        Err(Failure::Io(error)) => Message {
            exit: Exit::Refused,
            text: error.to_string(),
            next: "check the input and the output of the command".to_owned(),
        },
    };
    let error = console.painted_for_error(Shade::Bad, "error:");
    let next = console.painted_for_error(Shade::Strong, "next:");
    // The text may quote user input, so escape it, and indent any line that looks like the real `next:` line.
    let text = escape::lines(&message.text).replace("\nnext:", "\n  next:");
    let next_step = escape::lines(&message.next);
    // Standard error may be closed.
    let _ = console.note(&format!("{error} {text}\n{next} {next_step}"));
    message.exit
}

/// Replaces the message of a 404 error with `text`. The server cannot send a better one, because Diego's API must keep
/// Diego's terms.
pub(crate) fn with_not_found_message(mut error: CallError, text: String) -> CallError {
    if let CallError::Refused { status: 404, message, .. } = &mut error {
        *message = text;
    }
    error
}

/// Formats an error with the chain of its causes, separated by colons.
fn with_sources(error: &CallError) -> String {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn refused(status: u16) -> CallError {
        CallError::Refused { status, code: None, message: String::new(), address: String::new() }
    }

    #[test]
    fn unchanged_and_unknown_outcomes_have_different_exit_codes() {
        let cases = [
            (CallError::Unreachable { tried: vec![] }, Exit::Unavailable),
            (CallError::Timeout { waited: Duration::ZERO, tried: vec![] }, Exit::Unavailable),
            (
                CallError::UnknownOutcome { waited: Duration::ZERO, location: None, tried: vec![] },
                Exit::Unknown,
            ),
            (CallError::InvalidName { name: "..".to_owned() }, Exit::Usage),
            (refused(400), Exit::Refused),
            (refused(404), Exit::NotFound),
            (refused(412), Exit::Refused),
            (refused(503), Exit::Unavailable),
        ];
        for (error, exit) in cases {
            let shown = error.to_string();
            let Failure::Message(message) = Failure::from(error) else { panic!("{shown} has no message") };
            assert_eq!(message.exit, exit, "{shown}");
            assert!(!message.next.is_empty(), "{shown}");
        }
    }

    #[test]
    fn a_token_that_lacks_a_role_needs_no_login() {
        for (code, needs_token) in [(None, true), (Some("denied".to_owned()), false)] {
            let error =
                CallError::Refused { status: 401, code, message: String::new(), address: String::new() };
            let Failure::Message(message) = Failure::from(error) else { panic!("no message") };
            assert_eq!(message.next == GIVE_TOKEN, needs_token);
        }
    }
}
