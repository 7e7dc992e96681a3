//! J8: two tries of a job never run at the same time, on any nodes. This needs leases, which do not hold if a
//! machine hangs with its guardian, or if clocks run at very different rates.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::excused;
use capstan_node::work::executor::TryKey;

use super::{Invariant, lease_faults::LeaseFaults};
use crate::{oracle::Observation, processes::Process};

/// The processes of one job do not overlap in time.
#[derive(Default)]
pub(crate) struct TriesAreApart {
    running: BTreeMap<TryKey, Process>,
    lease_faults: LeaseFaults,
}

impl Invariant for TriesAreApart {
    fn name(&self) -> &'static str {
        "two tries of a job never run at the same time"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.lease_faults.observe(observation);
        match observation {
            Observation::ProcessStarted { process } => {
                let TryKey { request, job, .. } = process.key;
                let has_reliable_lease = |process: &Process| !excused(self.lease_faults.may_affect(process));
                let mut others = self
                    .running
                    .values()
                    .filter(|other| (other.key.request, other.key.job) == (request, job));
                if has_reliable_lease(process)
                    && let Some(other) = others.find(|other| has_reliable_lease(other))
                {
                    return Err(format!("{process} starts while {other} runs"));
                }
                self.running.insert(process.key, (*process).clone());
                Ok(())
            }
            Observation::ProcessEnded { process, .. } => {
                self.running.remove(&process.key);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
