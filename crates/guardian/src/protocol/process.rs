//! A process of a job, from its description to its end.

use std::{collections::BTreeMap, time::Duration};

use capstan_base::{ids::GuardianId, time::Timestamp};
use serde::{Deserialize, Serialize};

use super::{
    instance::Resources,
    key::{ProcessKey, TryKey},
};
use crate::{captured::CapturedOutput, output::Stream};

/// A process to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartSpec {
    pub key: ProcessKey,
    /// A path, or a name to look up in `PATH`.
    pub program: String,
    /// The arguments, without the program itself.
    pub args: Vec<String>,
    /// Variables beside the usual ones. The guardian sets those named `CAPSTAN_…` after them.
    pub env: Vec<(String, String)>,
    /// The content of standard input.
    pub stdin: Vec<u8>,
    /// The working directory; `None` is the scratch directory of the process.
    pub directory: Option<String>,
    pub limits: Limits,
    /// The time after which the process gets SIGKILL.
    pub deadline: Option<Duration>,
    /// How long a service [keeps](crate::kept_tries) it after the end of its node or its lease.
    pub grace: Duration,
    /// Whether it keeps the user of the node while other work is isolated. Only for Capstan's own code that
    /// holds a secret, which other processes of the work user could read.
    pub is_trusted: bool,
    /// Whether it keeps the rights that the guardian has only for containers. Only for Capstan's own code that
    /// runs containers or handles images.
    pub serves_containers: bool,
}

impl StartSpec {
    /// A process with the usual environment, no input, no limits and no deadline, in its scratch directory.
    pub fn new(key: impl Into<ProcessKey>, program: impl Into<String>) -> Self {
        Self {
            key: key.into(),
            program: program.into(),
            args: Vec::new(),
            env: Vec::new(),
            stdin: Vec::new(),
            directory: None,
            limits: Limits::default(),
            deadline: None,
            grace: Duration::ZERO,
            is_trusted: false,
            serves_containers: false,
        }
    }

    pub fn origin(&self) -> StartContext {
        StartContext { program: self.program.clone(), directory: self.directory.clone().unwrap_or_default() }
    }
}

/// The program and directory to name in the error if a process cannot start. It belongs to the saved state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartContext {
    pub program: String,
    pub directory: String,
}

/// What a guardian has kept of the jobs of earlier incarnations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedJobs {
    /// `None` if the guardian ends with its node.
    pub guardian: Option<GuardianId>,
    /// Whether an earlier incarnation had the same id. Only then are its workspaces still of use.
    pub is_continued: bool,
    /// They may have ended.
    pub tries: BTreeMap<ProcessKey, StartContext>,
}

impl InheritedJobs {
    pub fn try_keys(&self) -> impl Iterator<Item = TryKey> {
        self.tries.keys().filter_map(|key| match key {
            ProcessKey::Try(key) => Some(*key),
            ProcessKey::Call(_) => None,
        })
    }
}

/// Resource limits of a process. `None` is the limit of the node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// `RLIMIT_NOFILE`, soft and hard.
    pub open_files: Option<u64>,
    /// For the process and all that it starts. It does not start on a machine that cannot enforce them.
    pub resources: Option<Resources>,
}

/// A place in the output of a process: the number of bytes of each stream before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputPlace {
    pub stdout: u64,
    pub stderr: u64,
}

/// Output of a process that the guardian read at one time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputPiece {
    /// The time of the read, by this machine's wall clock.
    pub at: Timestamp,
    pub stream: Stream,
    /// The number of bytes of the stream before it.
    pub start: u64,
    pub bytes: Vec<u8>,
}

/// The end of a process, with its output. The times are those of this machine's wall clock. It belongs to the saved
/// state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndReport {
    pub end: End,
    /// `None` if the guardian did not end the process.
    pub cut: Option<KillReason>,
    pub started_at: Timestamp,
    /// The time at which the guardian noticed the end.
    pub finished_at: Timestamp,
    pub stdout: CapturedOutput,
    pub stderr: CapturedOutput,
    /// Whether the process left no file, and its scratch directory is gone. Then it has no result.
    pub is_scratch_removed: bool,
}

/// How a process ended: by an exit code, by a signal, or without having started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// The exit code.
    Exited(i32),
    /// The number of the signal.
    Signalled(i32),
    NotStarted(StartFailure),
}

/// The reason that a process never ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartFailure {
    pub step: StartStep,
    /// The error number of the operating system.
    pub errno: i32,
}

/// The steps from a request to start to the running program. New variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartStep {
    /// Making a process.
    Spawn,
    /// Setting session, signals and limits of the process.
    Setup,
    /// Making its scratch directory.
    Scratch,
    /// Entering its working directory.
    Directory,
    /// Executing the program: it was not found, or is not executable.
    Exec,
    /// Becoming its user: the user is unknown, or this node lacks the right.
    User,
    /// Joining the cgroups of its instance.
    Limits,
    /// Joining the network of its instance.
    Network,
    /// Executing the program: the file is there, but its interpreter or loader is not.
    Interpreter,
}

/// The reason for which the guardian ended a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KillReason {
    /// The node asked it to stop, and it got SIGTERM.
    Stopped,
    /// The node asked it to stop. It outlived its grace and got SIGKILL.
    Killed,
    /// It outlived its deadline and got SIGKILL.
    DeadlineOver,
    /// The node's lease ended, and it got SIGKILL.
    LeaseOver,
    /// The kernel killed it, or a process that it started, for lack of memory.
    OutOfMemory,
}
