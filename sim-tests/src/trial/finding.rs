//! A weakness that one run has shown.

use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// A fault ended a step, which then failed for good.
    StepInterrupted,
    /// A step failed before its process existed, for example because its workspace was lost.
    StepNotStarted,
    /// A step used up its retries with failures of its own.
    StepFailed,
    /// A step, a group or the request timed out.
    TimedOut,
    ApprovalRejected,
    /// A step failed, and its request continued.
    FailureTolerated,
    /// The request failed for another reason.
    RequestFailed,
    /// The request did not end, or a service did not recover.
    Stuck,
    /// A step started again, although its program had not failed.
    RanTwice,
    /// A step started while the process of an earlier try existed.
    TriesOverlapped,
    /// A service had no healthy instance.
    Outage,
    UpdateFailed,
    /// The stand-in of a service failed at a start.
    Crashed,
}

#[derive(Debug, Clone)]
pub(super) struct Finding {
    pub(super) kind: FindingKind,
    /// The name of a step, a request type or a service.
    pub(super) subject: String,
    /// The same in all runs with this finding.
    pub(super) message: String,
    /// What only this run has, such as an error. May be empty.
    pub(super) detail: String,
    pub(super) advice: Advice,
}

/// What the author of a file can do about a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Advice {
    /// The key of the file that would help.
    pub(super) key: Option<&'static str>,
    pub(super) text: &'static str,
    /// Whether the file has asked for this behaviour, or no key can change it. A note does not fail the trial.
    pub(super) is_note: bool,
}

impl Advice {
    pub(super) const READ_TIMELINE: Self = Self::other("read the timeline of the replay");

    /// The advice for a finding that no key of the file removes.
    pub(super) const fn other(text: &'static str) -> Self {
        Self { key: None, text, is_note: false }
    }

    pub(super) const fn key(key: &'static str, text: &'static str) -> Self {
        Self { key: Some(key), text, is_note: false }
    }

    pub(super) const fn note(text: &'static str) -> Self {
        Self { key: None, text, is_note: true }
    }
}
