//! Pauses, timeouts and rejections of a live request.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{ids::RequestId, machine::encoding::added, requests::build::chain::JobPlace, time::Timestamp};

/// The longest name of a caller that pauses, resumes or decides.
pub const CALLER_BYTES_MAX: usize = 256;

/// The pause, timeout and rejection state of a live request: one row, absent until something is recorded.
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
    /// Whether the time for which it waited has come.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_due: bool,
    /// Whether it holds its limit.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_admitted: bool,
    /// Whether a user has stopped it, and it continues only for its `finally`.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_closing: bool,
    /// The jobs of all its descendants so far; only of a root.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub jobs_below: u32,
    /// The failure of a child, for its parent. Since version 5 also that of a root, for its last event.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub error: Option<Arc<str>>,
    /// Its timeout, if a pause holds back its `finally`. Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub pause_ends_at: Option<Timestamp>,
    /// The newer request for which its limit has stopped it. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub superseded_by: Option<RequestId>,
}

/// Who paused a request, and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The caller; empty without authentication.
    pub by: Arc<str>,
    /// In log time.
    pub since: Timestamp,
}

impl Control {
    /// Returns the row to store; `None` while nothing is recorded.
    pub(crate) fn row(&self) -> Option<&Self> {
        (*self != Self::default()).then_some(self)
    }
}
