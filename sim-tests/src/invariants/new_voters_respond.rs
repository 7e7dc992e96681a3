//! A change of voters commits only with a majority of the new voters, and no other entry commits before it. So a leader
//! that begins such a change without that majority stops the cluster.

use std::{collections::BTreeSet, time::Duration};

use capstan_invariants::verdicts::excused;
use capstan_raft_store::witness::{Position, StorageChange};

use super::{Invariant, stalls::Stalls};
use crate::{
    net::{LastHeard, Place},
    oracle::Observation,
};

/// The leader counts a node as responding for 3 s after its last report. Then it needs time to append the change.
const SILENCE_MAX: Duration = Duration::from_secs(7);

#[derive(Default)]
pub(crate) struct NewVotersRespond {
    /// The positions of all changes so far. Followers append them after their leader.
    seen: BTreeSet<Position>,
    /// The changes since the last poll, each with its leader and its new voters.
    begun: Vec<(Place, BTreeSet<Place>)>,
    stalls: Stalls,
}

impl Invariant for NewVotersRespond {
    fn name(&self) -> &'static str {
        "the voters change only if a majority of the new ones responds"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.stalls.observe(observation);
        match observation {
            Observation::Stepped { node, step: StorageChange::Appended(rows), .. } => {
                for row in *rows {
                    // A change begins with a joint configuration: the old voters and the new ones.
                    if let Some([_, next]) = row.voters.as_deref()
                        && self.seen.insert(row.at)
                    {
                        self.begun.push((*node, next.clone()));
                    }
                }
            }
            Observation::Polled { at, heard, .. } => {
                for (leader, next) in std::mem::take(&mut self.begun) {
                    if !excused(self.stalls.may_affect(SILENCE_MAX)) {
                        check_majority_responds(leader, &next, *at, heard)?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Fails unless a majority of the `next` voters has recently sent a message. The leader itself always counts.
fn check_majority_responds(
    leader: Place,
    next: &BTreeSet<Place>,
    now: Duration,
    heard: &LastHeard,
) -> Result<(), String> {
    let is_silent =
        |node: &&Place| **node != leader && heard.get(*node).is_none_or(|at| now - *at > SILENCE_MAX);
    let silent: Vec<&Place> = next.iter().filter(is_silent).collect();
    if 2 * silent.len() < next.len() {
        return Ok(());
    }
    Err(format!(
        "node {leader} begins to change the voters to {next:?}, although {silent:?} sent nothing in the last {SILENCE_MAX:?}"
    ))
}
