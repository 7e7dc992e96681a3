//! The machine of an instance, as its steps use it.

use std::{sync::Arc, time::Duration};

pub use capstan_guardian::{
    output::Stream,
    protocol::instance::{InstanceSignal as Signal, StepId},
};
use capstan_model::processes::lrp::{
    action::{Download, EnvVar, Upload},
    checks::PortCall,
    version::Health,
};
pub use capstan_types::receptor::OutputEvent;
use futures::future::{BoxFuture, FutureExt, ready};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{actions::Scope, stop::StopRules};
pub use super::{error::DriverError, secrets::Secrets};

/// Runs the processes of one instance, moves its files and keeps its output.
///
/// The instance may outlive the node. The next incarnation of the node then begins the same steps again, and
/// the driver continues each process that has a [`StepId`]. So a caller that drops a future stops nothing,
/// unless the scope of the step is cancelled.
pub trait Driver: Send + Sync {
    /// Creates the instance: its directory, its limits, its network. All its processes get these secrets.
    fn open(&self, secrets: Secrets) -> BoxFuture<'_, Result<(), OpenError>>;

    /// Provides the image, the volumes and the files, as steps inside `scope`. A pull may take any time.
    /// Returns the image's health check, if the instance runs the image's command.
    fn prepare<'a>(&'a self, _scope: &'a Scope) -> BoxFuture<'a, Result<Option<Health>, DriverError>> {
        ready(Ok(None)).boxed()
    }

    /// Ends everything of the instance, and returns when nothing is left.
    fn close(&self) -> BoxFuture<'_, ()>;

    /// Starts a process, or continues the one of this step. If that has ended, [`RunningProcess::end`] is ready at
    /// once.
    fn start(&self, process: Process) -> BoxFuture<'_, Result<RunningProcess, DriverError>>;

    /// The same for a process that only prints the beginning of a file of the instance.
    fn start_reader(&self, reader: FileReader) -> BoxFuture<'_, Result<RunningProcess, DriverError>> {
        self.start(reader.process())
    }

    /// Signals a process and its group. Nothing happens if the process has ended.
    fn signal(&self, process: ProcessNo, signal: Signal);

    /// Fetches an archive to the cell, as the step of `scope`.
    fn fetch<'a>(
        &'a self,
        download: &'a Download,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<FetchedArchive, DriverError>>;

    /// Unpacks a fetched archive into the instance, as the step of `scope`.
    fn unpack<'a>(
        &'a self,
        fetched: FetchedArchive,
        download: &'a Download,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<(), DriverError>>;

    /// Sends a file of the instance, as the step of `scope`. Returns its length in bytes.
    fn upload<'a>(&'a self, upload: &'a Upload, scope: &'a Scope) -> BoxFuture<'a, Result<u64, UploadError>>;

    /// Checks the health of the instance once, through its host port.
    fn check<'a>(&'a self, health: &'a Health) -> BoxFuture<'a, Result<(), DriverError>>;

    /// The time since the first call of this function for the step, under any incarnation of the node.
    fn since(&self, step: StepId) -> BoxFuture<'_, Duration>;

    /// Adds lines of the cell itself to the output of the instance. `text` may have several, each with its
    /// end. With a `step`, adds nothing if that step has added lines before.
    fn say(&self, source: &str, stream: Stream, text: &str, step: Option<StepId>, event: Option<OutputEvent>);

    /// Makes one of Diego's checks, within its time limit.
    fn check_port<'a>(&'a self, call: &'a PortCall) -> BoxFuture<'a, Result<(), DriverError>> {
        Box::pin(async { self.check(&Health::Tcp { port: call.port }).await })
    }

    /// Stores all further output with this version of the LRP, and with its events.
    fn tag_output(&self, _version: u32) {}

    /// Keeps these rules for the next incarnation of the node. Call it before [`Driver::open`].
    fn keep_stop_rules(&self, _rules: StopRules) {}

    /// The same for the crash that this run follows.
    fn keep_crash(&self, _crash: Crash) {}

    /// Names the check that the instance has to pass before its sockets accept callers. Call it before [`Driver::open`].
    fn expect_health(&self, _health: &Health) {}
}

/// A crash after which the cell has restarted the instance without the servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    pub count: u32,
    pub reason: Option<String>,
}

/// Why an instance cannot start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// This cell starts nothing at present. Another one can, or this one later.
    #[error("{0}")]
    Refused(String),
    /// The node lacks the key of a secret.
    #[error("{0}")]
    NoKey(String),
    /// Another attempt may fail too.
    #[error("{0}")]
    Failed(String),
}

/// A process to start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    /// A path, or a name to look up in `PATH`; empty for the command of the image.
    pub path: Arc<str>,
    pub args: Vec<Arc<str>>,
    /// The working directory; empty is the directory of the instance.
    pub dir: Arc<str>,
    /// Variables beside those of the instance.
    pub env: Vec<EnvVar>,
    pub user: Arc<str>,
    /// The limit of open files; `None` is that of the cell.
    pub open_files: Option<u64>,
    pub keep: Keep,
    /// The step that it belongs to. `None` for a health check, which ends with the node.
    pub step: Option<StepId>,
}

/// Reads a file with the rights of a user of the instance, into [`ProcessEnd::Exited`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileReader {
    pub file: Arc<str>,
    pub bytes_max: usize,
    pub user: Arc<str>,
    pub step: StepId,
}

impl Process {
    /// A program whose output is held, and that ends with the node.
    pub fn held(path: Arc<str>, args: Vec<Arc<str>>, user: Arc<str>) -> Self {
        Self { path, args, dir: "".into(), env: vec![], user, open_files: None, keep: Keep::Held, step: None }
    }
}

impl FileReader {
    /// The reader as a host process.
    pub fn process(self) -> Process {
        let args = vec!["-c".into(), self.bytes_max.to_string().into(), "--".into(), self.file];
        Process { step: Some(self.step), ..Process::held("head".into(), args, self.user) }
    }
}

/// The destination of the output of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Keep {
    /// To the output of the instance, under the name of this source.
    Output(Arc<str>),
    /// To [`ProcessEnd::Exited`].
    Held,
}

/// The number of a process in its instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessNo(pub u32);

/// A started process.
#[derive(derive_more::Debug)]
pub struct RunningProcess {
    pub process: ProcessNo,
    /// Whether its program was executed. Ready with `end` at the latest.
    #[debug(skip)]
    pub executed: BoxFuture<'static, bool>,
    /// Ready when the process itself has ended.
    #[debug(skip)]
    pub end: BoxFuture<'static, ProcessEnd>,
}

/// The end of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProcessEnd {
    Exited {
        /// The exit code, or 128 plus the number of the signal that ended it.
        status: i32,
        /// Whether the kernel has killed processes because the instance was out of memory.
        out_of_memory: bool,
        /// The last bytes of its output, if [`Keep::Held`].
        held: Vec<u8>,
    },
    /// It never ran, or its end is unknown. The text is for the owner of the instance.
    Failed(String),
}

/// A fetched archive on the cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedArchive {
    pub archive: std::path::PathBuf,
    pub bytes: u64,
}

/// The step of an upload that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UploadError {
    /// The file cannot be read.
    Establish,
    /// The path is not a file.
    NoFile,
    /// The call failed. The text may contain secrets from the URL, so it never goes to the output.
    Call(String),
}

/// The process of a session of `capstan exec`, as [`crate::work::cell::Drivers::exec`] starts it.
#[derive(Debug, Clone)]
pub struct ExecProcess {
    pub command: Vec<String>,
    /// `None` for the user of the instance.
    pub user: Option<String>,
    /// Variables for the command, beside those of the instance.
    pub env: Vec<(String, String)>,
    pub terminal: bool,
    /// Tells the helper how to reach its node. Its request is this and the command line.
    pub invitation: Box<RawValue>,
}
