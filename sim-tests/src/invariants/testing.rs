//! Helpers for the tests of several invariants.

use bytes::Bytes;
use capstan_model::history::EventId;
use capstan_raft_store::witness::{LogRow, Position, StorageChange};

use super::Invariant;
use crate::{
    events::{self, Beginning, EventLog, Seen},
    oracle::{Disks, Observation},
};

/// A position in term 1.
pub(crate) fn at(index: u64) -> Position {
    Position { term: 1, index }
}

/// Entries of these terms, from an index on.
pub(crate) fn rows(first: u64, terms: &[u64], written: &'static str) -> Vec<LogRow> {
    let row = |(index, term): (u64, &u64)| LogRow {
        at: Position { term: *term, index },
        value: Bytes::from_static(written.as_bytes()),
        voters: None,
    };
    (first..).zip(terms).map(row).collect()
}

/// Reports a step of a node, in a world without disks.
pub(crate) fn stepped(
    invariant: &mut dyn Invariant,
    node: u64,
    step: &StorageChange<'_>,
) -> Result<(), String> {
    invariant.observe(&Observation::Stepped { node, step, disks: &Disks::new() })
}

/// A stream that resumes after an event, or starts at index 3. Index 2 was the newest in any response.
pub(crate) fn begun(behind: Option<(u64, u32)>) -> events::Step<'static> {
    let behind = behind.map(|(index, ordinal)| EventId { index, ordinal });
    events::Step::Begun(Beginning { behind, index: 3, acknowledged: 2 })
}

/// An event of a stream.
pub(crate) fn told(index: u64, ordinal: u32) -> events::Step<'static> {
    let id = EventId { index, ordinal };
    events::Step::Told { id, name: "a", data: &serde_json::Value::Null }
}

/// Reports the steps of a tailer of these kinds, and returns the positions of those that the invariant refused.
pub(crate) fn refused(
    invariant: &mut dyn Invariant,
    log: &EventLog,
    kinds: &[&'static str],
    steps: Vec<events::Step<'_>>,
) -> Vec<usize> {
    let mut observe = |step| {
        let seen = Seen { tailer: 1, node: 2, kinds, step };
        invariant.observe(&Observation::Tailed { seen: &seen, log })
    };
    let refusals = steps.into_iter().map(|step| observe(step).is_err()).collect::<Vec<_>>();
    refusals.iter().enumerate().filter(|(_, is_refused)| **is_refused).map(|(position, _)| position).collect()
}
