//! J5: once a stop is committed, nothing of the request starts. The stop may come from a user or from a
//! timeout.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_model::{ids::RequestId, requests::event::WorkflowEvent};

use super::Invariant;
use crate::oracle::Observation;

/// No try is claimed after a stop, and no node that knows the stop starts a process.
#[derive(Default)]
pub(crate) struct StopIsFinal {
    stopped: BTreeMap<RequestId, u64>,
    applied: BTreeMap<u64, Applied>,
    resumed_us: BTreeMap<u64, u64>,
}

/// The progress of a node.
#[derive(Debug, Clone, Copy, Default)]
struct Applied {
    index: u64,
    at_us: u64,
    /// The newest index before that moment. A step at the same moment may rest on this index.
    before: u64,
}

impl Invariant for StopIsFinal {
    fn name(&self) -> &'static str {
        "nothing of a request starts after its stop"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                for event in committed.workflow_events() {
                    let stop = self.stopped.get(&event.request());
                    match (event, stop) {
                        (
                            WorkflowEvent::RequestStopped { request, .. }
                            | WorkflowEvent::RequestTimedOut { request, .. },
                            None,
                        ) => {
                            judged();
                            self.stopped.insert(*request, committed.index);
                        }
                        (WorkflowEvent::TryStarted { .. } | WorkflowEvent::JobReady { .. }, Some(stop)) => {
                            return Err(format!("stopped at {stop}, and at {}: {event:?}", committed.index));
                        }
                        _ => {}
                    }
                }
            }
            Observation::Applied { node, index, at_us } => {
                let applied = self.applied.entry(*node).or_default();
                if applied.at_us < *at_us {
                    applied.at_us = *at_us;
                    applied.before = applied.index;
                }
                applied.index = *index;
            }
            Observation::Crashed { node, .. } => {
                self.applied.remove(node);
            }
            Observation::Resumed { node, at_us } => {
                self.resumed_us.insert(*node, *at_us);
            }
            Observation::ProcessStarted { process } => {
                let Some(stop) = self.stopped.get(&process.key.request) else { return Ok(()) };
                let applied = self.applied.get(&process.node).copied().unwrap_or_default();
                // Entries that the node applied at the very moment of the start do not count as known.
                let known_index =
                    if applied.at_us < process.started_us { applied.index } else { applied.before };
                // A process that hung in the middle of a start completes it afterwards.
                let just_resumed = self.resumed_us.get(&process.node) == Some(&process.started_us);
                if known_index >= *stop && !just_resumed {
                    return Err(format!("{process} started where the stop at {stop} was known"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
