//! Why a command has failed, and what to do about it.

use std::{io, time::Duration};

use capstan_client::{
    CallError,
    cluster::{ReleaseFailure, ReleaseFailureKind},
    words,
};

use crate::Finding;

/// The history keeps so many characters of a failure.
const FAILURE_CHARS_MAX: usize = 4_000;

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
    /// The cause of a failed release.
    #[error("{}", .0.message)]
    Release(ReleaseFailure),
    /// The task of this service is gone, and this process has not seen its end.
    #[error("the task {0} was removed before its result was read")]
    TaskLost(String),
    /// The cluster continues.
    #[error("{text}")]
    TimedOut { text: String, next: String },
    /// The failure of the loser of two concurrent deployments.
    #[error(
        "another deployment has changed {service} at the same time: {change}\n  \
         this command has stopped and reverts nothing, so the stack may have services of both"
    )]
    Overtaken { service: String, change: String },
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

    pub(crate) fn overtaken(service: &str, change: &str) -> Self {
        Self::Overtaken { service: service.to_owned(), change: change.to_owned() }
    }

    /// Returns the error for a caller whose wait has timed out. If the obstacle is more than slowness, such as a
    /// service that keeps crashing, that failure is the error.
    pub(crate) fn of_timeout(wait_max: Duration, obstacle: &ReleaseFailure) -> Self {
        if obstacle.kind != ReleaseFailureKind::Slow {
            return Self::Release(obstacle.clone());
        }
        Self::timed_out(
            format!("timed out after {}: {}", humantime::format_duration(wait_max), obstacle.message),
            &obstacle.next,
        )
    }

    /// Turns a refusal into a release failure of `service`. Other errors stay as they are.
    pub(crate) fn attributed_to(self, service: &str) -> Self {
        let mut failure = self.to_failure().of(service);
        match self {
            Self::Call(_) if self.is_refusal() && !self.is_transient() => {
                failure.message = format!("{service}: {}", failure.message);
            }
            Self::Refused { .. } => {}
            other => return other,
        }
        Self::Release(failure)
    }

    /// Converts the error to the failure that the release history stores, with a shortened message.
    pub fn to_failure(&self) -> ReleaseFailure {
        let (kind, message) = match self {
            Self::Release(failure) => {
                return ReleaseFailure::new(failure.kind, shortened(&failure.message), &failure.next)
                    .of(&failure.service);
            }
            // Keep only the message: the full error also names the node's address, which is irrelevant in the history.
            Self::Call(CallError::Refused { message, .. }) => (ReleaseFailureKind::Failed, message.clone()),
            Self::TimedOut { .. } => (ReleaseFailureKind::Slow, self.to_string()),
            Self::Overtaken { .. } => (ReleaseFailureKind::Overtaken, self.to_string()),
            Self::Conflicts(_) => (ReleaseFailureKind::Conflict, self.to_string()),
            _ => (ReleaseFailureKind::Failed, self.to_string()),
        };
        ReleaseFailure::new(kind, shortened(&message), self.next_step())
    }

    /// Whether another attempt, with the progress that the cluster has recorded, may get further.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Call(CallError::UnknownOutcome { .. } | CallError::Refused { status: 502 | 504, .. }) => {
                true
            }
            Self::TaskLost(_) => true,
            _ => self.is_unavailable(),
        }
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
            Self::Release(failure) => &failure.next,
            Self::TaskLost(_) => "check its effects before you run capstan compose up again",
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

fn shortened(message: &str) -> String {
    message.chars().take(FAILURE_CHARS_MAX).collect()
}
