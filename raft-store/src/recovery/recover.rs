//! Makes a new cluster of one node, when the majority of its old cluster is lost.
//!
//! [`plan`] shows which data a recovery keeps and loses, and changes nothing. [`recover`] copies the state,
//! applies the whole log of the node to the copy, and then [`capstan_model::machine::command::Act::NewCluster`]. A
//! pointer makes the copy the live state. So after a crash, the node belongs either to the old cluster or to
//! the new one.
//!
//! The new cluster has another id, because the lost nodes may still run. With the same id, no node could tell
//! the two clusters apart.

use std::{collections::BTreeSet, io, sync::Arc};

use capstan_model::{
    cluster::members::{KeyHash, Member},
    ids::{ClusterId, NodeId},
    machine::{
        command::{Entry, NewCluster},
        state::State,
        versions,
    },
    time::Timestamp,
};
use openraft::{EmptyNode, EntryPayload, Membership, storage::RaftLogStorage};

pub use crate::storage::last_leader::LastLeader;
use crate::{
    ports::{Entropy, FatalSink},
    recovery::{
        entry_log::LoggedEntry,
        offline_state::{OfflineState, apply_to_state, to_logged_entry},
    },
    storage::{
        self, LOG, OpenError, OpenParameters, OpenStorage,
        closed::{self, ClosedStore},
        engine::{Disk, join},
        generation::{self, Generation},
        identity::{self, Identity, identity_of},
        last_leader,
        log::LogStore,
    },
    type_config::{LogId, RaftEntry},
};

/// The bytes of entries in one read.
const READ_BYTES: usize = 8 << 20;

/// The state of a node without a majority, and the part of its cluster that a recovery would keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryPlan {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The voters of its cluster, by id. Without a majority of them, nothing can be committed.
    pub voters: Vec<NodeId>,
    /// The other nodes of its cluster, by id. The new cluster refuses them until they join again.
    pub others: Vec<NodeId>,
    /// The last entry of its log. If several nodes are left, the one with the highest term, and then the
    /// highest index, has the most.
    pub last: LastEntry,
    /// The last entry that it knows to be committed.
    pub committed: u64,
    /// The entries after `committed`. They take effect in the new cluster, even if no caller saw them
    /// succeed.
    pub uncommitted: u64,
    /// The commands in these entries.
    pub uncommitted_commands: u64,
    /// As of at most ten seconds before the node ended. `None` if it never had a leader for that long, or a
    /// power cut has damaged the file.
    pub last_leader: Option<LastLeader>,
    /// Every write that a caller saw succeed before this time is kept. Later ones may be lost, if the other
    /// voters acknowledged them without this node.
    pub complete_until: Timestamp,
    /// The requests that continue.
    pub requests: usize,
    /// Those of them with tries that ran on other nodes.
    pub requests_elsewhere: usize,
    /// The instances that start again where there is room.
    pub instances: u64,
    /// The running tasks, which the recovery ends as failed.
    pub tasks: usize,
}

/// The last log entry that a recovery from a lost majority keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastEntry {
    pub index: u64,
    pub term: u64,
    /// The log time of this entry.
    pub time: Timestamp,
}

/// A new cluster of one node of the old one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredCluster {
    pub cluster: ClusterId,
    /// The directory in the data directory with a copy of log, state and identity as they were. It takes little
    /// space at first, because both share their tables.
    pub kept: String,
}

/// Why a cluster that has lost its majority was not recovered from this node.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("the data directory belongs to no node of a cluster")]
    NoCluster,
    #[error("node {node} is the only voter of its cluster: start it, and nothing is lost")]
    NotNeeded { node: NodeId },
    #[error("the cluster has removed node {node}: recover another one")]
    Removed { node: NodeId },
    #[error("the file `node.key` is not that of node {node}: put the right one into the data directory")]
    OtherKey { node: NodeId },
    #[error("the log has changed since the plan was made: make another plan")]
    Changed,
    #[error("the data directory cannot be used: failed to {attempted}")]
    Disk {
        /// The failed step: a verb and its object.
        attempted: &'static str,
        #[source]
        source: io::Error,
    },
}

fn failed(attempted: &'static str) -> impl Fn(io::Error) -> RecoverError {
    move |source| RecoverError::Disk { attempted, source }
}

/// During a recovery there is no running node to stop. The failed call returns its error to the caller.
struct IgnoreFatal;

impl FatalSink for IgnoreFatal {
    fn fatal(&self, _reason: &str) {}
}

/// Reads the directory of a stopped node, and changes nothing.
pub async fn plan(disk: &Arc<dyn Disk>) -> Result<RecoveryPlan, RecoverError> {
    let Identity { node, cluster, .. } = known_identity(&**disk)?;
    let closed = closed::read(disk, cluster, versions::NEWEST)?.ok_or(RecoverError::NoCluster)?;
    let last_leader = last_leader::read(&**disk).map_err(failed("read `last_leader`"))?;
    build_plan(node, closed, last_leader).await
}

fn known_identity(disk: &dyn Disk) -> Result<Identity, RecoverError> {
    identity_of(disk).map_err(failed("read the identity"))?.ok_or(RecoverError::NoCluster)
}

/// Makes a new cluster of a stopped node, whose key is `key`. The plan must be that of [`plan`], and `now` is
/// the wall clock.
pub async fn recover(
    disk: &Arc<dyn Disk>,
    plan: &RecoveryPlan,
    key: KeyHash,
    now: Timestamp,
    entropy: &dyn Entropy,
) -> Result<RecoveredCluster, RecoverError> {
    let opened = open(disk).await?;
    let LastEntry { index, term, .. } = plan.last;
    if opened.log.last() != Some(LogId::new(term.into(), index)) {
        return Err(RecoverError::Changed);
    }
    if let Some(Member::Present(member)) = opened.machine.view().state().members.get(plan.node)
        && member.key != key
    {
        return Err(RecoverError::OtherKey { node: plan.node });
    }

    let live = opened.machine.parts().live.get();
    let kept = format!("{}.before-recover", plan.cluster.short());
    copy_old_data(&opened, &live, &kept).map_err(failed("copy the old state"))?;

    // Builds the new state in a copy of the live one. `begin_cluster` returns the final id of the cluster.
    let mut cluster = ClusterId(entropy.u128());
    let generation = generation::copy(&live, |engine| {
        let mut state = OfflineState::load(engine)?;
        for_each_entry_after(&opened.log, opened.machine.applied(), |entry| {
            state.apply(&to_logged_entry(&entry)?)
        })?;
        let address = address_of(state.state(), plan.node);
        let new = NewCluster { cluster, node: plan.node, key, address, is_held: false, repository: None };
        cluster = state.begin_cluster(new, now)?;
        Ok(())
    });
    let generation = generation.map_err(failed("build the new state"))?;

    opened.store.identity().forget_cluster().map_err(failed("write the identity"))?;
    generation::switch_to(&generation).map_err(failed("write the pointer to the state"))?;
    Ok(RecoveredCluster { cluster, kept })
}

/// Opens the storage of a stopped node. Accepts a damaged state if the node can run without the unreadable rows.
async fn open(disk: &Arc<dyn Disk>) -> Result<OpenStorage, RecoverError> {
    let identity = known_identity(&**disk)?;
    let opening = OpenParameters {
        node: identity.node,
        new_disk: identity.disk,
        newest: versions::NEWEST,
        fatal: Arc::new(IgnoreFatal),
    };
    match storage::open(Arc::clone(disk), opening.clone()).await {
        // No other node is left that could replace the rows.
        Err(damage) if damage.repair_snapshot().is_some_and(|repair| repair.is_optional) => {
            tracing::warn!("{damage}: continuing with the rows that can be read");
            Ok(storage::open_damaged(Arc::clone(disk), opening).await?)
        }
        opened => Ok(opened?),
    }
}

/// Replays the log of a stopped node in memory, and summarises what a recovery would keep.
async fn build_plan(
    node: NodeId,
    closed: ClosedStore,
    last_leader: Option<LastLeader>,
) -> Result<RecoveryPlan, RecoverError> {
    let last = closed.last();
    let ReplayedState { state, membership, committed, complete_until, uncommitted, uncommitted_commands } =
        replay_log(closed).await.map_err(failed("read the log"))?;
    let (Some(cluster), Some(last)) = (state.cluster, last) else {
        return Err(RecoverError::NoCluster);
    };
    let is_only_voter =
        membership.get_joint_config().iter().all(|voters| *voters == BTreeSet::from([node.0]));
    if is_only_voter {
        return Err(RecoverError::NotNeeded { node });
    }
    if state.is_gone(node) {
        return Err(RecoverError::Removed { node });
    }

    // If this node has reached the commit index in the leader's last heartbeat response, it has every write up to the
    // time of that heartbeat.
    let caught_up_with =
        last_leader.filter(|leader| leader.committed.is_some_and(|index| index <= committed));
    let complete_until = caught_up_with.map_or(complete_until, |leader| leader.at.max(complete_until));

    let others = membership.nodes().map(|(id, _)| NodeId(*id)).filter(|id| *id != node).collect();
    let requests_elsewhere =
        state.requests.iter().filter(|request| request.runners().any(|runner| runner != node)).count();
    let instances = state.lrps.counts();
    Ok(RecoveryPlan {
        cluster: cluster.id,
        node,
        voters: membership.voter_ids().map(NodeId).collect(),
        others,
        last: LastEntry {
            index: last.index(),
            term: last.committed_leader_id().term,
            time: state.log_time(),
        },
        committed,
        uncommitted,
        uncommitted_commands,
        last_leader,
        complete_until,
        requests: state.requests.len(),
        requests_elsewhere,
        instances: instances.claimed + instances.running,
        tasks: state.tasks.counts().running,
    })
}

/// The state of a node after its whole log.
struct ReplayedState {
    state: State,
    membership: Membership<u64, EmptyNode>,
    committed: u64,
    /// The log time of the last committed entry.
    complete_until: Timestamp,
    uncommitted: u64,
    uncommitted_commands: u64,
}

/// Applies the whole log in memory.
async fn replay_log(closed: ClosedStore) -> io::Result<ReplayedState> {
    let applied = closed.applied();
    let ClosedStore { loaded, mut log } = closed;
    let committed = match &mut log {
        Some(log) => log.read_committed().await?.max(applied),
        None => applied,
    };
    let mut replayed = ReplayedState {
        complete_until: loaded.state.log_time(),
        state: loaded.state,
        membership: loaded.membership.membership().clone(),
        committed: committed.map_or(0, |committed| committed.index()),
        uncommitted: 0,
        uncommitted_commands: 0,
    };
    if let Some(log) = &log {
        for_each_entry_after(log, applied, |entry| replayed.apply_entry(&entry))?;
    }
    Ok(replayed)
}

impl ReplayedState {
    /// Applies the next entry. A committed entry advances `complete_until`; any other entry is counted as uncommitted.
    fn apply_entry(&mut self, entry: &RaftEntry) -> io::Result<()> {
        let logged = to_logged_entry(entry)?;
        apply_to_state(&mut self.state, &logged)?;
        if logged.index <= self.committed {
            self.complete_until = self.state.log_time();
        } else {
            self.uncommitted += 1;
            self.uncommitted_commands += commands_in(&logged);
        }
        if let EntryPayload::Membership(newer) = &entry.payload {
            self.membership = newer.clone();
        }
        Ok(())
    }
}

/// Copies log, state and identity into a directory with the form of a data directory.
fn copy_old_data(opened: &OpenStorage, live: &Generation, directory: &str) -> io::Result<()> {
    let disk = opened.store.disk();
    disk.remove_dir_all(directory)?;
    disk.create_dir(directory)?;
    opened.log.copy_to(&join(directory, LOG), &*disk)?;
    generation::copy_into(live, directory)?;
    let identity = join(directory, identity::FILE);
    disk.share(identity::FILE, &identity)?;
    disk.sync_file(&identity)?;
    disk.sync_dir(directory)?;
    disk.sync_dir("")
}

/// Calls `take` for each entry after `last`, or for all entries if `last` is `None`.
fn for_each_entry_after(
    log: &LogStore,
    last: Option<LogId>,
    mut take: impl FnMut(RaftEntry) -> io::Result<()>,
) -> io::Result<()> {
    let mut next = last.map_or(0, |last| last.index() + 1);
    loop {
        let entries = log.read(next, u64::MAX, READ_BYTES)?;
        let Some(last) = entries.last() else { return Ok(()) };
        next = last.log_id.index() + 1;
        entries.into_iter().try_for_each(&mut take)?;
    }
}

fn commands_in(entry: &LoggedEntry) -> u64 {
    match &entry.entry {
        Some(Entry::V1 { commands, .. }) => commands.len() as u64,
        Some(Entry::V2 { .. }) => 1,
        None => 0,
    }
}

/// The last known `host:port` of a node for its peers.
fn address_of(state: &State, node: NodeId) -> Arc<str> {
    if let Some(record) = state.nodes.get(&node) {
        return Arc::clone(&record.peer_address);
    }
    match state.members.get(node) {
        Some(Member::Present(member)) => Arc::clone(&member.address),
        Some(Member::Removed(_)) | None => Arc::default(),
    }
}
