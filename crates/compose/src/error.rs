//! Why a command has failed, and what to do about it.

use std::io;

use capstan_client::{CallError, words};

use crate::Finding;

/// The error of a compose command.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The last error in the files. The observer has got the others.
    #[error("{0}")]
    Files(Finding),
    /// The command cannot be carried out, or a service has failed.
    #[error("{text}")]
    Refused { text: String, next: String },
    /// The cluster continues.
    #[error("{text}")]
    TimedOut { text: String, next: String },
    /// The failure of the loser of two concurrent deployments.
    #[error(
        "another deployment has changed {guid} at the same time: {change}\n  \
         this command has stopped and reverts nothing, so the project may have services of both"
    )]
    Overtaken { guid: String, change: String },
    /// Both the stack and a program have changed files. Each line names a volume and its files.
    #[error("local files would replace data that a program has written\n  {}", .0.join("\n  "))]
    Conflicts(Vec<String>),
    /// Nobody can answer this question.
    #[error("cannot ask for confirmation without a terminal: {0}")]
    Unconfirmed(String),
    #[error("nothing was changed")]
    Declined,
    #[error("there is no command to run")]
    NoCommand,
}

impl Error {
    pub(crate) fn refused(text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::Refused { text: text.into(), next: next.into() }
    }

    pub(crate) fn timed_out(text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::TimedOut { text: text.into(), next: next.into() }
    }

    pub(crate) fn overtaken(guid: &str, change: &str) -> Self {
        Self::Overtaken { guid: guid.to_owned(), change: change.to_owned() }
    }

    pub(crate) fn is_unavailable(&self) -> bool {
        matches!(self, Self::Call(error) if error.is_unavailable())
    }

    /// Whether the same input would fail again.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Call(CallError::Refused { .. })) && !self.is_unavailable()
    }

    /// The next step for a user of the command line.
    pub fn next_step(&self) -> &str {
        match self {
            Self::Call(error) => words::after_refusal(error.code()).unwrap_or(error.next_step()),
            Self::Io(_) => "check the input and the output of the command",
            Self::Files(finding) => finding.next_step().unwrap_or_default(),
            Self::Refused { next, .. } | Self::TimedOut { next, .. } => next,
            Self::Overtaken { .. } => {
                "let the other one finish; then capstan compose plan shows how your files differ, \
                 and capstan compose up overwrites its changes with yours"
            }
            Self::Conflicts(_) => {
                "undo the local changes, or move the local data away; capstan compose up --replace-data \
                 overwrites these files, and keeps a copy of the volume"
            }
            Self::Unconfirmed(_) => "add --yes",
            Self::Declined => "answer y, or add --yes",
            Self::NoCommand => "add one after the name of the service",
        }
    }
}
