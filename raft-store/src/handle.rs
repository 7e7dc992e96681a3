//! The interface of this crate to the layers above: writing, reading and watching the replicated state from
//! any node.

mod measures;
mod members;

use std::{sync::Arc, time::Duration};

use capstan_model::{
    auth::Author,
    ids::{ClusterId, CommandId, Incarnation, NodeId},
    machine::{
        command::{Command, Idempotency},
        reply::Reply,
        versions,
    },
    sometimes,
};
use tokio::{sync::watch, time::Instant};

pub use self::measures::{APPLY_SECONDS, COMMIT_SECONDS};
use crate::{cluster::NodeCore, write::changed_requests::RequestChanges};
pub use crate::{
    membership::{ChangeError, heartbeat::SeenNode, leadership::LeadError},
    read::view::View,
    status::{RaftStatus, Readiness, Role},
};

/// The time limit of a client's call: less than the five seconds of `spinc`.
pub const CLIENT_DEADLINE: Duration = Duration::from_secs(4);
/// A stopping leader waits this long for another node to lead.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit of an actor's command. After it, the actor compares the state again.
const PROGRESS_DEADLINE: Duration = Duration::from_secs(10);

/// A cheap handle to the replicated state. It works the same on the leader and on other nodes.
#[derive(Clone)]
pub struct ClusterHandle {
    pub(crate) shared: Arc<NodeCore>,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedReply {
    /// The state machine's response, the same on every node.
    pub reply: Reply,
    /// The log index of its entry.
    pub index: u64,
}

/// The priority class in which a proposed command is queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Commands of clients. The leader refuses them if its queue is full or its disk is nearly full.
    Client,
    /// Commands that the cluster needs to make progress; they come first in every batch.
    Progress,
}

/// The options for proposing a command to the Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProposeOptions {
    pub lane: Lane,
    /// Whether the command deletes something. It may then use the reserve of a nearly full disk.
    pub frees_space: bool,
    /// The caller; `None` is the cluster itself, which needs no permission.
    pub author: Option<Author>,
    /// Its `Idempotency-Key`, if the caller sent one.
    pub idempotency: Option<Idempotency>,
    /// The time limit for the response.
    pub deadline: Duration,
}

impl ProposeOptions {
    /// Returns the options for a proposal on behalf of an API client. The caller should add the author.
    pub fn client() -> Self {
        Self {
            lane: Lane::Client,
            frees_space: false,
            author: None,
            idempotency: None,
            deadline: CLIENT_DEADLINE,
        }
    }

    /// For reports and timers of actors.
    pub fn progress() -> Self {
        Self { lane: Lane::Progress, deadline: PROGRESS_DEADLINE, ..Self::client() }
    }
}

/// A proposal without a reply from the state machine. Nothing was appended, except for `OutcomeUnknown`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Sending the command again is safe.
    #[error("no leader took the command within {:.1} s", .waited.as_secs_f64())]
    NoLeader { waited: Duration },
    /// This node has not been admitted to the cluster yet.
    #[error("this node has not joined the cluster yet")]
    NotJoined,
    #[error("too many commands are under way")]
    QueueFull,
    /// The leader's disk is nearly full.
    #[error("the leader's disk is nearly full")]
    DiskNearlyFull,
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The command belongs to a newer cluster version. Nodes of an older binary could not apply it.
    #[error("the cluster stays at version {version} so that nodes can go back to the old binary")]
    NotYet {
        /// The first version that has the command.
        since: u32,
        /// The version of the cluster.
        version: u32,
    },
    #[error("{reason}")]
    TooLarge {
        /// Its size and the bound.
        reason: String,
    },
    /// The entry may still commit. Only the same [`CommandId`] is safe to send again.
    #[error("outcome of command {id} unknown after {:.1} s", .waited.as_secs_f64())]
    OutcomeUnknown { id: CommandId, waited: Duration },
}

/// How new the state has to be for a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// Contains every write that any node acknowledged before the read began.
    Linearizable,
    /// The state of this node as it is.
    Stale,
    /// At least this log index.
    AtLeast(u64),
}

/// A read that returned no view. It changed nothing, so reading again is safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed a read index in time.
    #[error("no leader confirmed the read within {:.1} s", .waited.as_secs_f64())]
    NoLeader { waited: Duration },
    /// This node did not apply the index in time.
    #[error("this node is at index {applied}, not yet at {index}")]
    NotReached {
        index: u64,
        /// The last index that this node has applied.
        applied: u64,
    },
    #[error("the node is shutting down")]
    ShuttingDown,
}

impl ClusterHandle {
    /// Proposes a command and waits until this node has applied it.
    pub async fn propose(
        &self,
        command: Command,
        options: ProposeOptions,
    ) -> Result<CommittedReply, ProposeError> {
        let version = self.view().state().version();
        // The newest version skips this check, because `since` has to visit the whole command.
        if version < versions::NEWEST
            && let since = command.since()
            && since > version
        {
            return Err(ProposeError::NotYet { since, version });
        }
        let started = Instant::now();

        // A command without a natural key needs this node's session, so that it is applied only once.
        if !command.has_natural_key() {
            self.wait_until_joined(options.deadline).await?;
        }
        // Every attempt gets the time that is left of the deadline.
        let propose = |command, options: ProposeOptions| {
            let deadline = options.deadline.saturating_sub(started.elapsed());
            self.shared.outbox.propose(command, ProposeOptions { deadline, ..options })
        };
        // If a nearly full disk refuses a command that frees space, it is retried in the progress lane. It does not
        // start there, because that lane has no limit, and clients could crowd out reports.
        let retry = options.frees_space.then(|| (command.clone(), options.clone()));
        match (propose(command, options).await, retry) {
            (Err(ProposeError::DiskNearlyFull), Some((command, options))) => {
                propose(command, ProposeOptions { lane: Lane::Progress, ..options }).await
            }
            (outcome, _) => outcome,
        }
    }

    /// Reads the state as the caller needs it. After an error it is always safe to read again.
    pub async fn read(&self, consistency: Consistency) -> Result<View, ReadError> {
        if capstan_model::mutant!("at-least-ignored") && matches!(consistency, Consistency::AtLeast(_)) {
            return Ok(self.view());
        }
        let started = Instant::now();
        let index = match consistency {
            Consistency::Stale => return Ok(self.view()),
            Consistency::AtLeast(index) => index,
            Consistency::Linearizable => self.shared.reads.confirm(CLIENT_DEADLINE).await?,
        };
        capstan_model::mutant!("read-index-not-awaited", return Ok(self.view()));
        self.shared.publisher.wait_for_index(index, CLIENT_DEADLINE.saturating_sub(started.elapsed())).await
    }

    /// The newest published state of this node.
    pub fn view(&self) -> View {
        self.shared.publisher.view()
    }

    /// Follows the index of the newest published state.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.shared.publisher.watch()
    }

    /// As [`Self::watch`], without the entries that change only variables and requests. Most entries do.
    pub fn watch_nodes(&self) -> watch::Receiver<u64> {
        self.shared.publisher.watch_nodes()
    }

    /// Follows from now on which requests change.
    pub fn request_changes(&self) -> RequestChanges {
        self.shared.publisher.changes()
    }

    /// Follows this node's leadership: the term once it leads *and* has applied its own first entry, so that
    /// the leader's actors may read the state; `None` otherwise.
    pub fn leadership(&self) -> watch::Receiver<Option<u64>> {
        self.shared.leadership.clone()
    }

    /// The moment (on [`crate::ports::Clock::monotonic`]) until which this node may run jobs; `None` before
    /// the first acknowledged heartbeat.
    pub fn lease(&self) -> watch::Receiver<Option<Duration>> {
        self.shared.heartbeats.lease()
    }

    /// Raft's state on this node; local and cheap.
    pub fn status(&self) -> RaftStatus {
        self.shared.status()
    }

    /// The conditions under which this node should get traffic.
    pub fn readiness(&self) -> Readiness {
        self.shared.readiness()
    }

    /// The nodes that have reported to this one as leader in this term. On other nodes, only this node
    /// itself.
    pub fn heartbeats(&self) -> Vec<SeenNode> {
        self.shared.heartbeats.seen()
    }

    /// Starts the heartbeats of this node, so that the cluster admits it and gives the jobs of its earlier
    /// incarnations to other nodes. Call it only once no process of those incarnations is left.
    pub fn begin_reports(&self) {
        self.shared.heartbeats.begin();
    }

    /// Acknowledges no further heartbeats of this incarnation in this term if it has been unreachable for longer
    /// than `patience`. Returns whether it has. Call it before the incarnation is declared lost: a heartbeat
    /// that arrives while the loss is being committed would extend its lease.
    pub fn give_up(&self, term: u64, incarnation: Incarnation, patience: Duration) -> bool {
        self.shared.heartbeats.give_up(term, incarnation, patience)
    }

    /// Whether this node leads and a quorum has acknowledged it lately. Otherwise it responds to no heartbeat,
    /// and cannot know which nodes are unreachable.
    pub fn has_quorum(&self) -> bool {
        self.shared.has_quorum()
    }

    /// Whether a leader has acknowledged this node within the lease, and this node keeps up with its log.
    pub fn is_acknowledged(&self) -> bool {
        let heartbeats = &self.shared.heartbeats;
        heartbeats.is_acknowledged() && !heartbeats.is_behind(self.view().index())
    }

    /// The age of this node's state: the time since it last heard from a leader, or since it learned of an
    /// entry that it still lacks. `None` if it has never heard from one.
    pub fn silence(&self) -> Option<Duration> {
        let heartbeats = &self.shared.heartbeats;
        Some(heartbeats.silence()?.max(heartbeats.lag(self.view().index())))
    }

    pub fn node_id(&self) -> NodeId {
        self.shared.incarnation.node
    }

    pub fn incarnation(&self) -> Incarnation {
        self.shared.incarnation
    }

    /// `None` until the cluster is bootstrapped.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.shared.cluster_id()
    }

    /// If this node leads, asks another voter to lead, and waits for up to a second until one does.
    pub async fn hand_leadership_over(&self) {
        let leads = || self.shared.leadership.borrow().is_some();
        if !leads() {
            return;
        }
        self.shared.hand_over("this node is about to stop").await;
        let mut leadership = self.shared.leadership.clone();
        // Without a successor the others elect one after this node has stopped.
        let _ = tokio::time::timeout(HANDOVER_TIMEOUT, leadership.wait_for(Option::is_none)).await;
    }

    /// Returns once Raft's task has responded, or has ended.
    pub async fn ping_raft(&self) {
        if !self.shared.outbox.is_closed() {
            // The node stops if Raft ends unexpectedly: see `self_check`.
            let _ = self.shared.raft.with_raft_state(|_| ()).await;
        }
    }

    /// Stops proposing and stops Raft. Commands that wait are refused.
    pub async fn shutdown(&self) {
        self.shared.outbox.close();
        if let Err(error) = self.shared.raft.shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
        self.shared.tasks.end();
    }

    /// Waits until this incarnation has a session. It has none before it is in the node table, and cannot propose a
    /// command that needs one.
    async fn wait_until_joined(&self, timeout: Duration) -> Result<(), ProposeError> {
        let incarnation = self.incarnation();
        if self.view().state().sessions.of(incarnation).is_some() {
            return Ok(());
        }
        sometimes!("a proposer waits for its node to be admitted");
        let mut applied = self.watch();
        let joined = async {
            while self.view().state().sessions.of(incarnation).is_none() {
                if applied.changed().await.is_err() {
                    return Err(ProposeError::ShuttingDown);
                }
            }
            Ok(())
        };
        tokio::time::timeout(timeout, joined).await.unwrap_or(Err(ProposeError::NotJoined))
    }
}

impl std::fmt::Debug for ClusterHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterHandle").field("node", &self.node_id()).finish_non_exhaustive()
    }
}
