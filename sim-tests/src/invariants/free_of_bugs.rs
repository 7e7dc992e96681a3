//! A production cluster survives a panic in apply. Here it fails the run.

use capstan_invariants::verdicts::judged;

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct FreeOfBugs;

impl Invariant for FreeOfBugs {
    fn name(&self) -> &'static str {
        "no command panics in apply"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Bugs { node, bugs } => Err(format!("{bugs} commands have panicked on node {node}")),
            Observation::Committed(_) => {
                judged();
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
