//! J1: a try starts at most once, on the incarnation that claimed it, after that node has applied the claim. An
//! offer starts only after its acceptance.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::{claims::Claims, verdicts::judged};
use capstan_node::work::executor::TryKey;

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct TriesStartClaimed {
    claims: Claims,
    applied: BTreeMap<u64, u64>,
    /// The progress of nodes that are down. Their guardians still act on earlier messages.
    last_applied: BTreeMap<u64, u64>,
    started: BTreeSet<TryKey>,
}

impl Invariant for TriesStartClaimed {
    fn name(&self) -> &'static str {
        "a try starts once, on the incarnation whose claim is applied there"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                for event in committed.workflow_events() {
                    // Another invariant judges the claims.
                    drop(self.claims.record(committed.index, event));
                }
            }
            Observation::Applied { node, index, .. } => {
                self.applied.insert(*node, *index);
            }
            Observation::Published { node, state, .. } => {
                let applied = self.applied.entry(*node).or_default();
                *applied = state.index().max(*applied);
            }
            Observation::Crashed { node, .. } => {
                if let Some(index) = self.applied.remove(node) {
                    self.last_applied.insert(*node, index);
                }
            }
            Observation::ProcessStarted { process } => {
                let key = process.key;
                let applied = self.applied.get(&process.node).or(self.last_applied.get(&process.node));
                let applied = applied.copied().unwrap_or(0);
                let claim = self.claims.of(&(key.request, key.job, key.try_no));
                let is_claimed = claim.is_some_and(|claim| {
                    (claim.owner, claim.epoch) == (process.incarnation, key.epoch)
                        && claim.index <= applied
                        && !claim.is_offered
                        && claim.ended.is_none_or(|ended| ended > applied)
                });
                judged();
                if !is_claimed {
                    return Err(format!("{process} started at index {applied}, with {claim:?}"));
                }
                if !self.started.insert(key) {
                    return Err(format!("{process} was started before"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
