//! A node that finds damaged data repairs itself. So other checks would miss a store that damages its own
//! data.

use capstan_invariants::verdicts::judged;
use capstan_raft_store::witness::StorageChange;

use super::Invariant;
use crate::oracle::Observation;

/// Nodes find only data that they wrote, also after any crash.
#[derive(Default)]
pub(crate) struct SoundDisksReadTrue;

impl Invariant for SoundDisksReadTrue {
    fn name(&self) -> &'static str {
        "a node finds damage only on a damaged disk"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Stepped { node, step: StorageChange::DamageFound(found), .. } => {
                Err(format!("node {node}: {found}"))
            }
            Observation::Stepped { step: StorageChange::Opened { .. }, .. } => {
                judged();
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::stepped;

    #[test]
    fn damage_is_a_violation() {
        let mut property = SoundDisksReadTrue;
        assert!(stepped(&mut property, 1, &StorageChange::SyncStarted(1)).is_ok());
        assert!(stepped(&mut property, 1, &StorageChange::DamageFound("a row")).is_err());
    }
}
