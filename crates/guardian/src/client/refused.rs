//! The reasons for which the guardian starts nothing.

use crate::protocol::key::ProcessKey;

/// The guardian is gone, and every process with it. The node has to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the guardian is gone")]
pub struct GuardianGone;

/// Why the guardian (the process supervisor) refuses to start a process.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartRefused {
    /// In this incarnation.
    #[error("{key} has already ended and was acknowledged")]
    Settled { key: ProcessKey },
    /// No incarnation has begun, or it has just ended.
    #[error("no incarnation of this node has begun")]
    NotBegun,
    /// The node may not run jobs until its lease is renewed.
    #[error("the lease of this node is over")]
    LeaseOver,
    #[error("processes of an earlier incarnation of this node are still alive")]
    EarlierProcessesAlive,
    /// Program, arguments, environment and input do not fit one message.
    #[error("the description of the process has {bytes} bytes; the most is {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    #[error(transparent)]
    Gone(#[from] GuardianGone),
}
