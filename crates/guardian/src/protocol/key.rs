//! The keys of processes.

use std::fmt;

use capstan_base::ids::{Epoch, JobId, RequestId, TryId, TryNo};
use derive_more::Display;
use serde::{Deserialize, Serialize};

/// Identifies one start: a key is started at most once in an incarnation. New variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ProcessKey {
    /// A try of a job.
    Try(TryKey),
    /// A one-shot call, such as a plugin's `create`. The node uses each number once in an incarnation.
    Call(u64),
}

/// One try of a job, and the epoch of the request in which it was started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{request}-{job}-{try_no}-{epoch}")]
pub struct TryKey {
    pub request: RequestId,
    pub job: JobId,
    pub try_no: TryNo,
    pub epoch: Epoch,
}

/// The text is unique, and is also a file name and the value of `CAPSTAN_KEY`.
impl fmt::Display for ProcessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Try(key) => key.fmt(f),
            Self::Call(number) => write!(f, "call-{number}"),
        }
    }
}

impl From<&TryId> for TryKey {
    fn from(id: &TryId) -> Self {
        Self { request: id.request, job: id.job, try_no: id.try_no, epoch: id.epoch }
    }
}

impl From<TryKey> for ProcessKey {
    fn from(key: TryKey) -> Self {
        Self::Try(key)
    }
}
