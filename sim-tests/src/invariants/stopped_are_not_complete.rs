//! Interrupted work does not count as complete.

use std::collections::BTreeSet;

use capstan_invariants::verdicts::judged;
use capstan_model::{machine::command::Command, requests::command::TryEnd};
use capstan_node::work::executor::TryKey;

use super::Invariant;
use crate::oracle::Observation;

/// No stopped try is recorded as complete, because no simulated program claims that in its result.
#[derive(Default)]
pub(crate) struct StoppedAreNotComplete {
    stopped: BTreeSet<TryKey>,
}

impl Invariant for StoppedAreNotComplete {
    fn name(&self) -> &'static str {
        "a try that was told to stop is complete only if its result says so"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::ProcessEnded { process, .. } if process.is_stopped => {
                judged();
                self.stopped.insert(process.key);
            }
            Observation::Committed(committed) => {
                for (command, reply) in &committed.commands {
                    let (Command::FinishTry(finish), Ok(_)) = (command, reply) else { continue };
                    let key = TryKey::from(&finish.id);
                    if finish.report.end == TryEnd::Complete && self.stopped.contains(&key) {
                        return Err(format!(
                            "{key} was told to stop, and is recorded as {:?}",
                            finish.report
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
