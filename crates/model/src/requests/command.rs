//! Commands about requests. The log stores them, so a released version must never change.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    build::chain::ValidChain,
    job::JobState,
    json::{JsonMap, JsonText},
    output::Output,
    terms::{JobData, RequestPolicy},
    trace::TraceParent,
};
pub use crate::ids::TryId;
use crate::{
    blobs::BlobId,
    ids::{Incarnation, JobId, RequestId, TryNo},
    machine::encoding::added,
    requests::{spec::ArgKind, spec_store::SpecsId},
    time::Timestamp,
};

/// Stores a new request with its complete chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateRequest {
    /// Drawn by the node that was called.
    pub id: RequestId,
    /// The name of its spec.
    pub request_type: Arc<str>,
    /// The caller; empty without authentication.
    pub user: Arc<str>,
    /// Required, then optional, then static.
    pub args: Vec<RequestArg>,
    pub chain: ValidChain,
    /// The version of the cluster's specs from which it was built. It must still be the current one. `None`
    /// if it was built from other specs.
    pub specs: Option<SpecsId>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub trace_parent: Option<TraceParent>,
}

/// One arg of a request, as it is recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestArg {
    /// Its position among the args of its kind, from 0.
    pub pos: u32,
    pub name: Arc<str>,
    /// Readable text; empty if the spec has none.
    pub desc: Arc<str>,
    pub kind: ArgKind,
    /// Whether the caller gave it, even as null.
    pub given: bool,
    /// The default in the spec; only for an optional arg.
    pub default: Option<Arc<str>>,
    pub value: JsonText,
}

impl RequestArg {
    pub fn by_name(args: &[Self]) -> JsonMap {
        args.iter().map(|arg| (arg.name.clone(), arg.value.clone())).collect()
    }
}

/// Reports the end of a try. Its natural key is the try: a repeat is refused and changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishTry {
    pub id: TryId,
    pub report: TryReport,
}

/// The result of a try.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TryReport {
    pub end: TryEnd,
    /// The job's exit status; decides nothing.
    pub exit: i64,
    /// Readable text; at most [`super::job::ERROR_BYTES_MAX`].
    pub error: Arc<str>,
    /// The end of its standard output.
    pub stdout: Output,
    /// The end of its standard error.
    pub stderr: Output,
    /// When it started, by the owner's wall clock; zero if it could not start.
    pub started_at: Timestamp,
    /// When it ended, by the owner's wall clock; zero if it could not start.
    pub finished_at: Timestamp,
    /// Changes of the job data. The next tries get them, and the jobs after this one once it is complete.
    pub job_data: JsonMap,
    /// Whether the `if` of a step was false. Such a try is complete.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub skipped: bool,
    /// The archive with the `artifacts` of a step.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub artifact: Option<Box<BlobId>>,
}

impl TryReport {
    /// The error of [`TryEnd::CutOff`].
    pub fn cut_off_error(node: impl std::fmt::Display) -> String {
        format!("node {node} was cut off while the job ran")
    }

    /// Why the try has failed.
    pub(crate) fn reason(&self) -> Arc<str> {
        if self.error.is_empty() { format!("exit status {}", self.exit).into() } else { self.error.clone() }
    }

    /// The report of a try that apply itself ends: it has no output.
    pub(super) fn without_output(
        end: TryEnd,
        error: Arc<str>,
        started_at: Timestamp,
        finished_at: Timestamp,
    ) -> Self {
        let (stdout, stderr) = (Output::default(), Output::default());
        let exit = i64::from(end == TryEnd::Failed);
        Self {
            end,
            exit,
            error,
            stdout,
            stderr,
            started_at,
            finished_at,
            job_data: JsonMap::new(),
            skipped: false,
            artifact: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TryEnd {
    Complete,
    Failed,
    /// It reported no result; handled as a failure.
    Unknown,
    /// It stopped on request.
    Stopped,
    /// It did not stop on request, and was killed: a failure even of a stopped request.
    KilledStopping,
    /// It reported that it had stopped, although no stop was requested.
    StoppedItself,
    /// It was killed because the lease of its node had ended. This counts as if the node had been lost.
    CutOff,
}

impl TryEnd {
    /// The state of the try in its log.
    pub fn state(self) -> JobState {
        match self {
            Self::Complete => JobState::Complete,
            Self::Failed | Self::KilledStopping | Self::CutOff => JobState::Failed,
            Self::Unknown => JobState::Unknown,
            Self::Stopped | Self::StoppedItself => JobState::Stopped,
        }
    }
}

/// Starts the next try of a job whose retry wait is over. Its natural key is the try that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartRetry {
    /// The try that failed.
    pub id: TryId,
}

/// Stops a request. None of its jobs starts afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopRequest {
    pub request: RequestId,
    /// Whether the steps of `finally` are skipped, or stopped too.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub force: bool,
}

/// Stores a new request with parts that Spin Cycle does not have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateWithTerms {
    pub create: Arc<CreateRequest>,
    pub terms: Arc<RequestPolicy>,
    /// The data that its jobs take over from the request that it retries.
    pub data: Arc<JobData>,
}

/// Delegates a running try to a child request. Its natural key is the try.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartChild {
    pub id: TryId,
    pub child: CreateWithTerms,
}

/// The host that the auction chose for a waiting job, and so for its part; or the machine that has it already.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartPlacement {
    pub request: RequestId,
    pub job: JobId,
    pub host: Incarnation,
    /// Whether it gets its lock before earlier waiters, because those cannot run.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub overtakes: bool,
}

/// Fails jobs that no machine could host for [`super::UNMATCHED_WAIT_MAX`]. Its natural keys are their tries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailUnmatched {
    pub jobs: Vec<WaitingTry>,
    /// The log time since which the leader has found no machine for any of them.
    pub since: Timestamp,
}

/// The next try of a job that waits for a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WaitingTry {
    pub request: RequestId,
    pub job: JobId,
    /// The newest try of the job; zero before the first.
    pub after: TryNo,
}

/// Stops a try or a request whose timeout has passed, or starts a request whose time has come. Proposed by the leader; its natural key is the try, or
/// the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expire {
    pub request: RequestId,
    /// The job and its try; `None` for the whole request.
    pub try_of: Option<(JobId, TryNo)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecideApproval {
    pub request: RequestId,
    /// The job that waits.
    pub job: JobId,
    /// The try that the caller saw.
    pub try_no: TryNo,
    /// Whether the jobs after it may run.
    pub approved: bool,
    /// The caller; empty without authentication.
    pub by: Arc<str>,
    /// At most [`super::run::approval::COMMENT_BYTES_MAX`].
    pub comment: Arc<str>,
}

/// Starts no further jobs of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseRequest {
    pub request: RequestId,
    /// The caller; empty without authentication.
    pub by: Arc<str>,
}

/// Continues a paused request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumeRequest {
    pub request: RequestId,
    /// The caller; empty without authentication.
    pub by: Arc<str>,
}
