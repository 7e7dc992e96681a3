//! What a command tells its caller, and what it asks.

use capstan_client::{
    cluster::{ReleaseFailure, ReleaseLine, ReleaseLineKind, ReleaseStatus},
    words::escape,
};
use futures::{
    StreamExt,
    stream::{self, LocalBoxStream},
};

use crate::{Error, Finding};

/// A progress message or diagnostic that a compose command sends to its caller. Its strings may contain untrusted text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A note or an error about a key in a file.
    Finding(Finding),
    Note(String),
    Warning(String),
    /// What the command does now.
    Status(String),
    /// The reason of a wait. It repeats with each poll, as the next two do.
    Waiting(String),
    /// The number of services that are ready, and what holds the others up.
    Steps(ReleaseStatus),
    Unreachable,
    /// The progress of an image, in bytes.
    Upload {
        name: String,
        sent: u64,
        total: u64,
    },
    /// The progress of a part of a backup.
    Transfer {
        name: String,
        bytes: u64,
        total: u64,
    },
    /// A wait or an upload is over.
    Idle,
    /// A line of a service that runs to completion.
    TaskOutput {
        service: String,
        text: String,
    },
    /// Such a service has ended.
    TaskEnded(String),
    /// The line of an instance, after a warning about it.
    Excerpt(String),
}

/// The user's reply when a compose command asks before it hides or deletes data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsentReply {
    Yes,
    No,
    /// There is nobody to ask.
    Absent,
}

/// Receives the progress and the questions of a compose command: a terminal, or the log of a pipeline step.
pub trait Observer {
    fn event(&mut self, event: Event);
    /// Asks before data is hidden or deleted.
    fn ask(&mut self, question: &str) -> ConsentReply;

    /// Takes over the signals that would end the process. A command calls this just before it changes services.
    fn signals(&mut self) -> Signals {
        no_signals()
    }
}

/// The user's demands to stop. The first cancels a release, and the second ends the wait for its undo.
pub type Signals = LocalBoxStream<'static, ()>;

pub(crate) fn no_signals() -> Signals {
    stream::pending().boxed_local()
}

impl From<ReleaseLine> for Event {
    fn from(line: ReleaseLine) -> Self {
        match line.kind {
            ReleaseLineKind::Note => Self::Note(line.text),
            ReleaseLineKind::Warning => Self::Warning(line.text),
            ReleaseLineKind::Waiting => Self::Waiting(line.text),
            ReleaseLineKind::Excerpt => Self::Excerpt(line.text),
            ReleaseLineKind::TaskEnded => Self::TaskEnded(line.text),
            _ => Self::Status(line.text),
        }
    }
}

impl Event {
    /// Whether each poll sends it again, so that a log should have its line only once.
    pub fn repeats(&self) -> bool {
        matches!(self, Self::Waiting(_) | Self::Unreachable)
    }

    /// Converts the event to a line for the stored log of a release. Returns `None` for progress events, and for task
    /// output, which stays on the task's cell.
    pub fn into_release_line(self) -> Option<ReleaseLine> {
        let (kind, text) = match self {
            Self::Finding(finding) => (ReleaseLineKind::Status, finding.lines().join("; ")),
            Self::Note(text) => (ReleaseLineKind::Note, text),
            Self::Warning(text) => (ReleaseLineKind::Warning, text),
            Self::Status(text) => (ReleaseLineKind::Status, text),
            Self::Waiting(text) => (ReleaseLineKind::Waiting, text),
            Self::TaskEnded(service) => (ReleaseLineKind::TaskEnded, service),
            Self::Excerpt(text) => (ReleaseLineKind::Excerpt, text),
            Self::Steps(_)
            | Self::Unreachable
            | Self::Upload { .. }
            | Self::Transfer { .. }
            | Self::Idle
            | Self::TaskOutput { .. } => return None,
        };
        Some(ReleaseLine::new(kind, text))
    }

    /// Formats the event as a log line. Returns `None` if the event only reports progress.
    pub fn line(&self) -> Option<String> {
        Some(escape::line(&match self {
            Self::Finding(finding) => return Some(finding.lines().join("\n")),
            Self::Note(text) => format!("note: {text}"),
            Self::Warning(text) => format!("warning: {text}"),
            Self::Status(text) | Self::Waiting(text) => text.clone(),
            Self::Unreachable => "no node responds; still waiting".to_owned(),
            Self::TaskOutput { service, text } => {
                return Some(escape::output(&format!("{service} | {text}")));
            }
            Self::Excerpt(text) => format!("  | {text}"),
            Self::Steps(_)
            | Self::TaskEnded(_)
            | Self::Upload { .. }
            | Self::Transfer { .. }
            | Self::Idle => return None,
        }))
    }
}

impl dyn Observer + '_ {
    pub(crate) fn note(&mut self, text: impl Into<String>) {
        self.event(Event::Note(text.into()));
    }

    pub(crate) fn warn(&mut self, text: impl Into<String>) {
        self.event(Event::Warning(text.into()));
    }

    pub(crate) fn status(&mut self, text: impl Into<String>) {
        self.event(Event::Status(text.into()));
    }

    /// Reports that `ready` of `steps` steps are done, and what holds up the others.
    pub(crate) fn report_obstacle(&mut self, ready: usize, steps: usize, obstacle: ReleaseFailure) {
        let mut status = ReleaseStatus::default();
        status.ready = ready.try_into().unwrap_or(u32::MAX);
        status.steps = steps.try_into().unwrap_or(u32::MAX);
        status.obstacle = Some(obstacle);
        self.event(Event::Steps(status));
    }

    pub(crate) fn confirm(&mut self, question: &str) -> Result<(), Error> {
        match self.ask(question) {
            ConsentReply::Yes => Ok(()),
            ConsentReply::No => Err(Error::Declined),
            ConsentReply::Absent => Err(Error::Unconfirmed(question.to_owned())),
        }
    }
}
