//! The mutable part of a job, and its legal changes.

use serde::{Deserialize, Serialize};

use super::json::SharedMap;
use crate::{ids::TryNo, machine::encoding::added, requests::steps, time::Timestamp};

/// The most bytes of names and values in one job's data. A job that would pass on more fails.
pub const JOB_DATA_BYTES_MAX: usize = 256 * 1024;
/// The longest error text of a try, in bytes.
pub const ERROR_BYTES_MAX: usize = 16 * 1024;

/// The job type that runs a program in an image, in Spin Cycle's format.
pub const CONTAINER_JOB: &str = "container";

/// The state of a job or of one try, as callers see it; the numbers are Spin Cycle's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum JobState {
    /// A try ended without a result; handled as a failure.
    Unknown,
    /// Not run yet.
    Pending,
    /// Running, or waiting between two tries.
    Running,
    Complete,
    Failed,
    Stopped,
}

impl JobState {
    /// Returns the number of this state in Spin Cycle's API.
    pub fn number(self) -> u8 {
        match self {
            Self::Unknown => 0,
            Self::Pending => 1,
            Self::Running => 2,
            Self::Complete => 3,
            Self::Failed => 4,
            Self::Stopped => 6,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "UNKNOWN",
            Self::Pending => "PENDING",
            Self::Running => "RUNNING",
            Self::Complete => "COMPLETE",
            Self::Failed => "FAIL",
            Self::Stopped => "STOPPED",
        }
    }
}

/// The phase of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobPhase {
    /// Not run yet, or reset; runnable once its parents are complete.
    Pending,
    /// Runnable, and waiting for a free slot, a lock or a host.
    Ready,
    /// A try runs on the request's owner, or on its host.
    Running {
        /// When the owner got the try, in log time.
        since: Timestamp,
    },
    /// Waits between two tries.
    RetryWait {
        /// When the next try may start, in log time.
        until: Timestamp,
    },
    Complete,
    /// Failed, with no try left.
    Failed,
    /// Stopped, by a user or by itself.
    Stopped,
    /// A running try has timed out. Its owner has to stop it.
    Overdue {
        /// When the owner got the try, in log time.
        since: Timestamp,
    },
    /// A try waits for a decision; it runs nowhere.
    Awaiting {
        /// In log time.
        since: Timestamp,
    },
    /// A child request runs the try, under an owner of its own.
    Delegated {
        /// When the try began, in log time.
        since: Timestamp,
    },
}

impl JobPhase {
    /// Whether a try runs on a node.
    pub fn runs(self) -> bool {
        matches!(self, Self::Running { .. } | Self::Overdue { .. })
    }

    pub(super) fn is_between_tries(self) -> bool {
        matches!(self, Self::RetryWait { .. })
    }

    /// Whether the job will change by itself, without another event first.
    pub fn is_active(self) -> bool {
        self.runs()
            || matches!(
                self,
                Self::Ready | Self::RetryWait { .. } | Self::Awaiting { .. } | Self::Delegated { .. }
            )
    }

    /// When the owner got the running try, or the approval began to wait, in log time.
    pub(crate) fn since(self) -> Option<Timestamp> {
        match self {
            Self::Running { since }
            | Self::Overdue { since }
            | Self::Awaiting { since }
            | Self::Delegated { since } => Some(since),
            _ => None,
        }
    }

    /// The only definition of the legal changes of phase. A `noop` runs inside apply, so it alone can end
    /// directly from pending.
    fn may_become(self, next: Self, noop: bool) -> bool {
        use JobPhase::{
            Awaiting, Complete, Delegated, Failed, Overdue, Pending, Ready, RetryWait, Running, Stopped,
        };
        match (self, next) {
            (Pending, Ready | Running { .. } | Awaiting { .. }) => true,
            (Pending | RetryWait { .. }, Complete | Failed) => noop,
            (Ready | RetryWait { .. }, Running { .. } | Awaiting { .. } | Pending | Stopped) => true,
            (RetryWait { .. }, Ready) => true,
            (
                Running { .. } | Overdue { .. } | Awaiting { .. } | Delegated { .. },
                Complete | Failed | Stopped | RetryWait { .. } | Ready,
            ) => true,
            (Running { .. }, Overdue { .. } | Delegated { .. }) => true,
            // A stop came before the sequence that was to be retried was reset.
            (Failed, Stopped) => true,
            (Pending, Pending | RetryWait { .. } | Stopped | Overdue { .. })
            | (Ready, Ready | RetryWait { .. } | Complete | Failed | Overdue { .. })
            | (Running { .. }, Pending | Running { .. } | Awaiting { .. })
            | (
                Overdue { .. } | Awaiting { .. },
                Pending | Running { .. } | Overdue { .. } | Awaiting { .. },
            )
            | (RetryWait { .. }, RetryWait { .. } | Overdue { .. })
            | (Failed, Pending | Ready | Running { .. } | RetryWait { .. } | Complete | Failed)
            | (Failed, Overdue { .. } | Awaiting { .. })
            | (Complete | Stopped | Delegated { .. }, _)
            | (_, Delegated { .. }) => false,
        }
    }
}

/// The real end of a step that counts as complete, so that the steps behind it run. Worse ends sort later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Mark {
    /// Its `if` was false.
    Skipped,
    /// It was stopped before `finally`.
    Stopped,
    /// It failed with `continue_on_error`, before `finally`, or in it.
    Failed,
}

/// The mutable part of a job: one row, absent until something has happened to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub phase: JobPhase,
    /// Its newest try; zero before the first. Never repeats within a request.
    pub try_no: TryNo,
    /// Failed tries in the current try of its sequence, to compare with its retries.
    pub tries_failed: u32,
    /// Tries that were lost with their node and are not counted above; see `retry`.
    pub tries_lost: u32,
    /// The jobs on which it directly depends and that are not complete.
    pub parents_left: u32,
    /// Stored bytes of output of all its tries.
    pub output_bytes: u64,
    /// The data from its parents and its own tries.
    pub data: SharedMap,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub mark: Option<Mark>,
}

impl Job {
    pub(super) fn new(parents: u32) -> Self {
        Self {
            phase: JobPhase::Pending,
            try_no: TryNo(0),
            tries_failed: 0,
            tries_lost: 0,
            parents_left: parents,
            output_bytes: 0,
            data: SharedMap::default(),
            mark: None,
        }
    }

    /// Returns the state of the job as the API reports it.
    pub fn state(&self) -> JobState {
        match self.phase {
            JobPhase::Pending => JobState::Pending,
            // Spin Cycle has no slots: a job that has had a try is running, also between its tries.
            JobPhase::Ready if self.tries_failed == 0 => JobState::Pending,
            JobPhase::Ready
            | JobPhase::Running { .. }
            | JobPhase::Overdue { .. }
            | JobPhase::RetryWait { .. }
            | JobPhase::Awaiting { .. }
            | JobPhase::Delegated { .. } => JobState::Running,
            JobPhase::Complete => JobState::Complete,
            JobPhase::Failed => JobState::Failed,
            JobPhase::Stopped => JobState::Stopped,
        }
    }

    /// Whether it only needs an owner, and perhaps a slot, to start.
    pub(super) fn is_startable(&self) -> bool {
        matches!(self.phase, JobPhase::Pending | JobPhase::Ready) && self.is_reached()
    }

    pub(super) fn is_reached(&self) -> bool {
        mutant!("any-parent-suffices", return true);
        self.parents_left == 0
    }

    pub(super) fn enter(&mut self, next: JobPhase, job_type: &str) {
        let from = self.phase;
        assert!(from.may_become(next, is_noop(job_type)), "a {job_type} job went from {from:?} to {next:?}");
        self.phase = next;
    }

    /// Makes the job pending again for a retry of its sequence, with all its own retries renewed. It keeps its try
    /// number, the size of its output, and its data.
    pub(super) fn reset(&mut self, parents_left: u32) {
        let is_idle = !self.phase.runs() && !matches!(self.phase, JobPhase::Awaiting { .. });
        assert!(is_idle, "a running job was reset");
        self.phase = JobPhase::Pending;
        self.parents_left = parents_left;
        mutant!("retries-not-renewed", return);
        self.tries_failed = 0;
    }

    /// Records that one more parent is complete, and takes its data.
    pub(super) fn complete_parent(&mut self, passed_on: &SharedMap) {
        self.parents_left -= 1;
        mutant!("parent-data-lost", return);
        self.data.merge(passed_on);
    }
}

/// Whether apply itself runs jobs of this type.
pub fn is_noop(job_type: &str) -> bool {
    job_type == "noop"
}

/// Whether a job of this type only waits for a decision, and never runs on a node.
pub fn is_approval(job_type: &str) -> bool {
    job_type == "approval"
}

/// Whether a running job of this type takes a slot of its node. Only such jobs can be placed.
pub fn takes_slot(job_type: &str) -> bool {
    runs_process(job_type) && !job_type.starts_with("lrp/")
}

/// Whether a try of this type is a process.
pub fn runs_process(job_type: &str) -> bool {
    !matches!(job_type, "noop" | "sleep" | "approval") && !is_child(job_type)
}

/// Whether a job of this type delegates its tries to child requests.
pub fn is_child(job_type: &str) -> bool {
    matches!(job_type, steps::GROUP | steps::EACH | steps::REQUEST)
}
