//! Reports each change of a node's vote, log and state to the simulator, at the moment of the change. Built
//! for the simulator only.
//!
//! The store reports each [`StorageChange`] where it makes it, and does not read it back from the disk. The
//! simulator compares the steps with the real content of the disk, and finds it with [`entry_key`].

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
};

use bytes::Bytes;
use capstan_model::machine::rows::RowChange;
use openraft::EntryPayload;

use crate::{
    runtime,
    storage::{self, engine::SyncDone, rows},
    type_config::{LogId, RaftEntry, StoredMembership, Vote},
};

/// The content of an entry that is about to be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content<'a> {
    /// Commands: the bytes of a `capstan_model::machine::command::Entry`.
    Commands(&'a [u8]),
    /// No commands. The model only learns the term of the leader that appended it.
    Blank,
}

/// Names an entry by its leader's term and its index. A later term is greater, at any index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The term of the leader that appended it.
    pub term: u64,
    /// Its place in the log.
    pub index: u64,
}

/// A vote as Raft persists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ballot {
    pub term: u64,
    pub candidate: u64,
    /// Whether a quorum has granted it: then the candidate leads.
    pub committed: bool,
}

/// The voters of a configuration: one set, or the two sets of a change under way. Each set must agree.
pub type Voters = Vec<BTreeSet<u64>>;

/// An entry as it is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRow {
    pub at: Position,
    /// The bytes under [`entry_key`].
    pub value: Bytes,
    /// The new voters, if the entry is a membership.
    pub voters: Option<Voters>,
}

/// A change that a node has just made to its storage.
#[derive(Debug)]
pub enum StorageChange<'a> {
    /// It has opened its log in a new incarnation, and made its content durable.
    LogOpened {
        /// The last entry removed from the front.
        purged: Option<Position>,
        /// The stored committed position.
        committed: Option<Position>,
        vote: Option<Ballot>,
        /// Every entry.
        rows: &'a [LogRow],
    },
    /// Log and state are consistent, and the node begins to take part.
    Opened {
        /// The last entry in the state.
        applied: Option<Position>,
        /// The durable end of the log when the state was written.
        flushed: Option<u64>,
        /// The configuration in the state.
        voters: Voters,
    },
    /// It has found other data than it wrote. The text is that of the error.
    DamageFound(&'a str),
    /// It has written a vote, which is not durable yet.
    VoteWritten(Ballot),
    /// A vote is durable, and will be reported to others.
    VoteSaved(Ballot),
    /// It has written entries without gaps between them, which are not durable yet.
    Appended(&'a [LogRow]),
    /// It has removed the tail of the log, which now ends with this entry.
    Truncated(Option<Position>),
    /// It has removed the front of the log, up to and including this entry.
    Purged(Position),
    /// It has deleted its log and starts a new one after this entry.
    Restarted(Position),
    /// It has started to make everything written so far durable.
    SyncStarted(u64),
    /// Everything written before that sync started is durable, according to the disk.
    SyncDone(u64),
    /// The log is committed up to here, and the node is about to apply it.
    Committed(Position),
    Applying {
        at: Position,
        content: Content<'a>,
    },
    /// It has applied an entry, which changes these rows.
    Applied {
        index: u64,
        rows: &'a [RowChange],
    },
    /// The rows of all entries up to here are written, but not durable yet.
    Stored(Position),
    /// A complete snapshot is durable.
    SnapshotKept {
        /// The last entry in it.
        at: Position,
        /// The checksum it carries.
        checksum: u128,
    },
    /// It has replaced its state by a snapshot.
    Installed {
        /// The last entry in it.
        at: Position,
        /// The checksum of the rows as they were read back.
        checksum: u128,
        /// The configuration in it.
        voters: Voters,
    },
}

/// The simulator's callback for every change of a node's Raft storage, with the id of that node.
pub type Witness = Box<dyn Fn(u64, &StorageChange<'_>)>;

thread_local! {
    static WITNESS: RefCell<Option<Witness>> = const { RefCell::new(None) };
    static SYNCS: Cell<u64> = const { Cell::new(0) };
}

/// Reports all further steps to this witness; `None` ends the reports.
pub fn set_witness(witness: Option<Witness>) {
    WITNESS.set(witness);
}

/// The directory of the log engine.
pub const LOG: &str = storage::LOG;

/// The key of the log entry at an index, in the log engine.
pub fn entry_key(index: u64) -> Bytes {
    rows::entry_key(index)
}

/// Reports a step of the current node.
pub(crate) fn report(step: &StorageChange<'_>) {
    WITNESS.with_borrow(|witness| {
        if let Some(witness) = witness {
            witness(runtime::current(), step);
        }
    });
}

/// Reports the start of a sync on the current node. Returns a callback that reports its success and then calls `done`.
pub(crate) fn syncing(done: SyncDone) -> SyncDone {
    let number = SYNCS.get() + 1;
    SYNCS.set(number);
    report(&StorageChange::SyncStarted(number));
    Box::new(move |result| {
        if result.is_ok() {
            report(&StorageChange::SyncDone(number));
        }
        done(result);
    })
}

/// An entry with its stored bytes.
pub(crate) fn row(entry: &RaftEntry, value: Bytes) -> LogRow {
    let voters = match &entry.payload {
        EntryPayload::Membership(membership) => Some(membership.get_joint_config().clone()),
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    };
    LogRow { at: position(entry.log_id), value, voters }
}

/// The voters in a stored membership.
pub(crate) fn voters(membership: &StoredMembership) -> Voters {
    membership.membership().get_joint_config().clone()
}

pub(crate) fn position(log_id: LogId) -> Position {
    Position { term: **log_id.committed_leader_id(), index: log_id.index() }
}

pub(crate) fn ballot(vote: &Vote) -> Ballot {
    Ballot { term: vote.leader_id.term, candidate: vote.leader_id.voted_for, committed: vote.committed }
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::StorageChange as Step;
