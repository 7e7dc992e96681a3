//! The failures of `lrp/…` jobs.

use capstan_client::{
    CallError,
    cluster::LrpUpdate,
    receptor::{ActualLrp, ActualLrpState, Rollout},
};
use humantime::FormattedDuration;

/// The error of an LRP job. Its message becomes the error of the try.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LrpJobError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("cannot read the order: {0}")]
    Order(serde_json::Error),
    #[error("another LRP has the process_guid {0}: choose a new one")]
    GuidTaken(String),
    #[error("index {index} has crashed {count} times: {reason}")]
    Crashed { index: u32, count: u32, reason: String },
    #[error("{0}")]
    NoMachine(String),
    #[error("{guid}: timed out after {waited} with {rollout}{}", obstacles(.rollout.is_done(), .waiting))]
    NotRunning { guid: String, waited: FormattedDuration, rollout: Rollout, waiting: Vec<ActualLrp> },
    #[error("{guid}: timed out after {waited} with {} instances still stopping", .rollout.leaving)]
    NotStopped { guid: String, waited: FormattedDuration, rollout: Rollout },
    #[error("no node responded before the time limit of {0}")]
    Unreachable(FormattedDuration),
    #[error("{0}; removed {1}")]
    Removed(Box<Self>, String),
    #[error("{0}; cannot remove {1}: {2}")]
    NotRemoved(Box<Self>, String, Box<CallError>),
    #[error("{guid}: version {version} has failed: {reason}")]
    VersionFailed { guid: String, version: u32, reason: String, index: Option<u32> },
    #[error("{guid} is back at version {now}, because version {version} has failed: {reason}")]
    RolledBack { guid: String, now: u32, version: u32, reason: String, index: Option<u32> },
    #[error("{guid}: version {now} has replaced version {version}")]
    Replaced { guid: String, now: u32, version: u32 },
    #[error(
        "{guid}: timed out after {waited} with {update}{}; the update continues",
        clause(&.update.waits_for)
    )]
    NotUpdated { guid: String, waited: FormattedDuration, update: Box<LrpUpdate>, index: Option<u32> },
}

impl LrpJobError {
    /// The index of the instance that caused the failure.
    pub(super) fn index(&self) -> Option<u32> {
        match self {
            Self::Crashed { index, .. } => Some(*index),
            Self::NotRunning { waiting, .. } => Some(waiting.first()?.index),
            Self::VersionFailed { index, .. }
            | Self::RolledBack { index, .. }
            | Self::NotUpdated { index, .. } => *index,
            _ => None,
        }
    }
}

fn clause(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("; {text}") }
}

/// The reasons why a wait has timed out, each after a semicolon.
fn obstacles(all_run: bool, waiting: &[ActualLrp]) -> String {
    let mut clauses = if all_run { clause("not for long enough") } else { String::new() };
    for instance in waiting {
        clauses.push_str(&clause(&obstacle(instance)));
    }
    clauses
}

/// The reason that an instance does not run.
fn obstacle(instance: &ActualLrp) -> String {
    let index = instance.index;
    let crashes = match instance.crash_count {
        0 => String::new(),
        count => format!("index {index} has crashed {count} times: {}", instance.crash_reason),
    };
    match instance.state {
        ActualLrpState::Unclaimed if !instance.placement_error.is_empty() => {
            format!("index {index} finds no node: {}", instance.placement_error)
        }
        _ if !crashes.is_empty() => crashes,
        ActualLrpState::Claimed => format!("index {index} is not healthy yet"),
        _ => format!("index {index} waits for a node"),
    }
}
