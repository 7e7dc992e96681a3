//! The events of requests. Only they change [`super::LiveRequests`].

use std::sync::Arc;

use capstan_types::spin_cycle::TryCause;

use super::{
    build::chain::{JobPlace, SequencePlace},
    command::{CreateRequest, TryReport},
    placement::hosts::{Host, HostOf},
    policy::{JobData, RequestPolicy},
    request::RequestState,
    run::{approval::ApprovalRecord, parallel::ParallelPlace},
};
use crate::{
    ids::{Incarnation, RequestId, TryNo},
    time::Timestamp,
};

/// A change of a live request or of its jobs.
#[derive(Debug, Clone, PartialEq)]
pub enum WorkflowEvent {
    /// A request was stored; none of its jobs runs yet.
    RequestCreated {
        request: Arc<CreateRequest>,
        /// The parts that Spin Cycle does not have.
        policy: Arc<RequestPolicy>,
        /// The first data of its jobs.
        data: Arc<JobData>,
        at: Timestamp,
    },
    /// A node owns the request from now on, under the next epoch.
    RequestOwned {
        request: RequestId,
        owner: Incarnation,
        at: Timestamp,
    },
    /// Its owner was lost or hands it over. It has none until another node continues it.
    RequestSuspended {
        request: RequestId,
        at: Timestamp,
    },
    /// A job is runnable, and waits for a free slot, a lock or a host.
    JobReady {
        request: RequestId,
        job: JobPlace,
    },
    /// The owner, or the host of a placed job, has to run it. This is the write-ahead intent.
    TryStarted {
        request: RequestId,
        job: JobPlace,
        try_no: TryNo,
        /// In log time.
        at: Timestamp,
    },
    TryEnded(Box<EndedTry>),
    /// Some more expansions may start.
    ExpansionsAdmitted {
        request: RequestId,
        parallel: ParallelPlace,
        /// The number of expansions that may, counted from the first.
        admitted: u32,
    },
    /// An expansion failed for good; no further one may start.
    ParallelClosed {
        request: RequestId,
        parallel: ParallelPlace,
    },
    /// A job of a sequence failed for good, and the sequence will be retried. Until then none of its jobs
    /// starts, and waiting jobs are withdrawn.
    SequenceFailed {
        request: RequestId,
        sequence: SequencePlace,
    },
    /// A failed sequence starts from the beginning, with all it encloses. None of its jobs runs any more.
    SequenceReset {
        request: RequestId,
        sequence: SequencePlace,
        /// When its first job may start; `None` is at once.
        retry_at: Option<Timestamp>,
    },
    /// A stop withdrew a job that waited to start, or had failed in a sequence that would have been retried.
    JobWithdrawn {
        request: RequestId,
        job: JobPlace,
    },
    /// A user stopped the request.
    RequestStopped {
        request: RequestId,
        at: Timestamp,
    },
    /// A user paused the request: none of its jobs starts.
    RequestPaused {
        request: RequestId,
        /// The caller; empty without authentication.
        by: Arc<str>,
        at: Timestamp,
    },
    /// A user resumed it.
    RequestResumed {
        request: RequestId,
        /// The caller; empty without authentication.
        by: Arc<str>,
    },
    /// The request timed out, and is being stopped.
    RequestTimedOut {
        request: RequestId,
        at: Timestamp,
    },
    /// A try timed out. Its owner has to stop it.
    TryOverdue {
        request: RequestId,
        job: JobPlace,
    },
    /// An approval was decided; the end of its try follows.
    ApprovalDecided {
        request: RequestId,
        job: JobPlace,
        try_no: TryNo,
        decision: Arc<ApprovalRecord>,
    },
    /// The request ended, and moved from State to the archive.
    RequestEnded {
        request: RequestId,
        state: RequestState,
        at: Timestamp,
        is_child: bool,
        /// Why it has failed. Since version 5.
        error: Option<Arc<str>>,
    },
    /// The time for which a request waited has come.
    RequestDue {
        request: RequestId,
    },
    /// A request got a place in its limit.
    RequestAdmitted {
        request: RequestId,
    },
    /// A user stopped a request with `finally`, which still runs.
    RequestClosing {
        request: RequestId,
    },
    /// A newer request takes its place at a limit. Its stop follows.
    RequestSuperseded {
        request: RequestId,
        by: RequestId,
    },
    /// A child request runs the try from now on. Its creation follows.
    TryDelegated {
        request: RequestId,
        job: JobPlace,
    },
    /// A root got a descendant with this many jobs.
    FamilyGrew {
        request: RequestId,
        jobs: u32,
    },
    /// An approval in the child of a job was rejected. The end of the job's try follows.
    ChildRejected {
        request: RequestId,
        job: JobPlace,
    },
    /// A part got a host, or a job that does not run got one or lost it. The host of a job ends with its try.
    /// A running try gets another one only by [adoption](super::placement::adoption).
    HostChanged {
        request: RequestId,
        of: HostOf,
        host: Option<Host>,
    },
    /// Only `finally` is left of a paused request. The pause ends at the timeout of the request.
    PauseLimited {
        request: RequestId,
        until: Timestamp,
    },
    /// A job has failed for good.
    FailureNoted {
        request: RequestId,
        /// With the name of the job.
        error: Arc<str>,
    },
}

/// The end of a try, and its consequence.
#[derive(Debug, Clone, PartialEq)]
pub struct EndedTry {
    pub request: RequestId,
    pub job: JobPlace,
    /// A `noop` starts and ends in one step, so this is the number after its newest.
    pub try_no: TryNo,
    /// As in the log of the try.
    pub report: TryReport,
    pub then: AfterTry,
    pub cause: Option<TryCause>,
}

/// The consequence for a job whose try ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterTry {
    /// It is complete, and passes its data on. A step may count as complete [after a failure](super::job::Mark).
    Complete,
    /// It failed for good.
    Failed,
    Stopped,
    /// It is retried after a wait.
    RetryAt(Timestamp),
    /// It is retried at once.
    RetryNow,
    /// It was stopped only because its node is being drained, or had not accepted it. It runs again on another
    /// node, and this try does not count.
    Resumed,
    /// It was lost with its node, and runs again because that is safe. This counts as a lost try, not as a
    /// retry.
    RunAgain,
}

impl WorkflowEvent {
    pub fn request(&self) -> RequestId {
        match self {
            Self::RequestCreated { request, .. } => request.id,
            Self::RequestOwned { request, .. }
            | Self::RequestSuspended { request, .. }
            | Self::JobReady { request, .. }
            | Self::TryStarted { request, .. }
            | Self::ExpansionsAdmitted { request, .. }
            | Self::ParallelClosed { request, .. }
            | Self::SequenceFailed { request, .. }
            | Self::SequenceReset { request, .. }
            | Self::JobWithdrawn { request, .. }
            | Self::RequestStopped { request, .. }
            | Self::RequestPaused { request, .. }
            | Self::RequestResumed { request, .. }
            | Self::RequestTimedOut { request, .. }
            | Self::TryOverdue { request, .. }
            | Self::ApprovalDecided { request, .. }
            | Self::RequestDue { request, .. }
            | Self::RequestAdmitted { request, .. }
            | Self::RequestClosing { request, .. }
            | Self::RequestSuperseded { request, .. }
            | Self::TryDelegated { request, .. }
            | Self::FamilyGrew { request, .. }
            | Self::ChildRejected { request, .. }
            | Self::HostChanged { request, .. }
            | Self::PauseLimited { request, .. }
            | Self::FailureNoted { request, .. }
            | Self::RequestEnded { request, .. } => *request,
            Self::TryEnded(ended) => ended.request,
        }
    }
}
