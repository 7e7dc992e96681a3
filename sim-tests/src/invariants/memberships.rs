//! The configurations of voters in all logs, for several invariants.

use std::collections::BTreeMap;

use capstan_raft_store::witness::{Position, StorageChange, Voters};

use crate::oracle::Observation;

/// Follows the committed configuration.
#[derive(Default)]
pub(crate) struct Memberships {
    /// Those in any log that are not committed yet.
    appended: BTreeMap<Position, Voters>,
    committed: Membership,
}

/// A committed configuration.
#[derive(Debug, Clone, Default)]
pub(crate) struct Membership {
    /// The term of the leader that appended it.
    pub(crate) term: u64,
    pub(crate) voters: Voters,
}

impl Memberships {
    /// The committed configuration. Until another one is committed, it is that of the bootstrap.
    pub(crate) fn committed(&self) -> &Voters {
        &self.committed.voters
    }

    /// Tracks the membership entries in the logs. If the observation commits one, returns the previous and the new
    /// membership.
    pub(crate) fn heed(&mut self, observation: &Observation<'_>) -> Option<(Membership, Membership)> {
        match observation {
            Observation::Stepped { step: StorageChange::Appended(rows), .. } => {
                for row in *rows {
                    let Some(voters) = &row.voters else { continue };
                    // No node reports that the bootstrap is committed.
                    if row.at.index == 0 && self.committed.voters.is_empty() {
                        self.committed = Membership { term: row.at.term, voters: voters.clone() };
                    } else {
                        self.appended.insert(row.at, voters.clone());
                    }
                }
                None
            }
            Observation::Committed(committed) => {
                let at = Position { term: committed.term, index: committed.index };
                let next = Membership { term: at.term, voters: self.appended.remove(&at)? };
                let before = std::mem::replace(&mut self.committed, next.clone());
                Some((before, next))
            }
            _ => None,
        }
    }
}
