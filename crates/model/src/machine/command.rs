//! Everything that can enter the log.
//!
//! A [`Command`] is encoded once, where it is made, into a [`EncodedCommand`]. Batches, network and log carry those
//! bytes. An [`Entry`] is one log entry: a batch of sealed commands with one time.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    auth::{AuthCommand, Author},
    blobs::BlobCommand,
    certificates::CertificateCommand,
    cluster::{
        members::{KeyHash, MembersCommand, Raise},
        settings::Setting,
        workers::WorkersCommand,
    },
    ids::{ClusterId, CommandId, DiskId, Incarnation, NodeId, RequestId, VariableName},
    machine::{encoding, versions},
    processes::{
        compose::PutCompose, lrp::command::LrpCommand, task::command::TaskCommand, volumes::VolumeCommand,
    },
    requests::{
        archive::TrimRequests,
        command::{
            CreateRequest, CreateWithTerms, DecideApproval, Expire, FailUnmatched, FinishTry, PartPlacement,
            PauseRequest, ResumeRequest, StartChild, StartRetry, StopRequest, TryId,
        },
        placement::adoption::AdoptionCommand,
        spec_store::{PushSpecs, RevertSpecs},
        triggers::TriggerCommand,
    },
    secrets::SecretsCommand,
    time::Timestamp,
};

/// The most commands in one entry.
pub const BATCH_COMMANDS_MAX: usize = 1_024;
/// The most bytes of commands in one entry, unless a single command is larger.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// A command of more bytes gets an entry of its own.
pub const LONE_COMMAND_BYTES: usize = 256 * 1024;
/// The largest command, in encoded bytes.
pub const COMMAND_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Everything that a client, an actor or the leader can change in State. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Names the cluster; its first command. Repeats change nothing, another id is refused.
    FoundCluster {
        /// Drawn by the founding voter.
        cluster: ClusterId,
    },
    /// Records a new incarnation of a node and opens its session. Proposed by the leader; repeats change
    /// nothing.
    NodeJoined(NodeJoined),
    PutVariable {
        name: VariableName,
        /// At most [`crate::variables::VALUE_BYTES_MAX`].
        value: Bytes,
        condition: WriteCondition,
    },
    DeleteVariable {
        name: VariableName,
        condition: WriteCondition,
    },
    /// Changes one replicated setting.
    SetSetting(Setting),
    /// Stores a new request with its complete chain.
    CreateRequest(Arc<CreateRequest>),
    /// Reports the end of a try.
    FinishTry(Box<FinishTry>),
    /// Starts the next try of a job after its retry wait.
    StartRetry(StartRetry),
    StopRequest(StopRequest),
    /// Declares an incarnation lost after its node was silent for too long. Its requests get other owners.
    /// Proposed by the leader; repeats change nothing.
    NodeLost {
        incarnation: Incarnation,
        /// The term of the leader. In a later term another leader may have received heartbeats of the node,
        /// so apply refuses the command.
        term: u64,
    },
    /// Gives requests that have no owner, or whose owner may no longer run them, to nodes that can: at most
    /// [`crate::requests::TAKEN_OVER_MAX`]. Proposed by the leader as long as there are any.
    TakeOver,
    /// Makes a node hand over its work and take no new work, across restarts too.
    DrainNode {
        node: NodeId,
    },
    /// Ends a drain.
    UndrainNode {
        node: NodeId,
    },
    /// Makes a node that is shutting down hand over its work. Its next incarnation takes work again. Repeats
    /// change nothing.
    NodeLeaving {
        /// The incarnation that is about to end.
        incarnation: Incarnation,
    },
    /// Ends a request that has waited for an owner for too long. Repeats change nothing.
    EndSuspended {
        request: RequestId,
    },
    Lrp(LrpCommand),
    Task(TaskCommand),
    /// Removes the oldest public events, at most [`crate::history::TRIMMED_MAX`] of them, as
    /// [`crate::history::trim_below`] decided. Events that were removed already are left out.
    TrimEvents {
        /// The number of the first event that stays.
        below: u64,
    },
    /// Removes the oldest finished requests, as [`crate::requests::archive::trim_requests`] decided. Requests that were
    /// removed already are left out.
    TrimRequests(Box<TrimRequests>),
    /// Changes tokens or the policy.
    Auth(AuthCommand),
    /// Stores a new request with parts that Spin Cycle does not have.
    CreateWithTerms(CreateWithTerms),
    /// Stops a try or a request at its timeout. Proposed by the leader; repeats are refused.
    Expire(Expire),
    /// Ends an approval with a decision.
    DecideApproval(DecideApproval),
    /// Starts no further jobs of a request until it is resumed.
    PauseRequest(PauseRequest),
    /// Continues a paused request.
    ResumeRequest(ResumeRequest),
    /// Replaces the current request specs.
    PushSpecs(Arc<PushSpecs>),
    /// Makes older request specs current again.
    RevertSpecs(RevertSpecs),
    /// Changes members, invitations, or the certificate authority.
    Members(MembersCommand),
    /// Lets a restored cluster run its work. Repeats change nothing.
    Release,
    /// Records how much State a node can hold. Each incarnation proposes it if its figure is new. Repeats
    /// change nothing.
    ReportBudget {
        incarnation: Incarnation,
        bytes_max: u64,
    },
    /// Delegates a running try to a child request.
    StartChild(Box<StartChild>),
    Secrets(SecretsCommand),
    Trigger(TriggerCommand),
    Volume(VolumeCommand),
    /// Changes workers, their invitations, or the names and labels of machines.
    Workers(WorkersCommand),
    /// Starts waiting jobs on hosts. Proposed by the leader; placements that are out of date are left out.
    PlaceParts(Vec<PartPlacement>),
    /// Fails jobs that no machine has matched for too long. Proposed by the leader; repeats change nothing.
    FailUnmatched(FailUnmatched),
    /// Lets a host start the try that it was offered. Repeats change nothing.
    AcceptTry(TryId),
    /// Records whether jobs should avoid a machine. A server proposes it for itself, and the leader for workers.
    SetImpaired {
        incarnation: Incarnation,
        is_impaired: bool,
    },
    Blobs(BlobCommand),
    Adoption(AdoptionCommand),
    Certificates(Box<CertificateCommand>),
    PutCompose(PutCompose),
}

/// A condition that a variable must meet for a write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteCondition {
    #[default]
    Any,
    /// It has this revision (`If-Match`).
    Revision(u64),
    /// It does not exist (`If-None-Match: *`).
    Absent,
}

/// A new incarnation of a node, as its first heartbeat described it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeJoined {
    pub incarnation: Incarnation,
    /// Its data directory. A node with another directory than recorded is refused.
    pub disk: DiskId,
    /// `host:port` for its peers.
    pub peer_address: Arc<str>,
    /// `host:port` of its HTTP API.
    pub http_address: Arc<str>,
    /// The most jobs it runs at a time, not counting those that take no slot.
    pub slots: u32,
    /// Sorted.
    pub job_types: Vec<Arc<str>>,
}

/// The scope of an `Idempotency-Key`, and the hash of the body it came with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idempotency {
    pub scope: IdempotencyScope,
    /// Hash of the body as sent. The same key with another body is refused.
    pub body_hash: u128,
}

/// Two idempotent calls with the same scope are the same call.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IdempotencyScope {
    /// The authenticated caller; empty without authentication.
    pub caller: Arc<str>,
    pub method: Arc<str>,
    /// Without its query.
    pub path: Arc<str>,
    /// The header's value, at most 255 bytes.
    pub key: Arc<str>,
}

/// A command as it is stored and sent, with its author. A released version must never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredCommand {
    /// Proposed by the cluster itself: its actors, and its leader.
    V1 {
        /// Set if the caller sent an `Idempotency-Key`.
        idempotency: Option<Idempotency>,
        command: Command,
    },
    /// Proposed by a client.
    V2 {
        /// As determined by the node that read the call.
        author: Author,
        /// Set if the caller sent an `Idempotency-Key`.
        idempotency: Option<Idempotency>,
        command: Command,
    },
}

/// A decoded command with its context.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecodedCommand {
    /// `None` for the cluster itself.
    pub author: Option<Author>,
    /// Set if the caller sent an `Idempotency-Key`.
    pub idempotency: Option<Idempotency>,
    pub command: Command,
}

impl From<StoredCommand> for DecodedCommand {
    fn from(stored: StoredCommand) -> Self {
        match stored {
            StoredCommand::V1 { idempotency, command } => Self { author: None, idempotency, command },
            StoredCommand::V2 { author, idempotency, command } => {
                Self { author: Some(author), idempotency, command }
            }
        }
    }
}

impl From<DecodedCommand> for StoredCommand {
    fn from(opened: DecodedCommand) -> Self {
        let DecodedCommand { author, idempotency, command } = opened;
        match author {
            None => Self::V1 { idempotency, command },
            Some(author) => Self::V2 { author, idempotency, command },
        }
    }
}

/// One encoded command under its id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedCommand {
    pub id: CommandId,
    /// A [`StoredCommand`], in its [`encoding`].
    pub bytes: Bytes,
}

/// The commands that a proposer has settled. It waits for no reply to a number lower than `below`, so State
/// may forget these replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettledMark {
    pub incarnation: Incarnation,
    pub below: u64,
}

/// The payload of one log entry. A released version must never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    V1 {
        /// Log time; never before the previous entry's.
        time: Timestamp,
        /// One item for each sender in the batch.
        settled: Vec<SettledMark>,
        /// In the order they take effect.
        commands: Vec<EncodedCommand>,
    },
    /// Programs of the first version cannot read it, and stop.
    V2 {
        /// As in `V1`.
        time: Timestamp,
        act: Act,
    },
}

/// A change of the whole cluster, in an entry of its own. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Act {
    /// Raises the cluster version. A program that does not know the version must stop here.
    Raise(Box<Raise>),
    /// Makes a new cluster of the content of another one, after a restore or the loss of its majority.
    /// `capstan` writes it to the store while no node uses it. No node proposes it.
    NewCluster(Box<NewCluster>),
}

/// See [`Act::NewCluster`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCluster {
    /// The new id. Nodes of the old cluster have another one, so the new cluster refuses them.
    pub cluster: ClusterId,
    /// Its only member: a new node, or a member of the old cluster with its key. If the id or the key belongs
    /// to another node, the entry changes nothing, and the cluster keeps its old id.
    pub node: NodeId,
    pub key: KeyHash,
    /// `host:port` of the member for its peers.
    pub address: Arc<str>,
    /// Whether nothing may run before [`Command::Release`].
    pub is_held: bool,
}

/// A command that cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error("a command of {bytes} bytes; the most is {COMMAND_BYTES_MAX}")]
    TooLarge { bytes: usize },
    /// The bytes are not a command of a version that this binary knows.
    #[error("undecodable command: {0}")]
    Undecodable(String),
}

impl EncodedCommand {
    /// Encodes a command of the cluster itself under its id. Refuses more than [`COMMAND_BYTES_MAX`] bytes.
    pub fn new(id: CommandId, idempotency: Option<Idempotency>, command: Command) -> Result<Self, SealError> {
        Self::seal(id, DecodedCommand { author: None, idempotency, command })
    }

    /// Encodes a command and its context under its id. Refuses more than [`COMMAND_BYTES_MAX`] bytes.
    pub fn seal(id: CommandId, opened: DecodedCommand) -> Result<Self, SealError> {
        let bytes = encoding::encode(&StoredCommand::from(opened));
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(SealError::TooLarge { bytes: bytes.len() });
        }
        Ok(Self { id, bytes: bytes.into() })
    }

    /// Decodes the command. Fails if its version is unknown.
    pub fn open(&self) -> Result<DecodedCommand, SealError> {
        let stored: Result<StoredCommand, _> = encoding::decode_whole(&self.bytes);
        stored.map(DecodedCommand::from).map_err(|e| SealError::Undecodable(e.to_string()))
    }
}

impl Command {
    /// Whether the command has a natural key that makes repeats harmless, so that it needs no session.
    pub fn has_natural_key(&self) -> bool {
        match self {
            Self::FoundCluster { .. }
            | Self::NodeJoined(_)
            | Self::FinishTry(_)
            | Self::StartRetry(_)
            | Self::NodeLost { .. }
            | Self::TakeOver
            | Self::NodeLeaving { .. }
            | Self::EndSuspended { .. }
            | Self::TrimEvents { .. }
            | Self::TrimRequests(_)
            | Self::ReportBudget { .. }
            | Self::StartChild(_)
            | Self::PlaceParts(_)
            | Self::FailUnmatched(_)
            | Self::AcceptTry(_)
            | Self::Adoption(_)
            | Self::SetImpaired { .. }
            | Self::Expire(_) => true,
            Self::PutVariable { .. }
            | Self::DeleteVariable { .. }
            | Self::SetSetting(_)
            | Self::CreateRequest(_)
            | Self::StopRequest(_)
            | Self::CreateWithTerms(_)
            | Self::DecideApproval(_)
            | Self::PauseRequest(_)
            | Self::ResumeRequest(_)
            | Self::DrainNode { .. }
            | Self::UndrainNode { .. }
            | Self::PushSpecs(_)
            | Self::RevertSpecs(_)
            | Self::Secrets(_)
            | Self::Certificates(_)
            | Self::PutCompose(_)
            | Self::Release => false,
            Self::Trigger(command) => command.has_natural_key(),
            Self::Blobs(command) => !command.is_of_user(),
            Self::Volume(command) => command.is_report(),
            Self::Lrp(command) => command.has_natural_key(),
            Self::Task(command) => command.has_natural_key(),
            Self::Auth(command) => command.has_natural_key(),
            Self::Members(command) => command.has_natural_key(),
            Self::Workers(command) => command.has_natural_key(),
        }
    }

    /// The cluster version from which on the command may be proposed. Programs of an earlier version cannot
    /// read it, and would refuse a command that others execute.
    pub fn since(&self) -> u32 {
        let of_fields = if encoding::has_added_field(self) { versions::V4 } else { versions::FIRST };
        self.variant_since().max(of_fields)
    }

    fn variant_since(&self) -> u32 {
        match self {
            Self::PushSpecs(push) if push.project.is_some() || push.checked.is_some() => versions::V5,
            Self::FinishTry(finish) if finish.report.artifact.is_some() => versions::V5,
            Self::FoundCluster { .. }
            | Self::NodeJoined(_)
            | Self::PutVariable { .. }
            | Self::DeleteVariable { .. }
            | Self::CreateRequest(_)
            | Self::FinishTry(_)
            | Self::StartRetry(_)
            | Self::StopRequest(_)
            | Self::NodeLost { .. }
            | Self::TakeOver
            | Self::DrainNode { .. }
            | Self::UndrainNode { .. }
            | Self::NodeLeaving { .. }
            | Self::EndSuspended { .. }
            | Self::TrimEvents { .. }
            | Self::TrimRequests(_)
            | Self::Expire(_)
            | Self::DecideApproval(_)
            | Self::PauseRequest(_)
            | Self::ResumeRequest(_)
            | Self::PushSpecs(_)
            | Self::RevertSpecs(_) => versions::FIRST,
            Self::CreateWithTerms(create) if create.terms.needs_v6() => versions::V6,
            Self::StartChild(start) if start.child.terms.needs_v6() => versions::V6,
            Self::CreateWithTerms(create) if create.terms.needs_v5() => versions::V5,
            Self::CreateWithTerms(_) => versions::FIRST,
            Self::StartChild(start) if start.child.terms.needs_v5() => versions::V5,
            Self::PlaceParts(placements) if placements.iter().any(|placement| placement.overtakes) => {
                versions::V5
            }
            Self::SetSetting(setting) => setting.since(),
            Self::Lrp(command) => command.since(),
            Self::Task(command) => command.since(),
            Self::Auth(command) => command.since(),
            Self::Members(_) if mutant!("new-command-ungated") => versions::FIRST,
            Self::Members(command) => command.since(),
            Self::Blobs(_) => versions::V5,
            Self::Volume(VolumeCommand::BeginTransfer { .. } | VolumeCommand::AdvanceTransfer { .. }) => {
                versions::V5
            }
            Self::Release => versions::MEMBERS,
            Self::Certificates(command) => command.since(),
            Self::PutCompose(_) => versions::V6,
            Self::Trigger(command) => command.since(),
            Self::ReportBudget { .. }
            | Self::StartChild(_)
            | Self::PlaceParts(_)
            | Self::FailUnmatched(_)
            | Self::Secrets(_)
            | Self::Workers(_)
            | Self::Volume(_) => versions::V4,
            Self::AcceptTry(_) | Self::Adoption(_) | Self::SetImpaired { .. } => versions::V5,
        }
    }
}

impl NodeJoined {
    pub fn node(&self) -> NodeId {
        self.incarnation.node
    }
}
