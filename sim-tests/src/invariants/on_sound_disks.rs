//! Properties that need not hold on a damaged disk.

use std::collections::BTreeSet;

use capstan_invariants::verdicts::excused;
use capstan_raft_store::witness::StorageChange;

use super::Invariant;
use crate::oracle::Observation;

/// Applies a property to each node until its data is damaged.
#[derive(Default)]
pub(crate) struct OnSoundDisks<I> {
    property: I,
    damaged: BTreeSet<u64>,
}

impl<I: Invariant> Invariant for OnSoundDisks<I> {
    fn name(&self) -> &'static str {
        self.property.name()
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Damaged { node } => {
                self.damaged.insert(*node);
                Ok(())
            }
            Observation::Stepped { node, step, .. } if self.damaged.contains(node) => {
                // For the statistics, each start of a damaged node counts as one excused case.
                if matches!(step, StorageChange::LogOpened { .. }) {
                    excused(true);
                }
                Ok(())
            }
            _ => self.property.observe(observation),
        }
    }
}

#[cfg(test)]
mod tests {
    use capstan_raft_store::witness::StorageChange;

    use super::*;
    use crate::invariants::testing::stepped;

    /// Refuses every step.
    #[derive(Default)]
    struct Still;

    impl Invariant for Still {
        fn name(&self) -> &'static str {
            "nothing steps"
        }

        fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
            if matches!(observation, Observation::Stepped { .. }) { Err("it stepped".into()) } else { Ok(()) }
        }
    }

    #[test]
    fn a_node_is_excused_once_its_data_is_damaged_and_no_other() {
        let mut property = OnSoundDisks::<Still>::default();
        let step = StorageChange::SyncStarted(1);
        assert!(stepped(&mut property, 1, &step).is_err());
        property.observe(&Observation::Damaged { node: 1 }).expect("damage is no step");
        assert!(stepped(&mut property, 1, &step).is_ok());
        assert!(stepped(&mut property, 2, &step).is_err());
    }
}
