//! Pauses, timeouts and rejections of a live request.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::chain::JobPlace;
use crate::time::Timestamp;

/// The longest name of a caller that pauses, resumes or decides.
pub const CALLER_BYTES_MAX: usize = 256;

/// One row, absent until something is recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Control {
    /// If it is paused, none of its jobs starts.
    pub paused: Option<Pause>,
    /// When it timed out, if it did. Since then it is being stopped.
    pub timed_out_at: Option<Timestamp>,
    /// The sum of the times between two owners; counted only if the request has a timeout.
    pub unowned: Duration,
    /// Its approvals that were rejected: no sequence around one of them is retried.
    pub rejected: BTreeSet<JobPlace>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The caller; empty without authentication.
    pub by: Arc<str>,
    /// In log time.
    pub since: Timestamp,
}

impl Control {
    pub(super) fn row(&self) -> Option<&Self> {
        (*self != Self::default()).then_some(self)
    }
}
