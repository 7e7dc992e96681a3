//! The calls of clients and their responses, and whether one register for each key could have responded so.

pub(crate) mod callers;
pub mod linearizable;
pub(crate) mod registers;
mod spec_versions;
pub mod witness;

use bytes::Bytes;

/// A call about one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// Writes this value, which no other call writes.
    Put {
        value: Bytes,
        /// Only if the key has this revision.
        if_revision: Option<u64>,
    },
    Delete,
    /// Reads it linearizably.
    Get,
    /// Reads the state of the node, once it has this log index.
    GetStale {
        at_least: u64,
    },
    /// Lists all keys linearizably.
    List,
}

/// A key in a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub key: String,
    pub revision: u64,
    /// The length of its value in bytes.
    pub size: u64,
}

/// The response to a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The value was written.
    Put {
        revision: u64,
        /// Whether the key was absent.
        created: bool,
    },
    Deleted,
    Found {
        value: Bytes,
        revision: u64,
    },
    /// The key does not exist.
    Absent,
    /// All keys.
    Listed(Vec<Listed>),
    /// The key has another revision.
    Mismatch,
    /// The idempotency key belongs to another call. Nothing happened.
    KeyReused,
    /// Nothing happened.
    NotDone,
    /// It may have happened, or may still happen.
    Unknown,
}

/// One call of one client, with its repeats under one idempotency key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    pub client: u64,
    pub key: String,
    pub call: Call,
    /// The time of the call, in microseconds of virtual time.
    pub invoked_us: u64,
    /// The time of the response; `u64::MAX` if the outcome is unknown.
    pub returned_us: u64,
    pub outcome: Outcome,
    /// The log index in the response; 0 without one.
    pub index: u64,
}

impl Operation {
    /// Whether it may have changed its key.
    pub fn is_write(&self) -> bool {
        matches!(self.call, Call::Put { .. } | Call::Delete)
    }
}
