//! State machine safety: all nodes have the same state at an index, for ever.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_raft_store::witness::StorageChange;

use super::Invariant;
use crate::oracle::Observation;

/// The node id that stands for the replay of the log from nothing.
const REPLAY_NODE: u64 = 0;

/// The state at an index has one checksum, whether a node publishes it, keeps it as a snapshot or installs
/// it.
#[derive(Default)]
pub(crate) struct CommittedAgreement {
    checksums: BTreeMap<u64, (u128, u64)>,
}

impl Invariant for CommittedAgreement {
    fn name(&self) -> &'static str {
        "nodes agree on the state at every index"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let (node, index, sum) = match observation {
            Observation::Published { node, state, .. } => (node, state.index(), state.checksum()),
            Observation::Committed(committed) => (&REPLAY_NODE, committed.index, committed.after.checksum()),
            Observation::Stepped {
                node,
                step:
                    StorageChange::SnapshotKept { at, checksum } | StorageChange::Installed { at, checksum, .. },
                ..
            } => (node, at.index, *checksum),
            _ => return Ok(()),
        };
        let (first_sum, first_node) = *self.checksums.entry(index).or_insert((sum, *node));
        judged();
        if first_sum == sum {
            return Ok(());
        }
        Err(format!(
            "at index {index} node {first_node} had checksum {first_sum:032x}, node {node} has {sum:032x}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{at, stepped};

    #[test]
    fn a_snapshot_carries_the_checksum_of_its_index() {
        let mut agreement = CommittedAgreement::default();
        let kept = |index, checksum| StorageChange::SnapshotKept { at: at(index), checksum };
        assert!(stepped(&mut agreement, 1, &kept(7, 1)).is_ok());
        let installed = |checksum| StorageChange::Installed { at: at(7), checksum, voters: vec![] };
        assert!(stepped(&mut agreement, 2, &installed(1)).is_ok());
        assert!(stepped(&mut agreement, 3, &installed(2)).is_err());
    }
}
