//! The reasons why a data directory cannot be opened.

use std::io;

use capstan_model::ids::NodeId;

use crate::storage::rows::RequiredVersion;

/// The error of opening a data directory. Only [`OpenError::InUse`] can go away by itself.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process, or another node of this one, has it open.
    #[error("the data directory is in use by another process")]
    InUse(#[source] io::Error),
    /// It belongs to another node: two nodes would act as one.
    #[error("the data directory belongs to node {found}, not to node {wanted}")]
    OtherNode {
        /// The owner.
        found: NodeId,
        /// The node that tried to start on it.
        wanted: NodeId,
    },
    /// A part of the data is missing.
    #[error("the data directory was used and is incomplete: {missing} is missing")]
    Incomplete { missing: &'static str },
    /// Entries are missing that this node had acknowledged. Continuing could lose committed data.
    #[error(
        "the log ends at {}, but had been written to disk up to entry {flushed}: the disk has lost acknowledged entries",
        shown(.last)
    )]
    LogLost {
        /// The last entry of the log.
        last: Option<u64>,
        /// The last entry that was known to be durable.
        flushed: u64,
    },
    /// The log was purged further than state and snapshots reach.
    #[error(
        "the log was purged up to entry {purged}, but the state ends at {} and no snapshot reaches further",
        shown(.applied)
    )]
    StateLost {
        /// The last entry that was purged.
        purged: u64,
        /// The last entry in the state.
        applied: Option<u64>,
    },
    /// The state cannot be read, and the snapshots and the log of this node do not have all of it.
    #[error("the state is damaged: {source}")]
    StateDamaged {
        /// The last entry that was purged from the log.
        purged: u64,
        /// Whether only some rows of the archive cannot be read, so that the node can run without them.
        is_usable: bool,
        #[source]
        source: io::Error,
    },
    /// A newer binary has raised the cluster to a version that this one does not know.
    #[error(
        "the cluster runs at version {found} since entry {}; this binary supports versions up to {known}",
        grouped(.entry)
    )]
    NewerVersion {
        found: u32,
        /// The entry that raised it.
        entry: u64,
        known: u32,
    },
    /// The disk failed, or its content is damaged.
    #[error("the data directory cannot be used: failed to {attempted}")]
    Disk {
        /// The failed step: a verb and its object.
        attempted: &'static str,
        #[source]
        source: io::Error,
    },
}

/// An index, or the words for none.
pub(super) fn shown(index: &Option<u64>) -> String {
    index.map_or_else(|| "no entry".to_owned(), |index| format!("entry {index}"))
}

/// A number with a comma before each group of three digits.
pub fn grouped(number: &u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (position, digit) in digits.chars().enumerate() {
        if position > 0 && (digits.len() - position).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A snapshot of another node with which this one can open its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RepairSnapshot {
    /// The snapshot must contain this log entry.
    pub(crate) index: u64,
    /// Whether the node can run without it.
    pub(crate) is_optional: bool,
}

impl OpenError {
    /// Returns which snapshot of another node would fix this error; `None` if no snapshot helps.
    pub(crate) fn repair_snapshot(&self) -> Option<RepairSnapshot> {
        match *self {
            Self::StateDamaged { purged, is_usable, .. } => {
                Some(RepairSnapshot { index: purged, is_optional: is_usable })
            }
            Self::StateLost { purged, .. } => Some(RepairSnapshot { index: purged, is_optional: false }),
            _ => None,
        }
    }

    pub(crate) fn newer_version(raised: RequiredVersion, known: u32) -> Self {
        Self::NewerVersion { found: raised.version, entry: raised.entry, known }
    }
}
