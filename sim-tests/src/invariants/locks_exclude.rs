//! At most `max` processes of a lock really run at a time. Like `tries_are_apart.rs`, this needs leases.

use std::collections::BTreeMap;

use capstan_invariants::{claims::Claims, verdicts::excused};
use capstan_node::work::executor::TryKey;

use super::{Invariant, lease_faults::LeaseFaults};
use crate::{lock_load, oracle::Observation, processes::Process};

#[derive(Default)]
pub(crate) struct LocksExclude {
    claims: Claims,
    running: BTreeMap<TryKey, Holder>,
    lease_faults: LeaseFaults,
}

/// A process that runs under a lock.
#[derive(Debug)]
struct Holder {
    lock: String,
    /// The number of holders that its own spec allows.
    max: u32,
    process: Process,
}

impl Invariant for LocksExclude {
    fn name(&self) -> &'static str {
        "no more processes run under a lock than it allows"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.lease_faults.observe(observation);
        match observation {
            Observation::Committed(committed) => {
                // Another invariant judges the claims.
                for event in committed.workflow_events() {
                    _ = self.claims.record(committed.index, event);
                }
            }
            Observation::ProcessStarted { process } => {
                let key = process.key;
                let chain = &self.claims.created(key.request).chain;
                let Some(place) = chain.place(key.job) else { return Ok(()) };
                // Random files have further locks, which only their requests name.
                let lock_of_policy = || {
                    self.claims.policy(key.request).lock(place).map(|lock| (lock.name.to_string(), lock.max))
                };
                let Some((lock, max)) =
                    lock_load::lock_of(&chain.job(place).name, &process.given).or_else(lock_of_policy)
                else {
                    return Ok(());
                };
                self.running.insert(key, Holder { lock: lock.clone(), max, process: (*process).clone() });
                let holders = self.running.values().filter(|holder| holder.lock == lock);
                let unexcused: Vec<_> = holders
                    .filter(|holder| !excused(self.lease_faults.may_affect(&holder.process)))
                    .collect();
                // The last job to get the lock has obeyed its own `max`, and need not be the last to start.
                let allowed = unexcused.iter().map(|holder| holder.max).max().unwrap_or(max);
                if unexcused.len() > allowed as usize {
                    return Err(format!("{process} starts, and these run: {unexcused:?}"));
                }
            }
            Observation::ProcessEnded { process, .. } => drop(self.running.remove(&process.key)),
            _ => {}
        }
        Ok(())
    }
}
