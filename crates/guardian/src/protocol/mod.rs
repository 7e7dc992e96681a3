//! The messages between a node and its guardian.
//!
//! Both ends are the same program, from the same file: a guardian that runs as a service checks this in the
//! greeting ([`hello`]). The version byte of each frame shows other mistakes. The socket is ordered and
//! reliable, so the end of a process is reported once to a node.

pub mod frame;
pub(crate) mod hello;
pub mod instance;
pub mod key;
pub mod process;

use std::{path::PathBuf, time::Duration};

use capstan_base::{ids::Incarnation, isolation::Unlimited};
use serde::{Deserialize, Serialize};

pub use self::process::{
    End, EndReport, InheritedJobs, KillReason, Limits, OutputPiece, OutputPlace, StartContext, StartFailure,
    StartSpec, StartStep,
};
use self::{
    instance::{
        InstanceEnd, InstanceId, InstanceProcess, InstanceSignal, InstanceSpec, KeptInstance, OwnLines,
        StepId, Usage,
    },
    key::ProcessKey,
};
use crate::clock::BootTime;

/// The version byte of every frame.
pub const PROTOCOL_VERSION: u8 = 5;

/// Matches a response to its question. The node uses each number once on a socket.
pub type QuestionId = u64;

/// A message from the node to the guardian. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToGuardian {
    /// Begins an incarnation. The guardian kills everything of an earlier one, forgets its keys, and responds
    /// with [`ToNode::Begun`]. It starts nothing before the first of these. `keeps` spares the instances of
    /// earlier incarnations, with all processes that have a step. A service always spares tries with a grace period.
    Begin { id: QuestionId, incarnation: Incarnation, keeps: bool },
    /// Starts a process unless its key is registered. [`ToNode::Start`] is the reply.
    Start { id: QuestionId, spec: StartSpec },
    /// Asks a process to stop: SIGTERM to its group now, SIGKILL after `grace`. A repeat never lengthens the
    /// grace. An unknown or ended key changes nothing.
    Stop { key: ProcessKey, grace: Duration },
    /// Acknowledges the end of a process. The guardian drops its output and keeps only the key. Has no effect
    /// while the process runs.
    Forget { key: ProcessKey },
    /// Asks for the register. [`ToNode::Register`] is the reply.
    List { id: QuestionId },
    /// Allows jobs to run until this moment. Before the first one, jobs need no lease. An earlier moment than
    /// the known one has no effect.
    ValidUntil(BootTime),
    /// Starts a process of an instance, unless its number was used or its step has a process already.
    /// [`ToNode::Start`] is the reply.
    StartInInstance { id: QuestionId, spec: InstanceSpec },
    /// Signals a process of an instance. Has no effect if the process is unknown or has ended.
    SignalInInstance { process: InstanceProcess, signal: InstanceSignal },
    /// Kills everything that is left of an instance. [`ToNode::InstanceGone`] responds afterwards.
    EndInstance { id: QuestionId, instance: InstanceId },
    /// Adds lines of the cell itself to an output.
    Say(OwnLines),
    /// Asks for the limits of instances that this machine does not support. [`ToNode::Unlimited`] is the reply.
    Limits { id: QuestionId },
    /// Asks for the output of a running process after a place. [`ToNode::Output`] is the reply.
    ReadOutput { id: QuestionId, key: ProcessKey, after: OutputPlace },
    /// Asks for the resources that instances use. [`ToNode::Usages`] is the reply.
    Measure { id: QuestionId, instances: Vec<InstanceId> },
    /// Registers an instance before its first process, or replaces its note.
    OpenInstance { instance: InstanceId, note: Vec<u8> },
    /// Asks for the instances that do not end. [`ToNode::Kept`] is the reply.
    ListInstances { id: QuestionId },
    /// Asks for the time since a node first asked this about the step. [`ToNode::Since`] is the reply.
    TimeStep { id: QuestionId, instance: InstanceId, step: StepId },
    /// Kills everything, instances too. [`ToNode::AllEnded`] is the reply. Nothing starts afterwards, until
    /// another incarnation begins.
    EndAll { id: QuestionId },
    /// As [`ToGuardian::EndInstance`], but sends SIGTERM first, and waits up to `grace` for the ends.
    StopInstance { id: QuestionId, instance: InstanceId, grace: Duration },
    /// Runs all further processes of this node as another user, in the work directory. `None` is the default
    /// directory. It comes before [`ToGuardian::Begin`], and [`ToNode::Isolated`] is the reply.
    Isolate { id: QuestionId, user: String, directory: Option<PathBuf> },
    /// Removes the directory of an isolated try or instance, whose files the node may not remove.
    Remove {
        #[serde(rename = "folder")]
        directory: PathBuf,
    },
    /// Sets the budget for the logs of all tries.
    LimitLogs { bytes_max: u64 },
    /// Waits until the logs have the output that was read so far. [`ToNode::LogsFlushed`] is the reply.
    FlushLogs { id: QuestionId },
    /// Lets the lease count for these inherited tries, and kills the others. From then on, the guardian reports the
    /// ends of both. Send it only after the cluster has committed the adoption.
    Adopt { keys: Vec<ProcessKey> },
    /// Writes the whole output of an ended try that has no log yet.
    WriteLog { key: ProcessKey, pieces: Vec<OutputPiece> },
    /// The node is about to execute its binary again. Its own guardian keeps the instances once, as a service would.
    AwaitSuccessor,
    /// The node cannot begin before its disk has room. A service starts its wait for a node again.
    ExtendWait,
    /// Asks for the deleted files that work has open on a disk of this size. [`ToNode::Deleted`] is the reply.
    FindDeleted { id: QuestionId, disk_bytes: u64 },
    /// Freezes instances for at most this long, also their later processes. [`ToNode::Frozen`] is the reply.
    Freeze { id: QuestionId, instances: Vec<InstanceId>, within: Duration },
    /// Ends that pause. [`ToNode::Thawed`] is the reply.
    Thaw { id: QuestionId },
}

/// A message from the guardian to the node. New variants go at the end. An `id` is that of the question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToNode {
    /// The incarnation has begun, and only the spared processes of earlier ones are alive.
    Begun {
        id: QuestionId,
        inheritance: InheritedJobs,
    },
    Start {
        id: QuestionId,
        answer: StartResponse,
    },
    /// Every registered key, in order. The end of a process is reported before it is listed as ended.
    Register {
        id: QuestionId,
        entries: Vec<(ProcessKey, ProcessStage)>,
    },
    /// A process has ended, and nothing of it is left.
    Ended {
        key: ProcessKey,
        report: EndReport,
    },
    /// A process of an instance has ended. Processes that it started may be alive.
    EndedInInstance {
        process: InstanceProcess,
        end: InstanceEnd,
    },
    InstanceGone {
        id: QuestionId,
    },
    Unlimited {
        id: QuestionId,
        unlimited: Vec<Unlimited>,
    },
    /// The program of a process of an instance was executed. Comes before [`ToNode::EndedInInstance`], and
    /// not at all if the program could not be executed.
    ExecutedInInstance {
        process: InstanceProcess,
    },
    /// The output, in the order in which the guardian read it. `None` if the process does not run, also after
    /// [`ToNode::Ended`].
    Output {
        id: QuestionId,
        pieces: Option<Vec<OutputPiece>>,
    },
    /// Leaves out the instances that do not run.
    Usages {
        id: QuestionId,
        usages: Vec<(InstanceId, Usage)>,
    },
    /// In order of the ids.
    Kept {
        id: QuestionId,
        instances: Vec<KeptInstance>,
    },
    Since {
        id: QuestionId,
        since: Duration,
    },
    /// Nothing that the guardian has started is alive.
    AllEnded {
        id: QuestionId,
    },
    /// The work directory, canonical.
    Isolated {
        id: QuestionId,
        answer: Result<PathBuf, NotIsolated>,
    },
    LogsFlushed {
        id: QuestionId,
    },
    Deleted {
        id: QuestionId,
        found: Vec<DeletedFiles>,
    },
    /// No process of the instances runs any more.
    Frozen {
        id: QuestionId,
        result: Result<(), FreezeFailure>,
    },
    Thawed {
        id: QuestionId,
        /// Whether the instances were frozen until now.
        has_held: bool,
    },
}

/// Why instances are not frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FreezeFailure {
    /// One of them has no group in cgroup v2.
    Unsupported,
    /// A process has stayed in the kernel for the whole pause.
    TooSlow,
}

/// The deleted files that the processes of one piece of work have open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedFiles {
    pub holder: Holder,
    pub bytes: u64,
    pub files: u64,
}

/// A piece of work that has files open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holder {
    Instance(InstanceId),
    Process(ProcessKey),
}

/// The reason that a guardian cannot run work as another user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NotIsolated {
    #[error(
        "the guardian is not root and lacks the capabilities to switch users: start it as root, or restart it \
         with the capstan-guardian.service of this version"
    )]
    NoCapabilities,
    #[error("{0}: choose another work.user or work.directory")]
    Failed(String),
}

/// The state of a registered process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessStage {
    /// Its end was not reported yet.
    Running,
    /// Its end was reported, and not acknowledged yet.
    Ended,
}

/// The response to [`ToGuardian::Start`]. Only the first one means that a process was started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartResponse {
    /// A process was made. If it cannot execute its program, its end has the reason.
    Started,
    /// The key is registered.
    Registered(ProcessStage),
    /// The key was registered, and its end was acknowledged.
    Settled,
    /// No incarnation has begun.
    NotBegun,
    LeaseOver,
    /// An earlier guardian of this data directory holds its lock, because some of its processes are alive.
    EarlierProcessesAlive,
}
