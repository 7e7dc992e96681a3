//! Every deterministic way to refuse a command. A refused command has changed nothing.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    auth::{Denial, NotAuthenticated, token::TokenId},
    backups::BackupRefusal,
    blobs::BlobError,
    cluster::labels::MachineNames,
    ids::{DiskId, Epoch, Incarnation, JobId, NodeId, RequestId, TryNo, VariableName},
    machine::budget::BudgetOverrun,
    processes::{
        compose::ComposeRefusal,
        lrp::{
            guid::{Guid, ProcessGuid},
            tag::ModificationTag,
        },
        volumes::{VolumeName, transfer::TransferRefusal},
    },
    requests::spec_store::SpecsId,
    secrets::SecretName,
};

/// The reason why a command was refused; the same on every node. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// Applying the command panicked. It was contained and changed nothing.
    #[error("applying the command failed: {message}")]
    Bug {
        /// The message of the panic.
        message: String,
    },
    /// This version cannot decode the command.
    #[error("the command could not be decoded: {message}")]
    Undecodable { message: String },
    /// The proposer's session has ended, or the command is below its window. It was not executed.
    #[error("the session of incarnation {incarnation} is over, or its command was settled")]
    SessionOver { incarnation: Incarnation },
    /// The command's number is above the session's window. It was not executed, and its refusal is not
    /// remembered, so it can be executed after the window has moved. Proposers stay within their windows.
    /// This protects the cluster from one that does not.
    #[error("incarnation {incarnation} has {unsettled_max} unsettled commands, the most a session may have")]
    SessionFull {
        incarnation: Incarnation,
        /// The bound.
        unsettled_max: u64,
    },
    #[error("the cluster is already bootstrapped")]
    AlreadyFounded,
    /// A newer incarnation of the node is known.
    #[error("node {} has a newer incarnation than {incarnation}", incarnation.node)]
    OldIncarnation { incarnation: Incarnation },
    /// The node is known with another data directory.
    #[error(
        "node {node} is recorded with disk {recorded}, not {found}: a wiped or swapped data directory needs a new node id"
    )]
    OtherDisk {
        node: NodeId,
        /// In the node table.
        recorded: DiskId,
        /// The node's.
        found: DiskId,
    },
    #[error("there is no variable {name}")]
    NoSuchVariable { name: VariableName },
    /// The write's condition does not hold.
    #[error("variable {name} {}", as_revision(*current))]
    RevisionMismatch {
        name: VariableName,
        /// Its revision; `None` if it does not exist.
        current: Option<u64>,
    },
    /// A value exceeds its bound.
    #[error("{what} has {bytes} bytes; the most is {bytes_max}")]
    TooLarge { what: String, bytes: u64, bytes_max: u64 },
    /// The number of such objects has reached its bound.
    #[error("there may be at most {count_max} {what}")]
    TooMany {
        /// In the plural.
        what: String,
        count_max: u64,
    },
    /// The idempotency key was used with another body.
    #[error("the idempotency key was used before with another body")]
    IdempotencyKeyReused,
    /// The setting's value is out of its bounds.
    #[error("setting {name}: {reason}")]
    InvalidSetting {
        name: String,
        /// The right form.
        reason: String,
    },
    /// The request is not live: unknown, or finished and in the archive.
    #[error("request {request} is not live")]
    NotLive { request: RequestId },
    /// A request with this id exists.
    #[error("request {request} exists already")]
    RequestExists { request: RequestId },
    /// The request has no such job.
    #[error("request {request} has no job {job}")]
    NoSuchJob { request: RequestId, job: JobId },
    /// The request has a new owner since.
    #[error("request {request} is under epoch {current}, not {named}")]
    StaleEpoch {
        request: RequestId,
        /// Its epoch.
        current: Epoch,
        named: Epoch,
    },
    /// The job is at another try.
    #[error("job {job} is at try {current}, not {named}")]
    StaleTry { job: JobId, current: TryNo, named: TryNo },
    /// A retry was started before its time, or none is due.
    #[error("job {job} has no retry due")]
    NothingDue { job: JobId },
    /// The try does not run: its end was recorded before, as for a repeated report.
    #[error("try {try_no} of job {job} is not running")]
    TryOver { job: JobId, try_no: TryNo },
    /// The epoch is the request's, but another incarnation owns it.
    #[error("request {request} is not owned by incarnation {incarnation}")]
    NotOwner {
        request: RequestId,
        /// The supposed owner.
        incarnation: Incarnation,
    },
    /// No such node ever joined.
    #[error("there is no node {node}")]
    NoSuchNode { node: NodeId },
    /// The request may wait longer for an owner.
    #[error("request {request} may wait for an owner")]
    MayWait { request: RequestId },
    /// A leader's judgement counts only in its own term.
    #[error("decided in term {given}, but this is term {now}")]
    OtherTerm {
        /// The term of the leader that judged.
        given: u64,
        /// The term of the entry.
        now: u64,
    },
    /// An LRP with this guid is desired, in any domain.
    #[error("LRP {guid} is desired already")]
    LrpExists { guid: ProcessGuid },
    /// No LRP with this guid is desired.
    #[error("no LRP {guid} is desired")]
    NoSuchLrp { guid: ProcessGuid },
    /// The desired LRP has changed since.
    #[error("LRP {guid} is at change {} of {:032x}", current.index, current.epoch)]
    LrpTagMismatch { guid: ProcessGuid, current: ModificationTag },
    /// There is no instance at this index.
    #[error("LRP {guid} does not exist or has no instance at index {index}")]
    NoSuchIndex { guid: ProcessGuid, index: u32 },
    /// The index has another instance or none. The cell has to stop this one.
    #[error("that instance of LRP {guid} at index {index} is not the current one")]
    StaleInstance { guid: ProcessGuid, index: u32 },
    /// A task with this guid exists, in any domain.
    #[error("task {guid} exists already")]
    TaskExists { guid: Guid },
    /// There is no task with this guid.
    #[error("there is no task {guid}")]
    NoSuchTask { guid: Guid },
    /// The task is not complete, or its callback is being called.
    #[error("task {guid} is not complete")]
    TaskNotDeletable { guid: Guid },
    #[error("task {guid} is complete already")]
    TaskOver { guid: Guid },
    /// The task has changed since: a cell that runs it has to stop it.
    #[error("task {guid} is not in the state that was named")]
    StaleTask { guid: Guid },
    /// The request has not ended, so it cannot be removed.
    #[error("request {request} has not ended")]
    StillLive { request: RequestId },
    /// The author's credentials are not valid, or no longer.
    #[error(transparent)]
    NotAuthenticated(#[from] NotAuthenticated),
    /// The author lacks the permission, or has lost it.
    #[error(transparent)]
    Denied(#[from] Denial),
    #[error("there is no token {id}")]
    NoSuchToken { id: TokenId },
    /// A token with this id exists.
    #[error("token {id} exists already")]
    TokenExists { id: TokenId },
    /// A value of a token or the policy is invalid.
    #[error("{what}: {reason}")]
    InvalidAuth {
        what: String,
        /// The right form.
        reason: String,
    },
    /// No administrator would be left.
    #[error("authentication needs a token with an admin role that never expires: create one first")]
    NoAdminLeft,
    /// The parts of a request that Spin Cycle does not have do not fit its chain.
    #[error("the terms of the request do not fit its chain: {reason}")]
    InvalidTerms { reason: String },
    /// Only a request that has ended can be retried.
    #[error("request {request} has not ended")]
    NotFinished { request: RequestId },
    /// The named timeout does not exist, or has not passed.
    #[error("request {request} has not timed out")]
    NotOverdue { request: RequestId },
    /// The job does not wait for a decision.
    #[error("job {job} of request {request} does not wait for a decision")]
    NotAwaiting { request: RequestId, job: JobId },
    /// The request is being stopped.
    #[error("request {request} is being stopped")]
    Stopping { request: RequestId },
    /// The current request specs are not the named ones.
    #[error("{}", specs_at(*current))]
    OtherSpecs {
        /// `None` if there are none.
        current: Option<SpecsId>,
    },
    /// No version of the request specs with this content is kept.
    #[error("no version {version} of the request specs is kept")]
    NoSuchSpecs { version: SpecsId },
    /// A file of request specs has an invalid name.
    #[error("spec file {path:?}: {reason}")]
    InvalidSpecFile {
        path: String,
        /// The fault and the remedy.
        reason: String,
    },
    /// The request was built from other specs than the current ones. It can be built again.
    #[error("the request was built from other specs: {}", specs_at(*current))]
    BuiltFromOtherSpecs {
        /// `None` if there are none.
        current: Option<SpecsId>,
    },
    /// The caller would lose administration by changing the policy, while authentication is required.
    #[error(
        "you would lock yourself out: none of your roles would be an admin role any more; a caller that keeps one can make this change"
    )]
    LocksOut,
    /// The invitation does not exist, or the secret is wrong, or it is expired or used up. The response does
    /// not say which.
    #[error("the join token is unknown, expired or used up: make another with capstan node invite")]
    NotInvited,
    /// The caller has seen other members.
    #[error("the members of the cluster have changed meanwhile: look at them again (revision {revision})")]
    MembersChanged { revision: u64 },
    /// The node was removed. Its id and its key are refused for ever.
    #[error("node {node} was removed from the cluster: empty its data directory and join again")]
    RemovedMember { node: NodeId },
    /// The node has returned since the proposer checked.
    #[error("node {node} is active: it must leave before it is removed")]
    NodeActive { node: NodeId },
    /// The cluster was restored, and nothing may run yet.
    #[error("the cluster was restored and is not released yet: run capstan cluster release")]
    NotReleased,
    /// The new certificate authority was made from a former one that is not the present one.
    #[error(
        "the certificate authority was replaced meanwhile: get the new one with capstan cluster ca, or rotate again"
    )]
    AuthorityChanged,
    /// Another caller has changed the version of the LRP since.
    #[error("the current version of LRP {guid} is {current}{}", by_whom(by))]
    LrpVersionChanged {
        guid: ProcessGuid,
        current: u32,
        /// Its author; empty without authentication.
        by: String,
    },
    #[error("LRP {guid} has no version {version}: capstan lrp history {guid} lists those that are kept")]
    NoSuchLrpVersion { guid: ProcessGuid, version: u32 },
    #[error("LRP {guid} has no earlier version to which it could return")]
    NoEarlierLrpVersion { guid: ProcessGuid },
    #[error("LRP {guid} has no update that waits for a promotion")]
    NothingToPromote { guid: ProcessGuid },
    /// The command would add to a State that has reached its budget.
    #[error("{}", self.message(&MachineNames::default()))]
    StateFull(BudgetOverrun),
    /// The caller's own recent keys fill the table of idempotency keys.
    #[error("you sent more idempotency keys in the last minute than the cluster can remember")]
    KeysTooFast,
    #[error("there is no secret {name}: set it with capstan secret put {name}")]
    NoSuchSecret { name: SecretName },
    /// The value was encrypted for another revision or key. The sender encrypts it again.
    #[error("the secret or the key of secrets changed meanwhile: try again")]
    SecretsChanged,
    #[error("there is no trigger {name}: capstan trigger ls lists them")]
    NoSuchTrigger { name: Arc<str> },
    /// Its start has happened, or its time has not come.
    #[error("trigger {name} is not due")]
    TriggerNotDue { name: Arc<str> },
    #[error("trigger {name} is paused: resume it with capstan trigger resume {name}")]
    TriggerPaused { name: Arc<str> },
    #[error(
        "webhook {name} had {} calls in this minute, its limit",
        crate::requests::triggers::WEBHOOK_CALLS_MAX
    )]
    WebhookTooFast { name: Arc<str> },
    #[error("there is no volume {name}: create it with capstan volume create {name} --node NODE")]
    NoSuchVolume { name: VolumeName },
    #[error("{}", self.message(&MachineNames::default()))]
    VolumeExists { name: VolumeName, node: NodeId },
    #[error("volume {name} is being removed: wait until its node has deleted it")]
    VolumeRemoving { name: VolumeName },
    /// It cannot be removed. `user` is such as `LRP db`.
    #[error("volume {name} is used by {user}: remove that first, and wait until it has stopped")]
    VolumeInUse { name: VolumeName, user: String },
    /// It cannot move.
    #[error("volume {name} is mounted by {user}: stop that first, and wait until it has ended")]
    VolumeMounted { name: VolumeName, user: String },
    /// It cannot move.
    #[error("{}", self.message(&MachineNames::default()))]
    VolumeUnreachable { name: VolumeName, node: NodeId },
    /// The field `cell` or another volume pins the same work to another cell.
    #[error("{}", self.message(&MachineNames::default()))]
    VolumeElsewhere { name: VolumeName, node: NodeId, pinned_to: NodeId },
    #[error("{}", self.message(&MachineNames::default()))]
    NoSuchCell { node: NodeId },
    #[error("LRP {guid} mounts a volume, so it can have only one instance")]
    OneInstanceOnly { guid: ProcessGuid },
    #[error("{}", self.message(&MachineNames::default()))]
    NodeHasVolumes {
        node: NodeId,
        /// The first few.
        volumes: Vec<VolumeName>,
        count: u64,
    },
    #[error(
        "the cluster has {} servers, the most that it can have: add workers with capstan node invite --worker",
        crate::cluster::members::SERVERS_MAX
    )]
    TooManyServers,
    /// The token of a worker would admit a server, or the reverse. Or the key belongs to the other kind.
    #[error(
        "a server cannot become a worker, nor a worker a server: check the join token, and empty the data directory"
    )]
    OtherKind,
    /// A worker that is leaving cannot be undrained.
    #[error("{}", self.message(&MachineNames::default()))]
    BeingRemoved { node: NodeId },
    #[error("{reason}")]
    InvalidLabels { reason: String },
    #[error("node {node} has the name {name} already: choose another, or rename that node first")]
    NameTaken { name: Arc<str>, node: NodeId },
    #[error(
        "LRP {guid} runs on every matching node, so it cannot be scaled: change everywhere, or the labels"
    )]
    SystemLrpScaled { guid: ProcessGuid },
    #[error("an update cannot add or remove everywhere: remove LRP {guid} first, or choose another name")]
    LrpKindChanged { guid: ProcessGuid },
    #[error("volume {name} {refusal}")]
    VolumeTransfer { name: VolumeName, refusal: TransferRefusal },
    #[error("LRP {guid}: {reason}")]
    InvalidRoute { guid: ProcessGuid, reason: String },
    #[error(transparent)]
    Blobs(#[from] BlobError),
    #[error("there is no project {name}")]
    NoSuchProject { name: Arc<str> },
    #[error("project {name} exists already: change it with capstan project set")]
    ProjectExists { name: Arc<str> },
    #[error(transparent)]
    Compose(#[from] ComposeRefusal),
    #[error(transparent)]
    Backups(#[from] BackupRefusal),
}

impl Rejection {
    pub(crate) fn too_many(what: &str, count_max: usize) -> Self {
        Self::TooMany { what: what.to_owned(), count_max: count_max as u64 }
    }

    pub(crate) fn too_large(what: &str, bytes: usize, bytes_max: usize) -> Self {
        Self::TooLarge { what: what.to_owned(), bytes: bytes as u64, bytes_max: bytes_max as u64 }
    }

    /// The message for a user.
    pub fn message(&self, names: &MachineNames) -> String {
        match self {
            Self::StateFull(overrun) => overrun.message(names),
            Self::VolumeExists { name, node } => {
                format!("volume {name} exists already on {}", names.cell(*node))
            }
            Self::VolumeUnreachable { name, node } => format!(
                "volume {name} may be in use on {}, which is unreachable: wait until it returns, or remove node {}",
                names.cell(*node),
                names.node(*node)
            ),
            Self::VolumeElsewhere { name, node, pinned_to } => format!(
                "volume {name} is on {}, but the field cell or another volume requires {}: all must be on one cell",
                names.cell(*node),
                names.cell(*pinned_to)
            ),
            Self::NoSuchCell { node } => format!(
                "{} does not exist, is down or is being removed: capstan cell ls lists the nodes",
                names.cell(*node)
            ),
            Self::NodeHasVolumes { node, volumes, count } => format!(
                "node {} has volumes ({}): move or remove them, or give them up with --lose-volumes",
                names.node(*node),
                first_of(volumes, *count)
            ),
            Self::BeingRemoved { node } => format!(
                "node {} is being removed: once it is gone, empty its data directory and join again",
                names.node(*node)
            ),
            other => other.to_string(),
        }
    }
}

/// Refuses a string that is too long.
pub(crate) fn check_size(what: &str, text: &str, bytes_max: usize) -> Result<(), Rejection> {
    if text.len() <= bytes_max { Ok(()) } else { Err(Rejection::too_large(what, text.len(), bytes_max)) }
}

/// Lists `volumes`, the first few of `count` volumes, as in "a, b and 3 more".
fn first_of(volumes: &[VolumeName], count: u64) -> String {
    let names = volumes.iter().map(VolumeName::as_str).collect::<Vec<_>>().join(", ");
    match count.saturating_sub(volumes.len() as u64) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

fn by_whom(caller: &str) -> String {
    if caller.is_empty() { String::new() } else { format!(", from {caller}") }
}

fn specs_at(current: Option<SpecsId>) -> String {
    let nothing = || "there are no request specs yet".to_owned();
    current.map_or_else(nothing, |id| format!("the request specs are at version {id}"))
}

fn as_revision(current: Option<u64>) -> String {
    current.map_or_else(|| "does not exist".to_owned(), |revision| format!("has revision {revision}"))
}
