//! At most `max` processes of a lock really run at a time. Like `tries_are_apart.rs`, this needs leases.

use std::collections::BTreeMap;

use capstan_invariants::claims::Claims;
use capstan_model::requests::placement::locks::Lock;
use capstan_node::work::executor::TryKey;

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct LocksExclude {
    claims: Claims,
    running: BTreeMap<TryKey, Lock>,
    /// Set once leases no longer hold.
    is_off: bool,
}

impl Invariant for LocksExclude {
    fn name(&self) -> &'static str {
        "no more processes run under a lock than it allows"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                // Another invariant judges the claims.
                committed.workflow().for_each(|event| drop(self.claims.record(committed.index, event)));
            }
            Observation::ProcessStarted { process } if !self.is_off => {
                let key = process.key;
                let place = self.claims.created(key.request).chain.place(key.job);
                let lock = place.and_then(|place| self.claims.terms(key.request).lock(place));
                let Some(lock) = lock else { return Ok(()) };
                self.running.insert(key, lock.clone());
                let all: Vec<_> = self.running.iter().filter(|(_, held)| held.name == lock.name).collect();
                if all.len() > lock.max as usize {
                    return Err(format!("{process:?} starts, and these run: {all:?}"));
                }
            }
            Observation::ProcessEnded { process, .. } => drop(self.running.remove(&process.key)),
            Observation::LeasesOff { .. } => self.is_off = true,
            _ => {}
        }
        Ok(())
    }
}
