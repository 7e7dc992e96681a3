//! A program stops at a version that it does not know. The version is raised only when all voters know it.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_model::machine::versions::FIRST;
use capstan_raft_store::witness::StorageChange;

use super::{Invariant, memberships::Memberships};
use crate::oracle::Observation;

/// A voter that went back to an older binary less than this long ago, in microseconds, may still count as
/// one that knows the next version.
const GONE_BACK_US_MAX: u64 = 10_000_000;

/// * An old binary applies nothing from the raise on.
/// * The version is raised only when all voters have a program that knows it.
#[derive(Default)]
pub(crate) struct OldProgramsStop {
    programs: BTreeMap<u64, Program>,
    memberships: Memberships,
    /// The entries that raised the version, with the new versions.
    raised: BTreeMap<u64, u32>,
    now_us: u64,
}

#[derive(Debug, Clone, Copy)]
struct Program {
    newest: u32,
    /// The newest version that the binary before it knew.
    before: u32,
    since_us: u64,
}

impl Invariant for OldProgramsStop {
    fn name(&self) -> &'static str {
        "a version is raised when all voters know it, and older programs stop there"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.memberships.heed(observation);
        match observation {
            Observation::Booted { node, newest, at_us } => {
                self.now_us = *at_us;
                let known = self.programs.get(node).copied();
                if known.is_none_or(|known| known.newest != *newest) {
                    let before = known.map_or(FIRST, |known| known.newest);
                    self.programs.insert(*node, Program { newest: *newest, before, since_us: *at_us });
                }
            }
            Observation::Applied { at_us, .. } => self.now_us = *at_us,
            Observation::Committed(committed) => {
                let version = committed.after.version();
                if version > committed.before.version() {
                    self.raised.insert(committed.index, version);
                    return self.check_voters_know(version);
                }
            }
            Observation::Stepped { node, step, .. } => {
                let index = match step {
                    StorageChange::Applied { index, .. } => *index,
                    StorageChange::Installed { at, .. } => at.index,
                    _ => return Ok(()),
                };
                // The version of the cluster at that index.
                let (_, version) = self.raised.range(..=index).next_back().unwrap_or((&0, &FIRST));
                let newest = self.programs.get(node).map_or(*version, |program| program.newest);
                if newest < *version {
                    return Err(format!(
                        "node {node} knows versions up to {newest}, and applies entry {index} at version {version}"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl OldProgramsStop {
    /// Fails unless the binary of each voter knows this version. A voter that was downgraded a moment ago counts as
    /// knowing it.
    fn check_voters_know(&self, version: u32) -> Result<(), String> {
        judged();
        let has_known = |program: &Program| {
            let has_just_gone_back = program.since_us + GONE_BACK_US_MAX > self.now_us;
            let knew_just_now = program.before >= version && has_just_gone_back;
            program.newest >= version || knew_just_now
        };
        let mut voters = self.memberships.committed().iter().flatten();
        match voters.find(|node| !self.programs.get(node).is_some_and(has_known)) {
            Some(node) => {
                Err(format!("version {version} is raised, and node {node} has {:?}", self.programs.get(node)))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{rows, stepped};

    fn boot(property: &mut OldProgramsStop, node: u64, newest: u32, at_us: u64) {
        property.observe(&Observation::Booted { node, newest, at_us }).expect("any program may start");
    }

    #[test]
    fn an_old_program_applies_nothing_new() {
        let mut property = OldProgramsStop::default();
        boot(&mut property, 1, 2, 0);
        boot(&mut property, 2, 1, 0);
        property.raised.insert(5, 2);
        let applied = |index| StorageChange::Applied { index, rows: &[] };
        assert!(stepped(&mut property, 1, &applied(5)).is_ok());
        assert!(stepped(&mut property, 2, &applied(4)).is_ok());
        assert!(stepped(&mut property, 2, &applied(5)).is_err());
        boot(&mut property, 2, 2, 1);
        assert!(stepped(&mut property, 2, &applied(5)).is_ok());
    }

    #[test]
    fn a_raise_waits_for_the_programs_of_all_voters() {
        let mut property = OldProgramsStop::default();
        let mut founding = rows(0, &[0], "");
        founding[0].voters = Some(vec![[1, 2].into()]);
        stepped(&mut property, 1, &StorageChange::Appended(&founding)).expect("nothing is applied");
        boot(&mut property, 1, 2, 0);
        boot(&mut property, 2, 1, 0);
        assert!(property.check_voters_know(2).is_err());
        boot(&mut property, 2, 2, 1);
        assert!(property.check_voters_know(2).is_ok());
        boot(&mut property, 2, 1, 2);
        assert!(property.check_voters_know(2).is_ok(), "the leader cannot know that yet");
        property.now_us = 2 * GONE_BACK_US_MAX;
        assert!(property.check_voters_know(2).is_err());
    }
}
