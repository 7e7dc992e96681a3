//! J5: a stop reaches the processes of its request, and a timeout reaches those of its try.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_guardian::protocol::End;
use capstan_invariants::claims::Claims;
use capstan_model::{
    ids::{JobId, RequestId, TryNo},
    requests::event::WorkflowEvent,
};
use capstan_node::work::executor::TryKey;

use super::Invariant;
use crate::oracle::Observation;

/// A process that obeys SIGTERM may run on for this long after its node knows the stop. The actor needs time
/// to notice the stop, and the process to end.
const HEEDED_WITHIN: Duration = Duration::from_secs(2);
/// The same for a process that ignores SIGTERM. The guardian kills it after ten seconds.
const KILLED_WITHIN: Duration = Duration::from_secs(13);

/// No process runs to its own end long after its node has applied the stop.
#[derive(Default)]
pub(crate) struct StopsAreTold {
    claims: Claims,
    /// The stops at each index.
    stopped: BTreeMap<u64, BTreeSet<Stopped>>,
    /// The time at which a node could first act on a stop, in microseconds of virtual time.
    known: BTreeMap<(u64, Stopped), u64>,
    /// The index of each node that is up.
    applied: BTreeMap<u64, u64>,
    standing_still: BTreeSet<u64>,
    /// The processes that have their first node, which can stop them without an adoption.
    attached: BTreeSet<(u64, TryKey)>,
}

/// A request, or one try of one of its jobs.
type Stopped = (RequestId, Option<(JobId, TryNo)>);

impl Invariant for StopsAreTold {
    fn name(&self) -> &'static str {
        "no process runs to its own end long after its node has applied the stop"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                for event in committed.workflow() {
                    // Another invariant judges the claims.
                    drop(self.claims.record(committed.index, event));
                    let stopped = match event {
                        WorkflowEvent::RequestStopped { request, .. }
                        | WorkflowEvent::RequestTimedOut { request, .. } => (*request, None),
                        WorkflowEvent::TryOverdue { request, job } => {
                            (*request, self.claims.newest_try(*request, *job))
                        }
                        _ => continue,
                    };
                    self.stopped.entry(committed.index).or_default().insert(stopped);
                }
            }
            Observation::Applied { node, index, at_us } => {
                // A worker does not see every index.
                let before = self.applied.insert(*node, *index).unwrap_or(0).min(*index);
                for stopped in self
                    .stopped
                    .range(before..=*index)
                    .filter(|(at, _)| **at > before)
                    .flat_map(|(_, all)| all)
                {
                    self.known.insert((*node, *stopped), *at_us);
                }
            }
            Observation::Paused { node } => {
                self.standing_still.insert(*node);
            }
            Observation::Resumed { node, at_us } => {
                self.standing_still.remove(node);
                let of_node = |((of, _), _): &(&(u64, Stopped), &mut u64)| of == node;
                self.known.iter_mut().filter(of_node).for_each(|(_, known_us)| *known_us = *at_us);
            }
            Observation::ProcessStarted { process } => {
                self.attached.insert((process.node, process.key));
            }
            Observation::Crashed { node, .. } => {
                self.attached.retain(|(of, _)| of != node);
                self.standing_still.remove(node);
                self.applied.remove(node);
                self.known.retain(|(of, _), _| of != node);
            }
            Observation::ProcessEnded { process, end: Some(End::Exited(_)), at_us } => {
                let TryKey { request, job, try_no, .. } = process.key;
                let whole = self.known.get(&(process.node, (request, None)));
                let of_try = self.known.get(&(process.node, (request, Some((job, try_no)))));
                let Some(known_us) = whole.into_iter().chain(of_try).min() else { return Ok(()) };
                if self.standing_still.contains(&process.node)
                    || !self.attached.contains(&(process.node, process.key))
                {
                    return Ok(());
                }
                let went_on = Duration::from_micros(at_us - known_us.max(&process.started_us));
                let within = if process.heeds { HEEDED_WITHIN } else { KILLED_WITHIN };
                if went_on > within {
                    return Err(format!("{process:?} ran on for {went_on:?} after the stop"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
