//! Runs the processes of jobs for the actors.
//!
//! The actors use the trait [`Executor`]. [`local::HostExecutor`] implements it with the node's guardian, and
//! the simulator with a model of processes. [`Executor::register`] lists all started tries, for actors that
//! were restarted or have lost an event.

pub mod artifacts;
pub mod lease;
pub mod local;
pub mod outcome;
pub mod result_file;

use std::{io, path::PathBuf, sync::Arc, time::Duration};

pub use capstan_guardian::{
    BootTime, ProcessKey, TryKey,
    client::{GuardianGone, StartRefused},
    protocol::{InheritedJobs, Limits, OutputPiece, OutputPlace, StartSpec},
};
use capstan_model::{
    blobs::BlobId,
    ids::{Incarnation, RequestId},
};
use futures::future::BoxFuture;
use tokio::sync::broadcast;

use self::artifacts::{ArtifactError, Chunks};
pub use self::outcome::Outcome;
use crate::net::blobs::{BlobSource, ImageFiles};

/// The time between two calls of [`Executor::lacks_space`].
pub(crate) const DISK_POLL_EVERY: Duration = Duration::from_secs(1);

/// Starts, stops and remembers processes. Every call is safe to repeat.
pub trait Executor: Send + Sync {
    /// Begins an incarnation. When this returns, every process of an earlier one is dead and forgotten,
    /// except for the [`Executor::inheritance`]. Nothing can start before.
    fn begin(&self, incarnation: Incarnation) -> BoxFuture<'static, Result<(), GuardianGone>>;

    /// What the guardian had kept when this incarnation began.
    fn inheritance(&self) -> InheritedJobs {
        InheritedJobs::default()
    }

    /// Lets the lease count for these inherited tries, and kills the others. Only then do the ends of both come as
    /// events. Call it after the cluster has committed the adoption.
    fn adopt(&self, _keys: Vec<ProcessKey>) {}

    /// Whether this node exports traces, so that jobs get the variable `TRACEPARENT`.
    fn is_traced(&self) -> bool {
        false
    }

    /// Whether a separate work directory is on a disk that is nearly full.
    fn lacks_space(&self) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }

    /// Starts a process, unless its key was registered before in this incarnation. If the program is missing
    /// or not executable, the outcome has the reason.
    fn start(&self, spec: StartSpec) -> BoxFuture<'static, Result<StartOutcome, StartRefused>>;

    /// Asks a process to stop: SIGTERM now, SIGKILL after `grace`. Its end comes as an event. An unknown or
    /// ended key changes nothing.
    fn stop(&self, key: ProcessKey, grace: Duration);

    /// Acknowledges an end. Call it when the outcome is committed, or refused as stale. The executor drops
    /// the outcome and keeps only the key. Has no effect while the process runs.
    fn forget(&self, key: ProcessKey);

    /// Every registered try, in order of the keys.
    fn register(&self) -> BoxFuture<'static, Result<Vec<RegisterEntry>, GuardianGone>>;

    /// The last line in the status file of a running process, cut to [`result_file::STATUS_CHARS_MAX`]
    /// characters; `None` if there is none.
    fn status(&self, key: ProcessKey) -> BoxFuture<'static, Option<String>>;

    /// The output of a process after a place, in the order in which it was read. Empty before its start, and
    /// after [`Executor::forget`].
    fn output(&self, key: ProcessKey, after: OutputPlace) -> BoxFuture<'static, Vec<OutputPiece>>;

    /// Keeps the output of an ended try on this machine, because the cluster has no room for it.
    fn write_log(&self, _key: TryKey, _outcome: &Outcome) {}

    /// Runs a process and waits for its outcome. It gets SIGKILL at the deadline. It is not in the register
    /// and needs no [`Executor::forget`]. The executor replaces the key in `spec`.
    fn call(
        &self,
        spec: StartSpec,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Arc<Outcome>, StartRefused>>;

    /// The directory that the steps of a request share. The first call makes it. It ends with the guardian.
    fn workspace(&self, request: RequestId) -> BoxFuture<'static, io::Result<String>>;

    /// Removes the workspaces of other requests than these.
    fn keep_workspaces(&self, is_kept: &dyn Fn(RequestId) -> bool);

    /// Writes an archive where the launcher of a try can read it, and returns its path.
    fn stage_input(
        &self,
        key: TryKey,
        blob: BlobId,
        chunks: Chunks,
    ) -> BoxFuture<'static, Result<PathBuf, ArtifactError>>;

    /// Removes the staged inputs of a try, if it has any.
    fn remove_inputs(&self, _key: TryKey) {}

    /// The archive that the launcher of an ended try has left, until [`Executor::forget`].
    fn packed_artifacts(&self, key: TryKey)
    -> BoxFuture<'static, Result<Arc<dyn BlobSource>, ArtifactError>>;

    /// The image that an ended `build` step has left, until [`Executor::forget`].
    fn built_image(&self, _: TryKey) -> ImageFiles {
        Arc::new(|_: &str| Err(io::ErrorKind::NotFound.into()))
    }

    /// Allows jobs to run until this moment. When the lease ends, each gets SIGKILL after its grace period.
    /// Before the first call, jobs need no lease. The lease never becomes shorter.
    fn renew_lease(&self, until: BootTime);

    /// The events from now on. A receiver that falls behind gets an error, and has to read the register.
    fn events(&self) -> broadcast::Receiver<ExecEvent>;
}

/// An event from the executor, which runs the processes of jobs.
#[derive(Debug, Clone)]
pub enum ExecEvent {
    /// A try has ended and nothing of it is left.
    Ended { key: ProcessKey, outcome: Arc<Outcome> },
    /// The guardian is gone, and every process with it. The node exits with 70.
    Gone,
}

/// The response to a start.
#[derive(Debug, Clone)]
pub enum StartOutcome {
    Now,
    /// The key was registered before.
    Before(ProcessStatus),
}

/// A job's process that the executor knows, with its status.
#[derive(Debug, Clone)]
pub struct RegisterEntry {
    pub key: ProcessKey,
    pub status: ProcessStatus,
}

/// The state of a registered process.
#[derive(Debug, Clone)]
pub enum ProcessStatus {
    Running,
    /// The outcome is not acknowledged yet.
    Ended(Arc<Outcome>),
}
