//! J5: a stop reaches the processes of its request, and a timeout reaches those of its try.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_guardian::protocol::End;
use capstan_invariants::{
    claims::{Claims, Try},
    verdicts::judged,
};
use capstan_model::{
    ids::{Incarnation, JobId, RequestId, TryNo},
    machine::event::Event,
    requests::{event::WorkflowEvent, placement::hosts::HostOf},
};

use super::Invariant;
use crate::{oracle::Observation, processes::Process};

/// A process that obeys SIGTERM may run on for this long after its node knows the stop. The actor needs time
/// to notice the stop, and the process to end.
const HEEDED_WITHIN: Duration = Duration::from_secs(2);
/// The same for a process that ignores SIGTERM. The guardian kills it after ten seconds.
const KILLED_WITHIN: Duration = Duration::from_secs(13);

/// No process runs to its own end long after its node has applied the stop, and its adoption if it needs one.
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
    /// The incarnation of each node that has joined since its last crash.
    joined: BTreeMap<u64, Incarnation>,
    /// The running processes with a grace period, by node.
    survivors: BTreeMap<u64, BTreeMap<Try, Control>>,
}

/// Whether a node can stop a process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Control {
    Detached,
    /// Once it has applied this index.
    Adopted {
        index: u64,
    },
    Attached {
        since_us: u64,
    },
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
                for event in &committed.events {
                    match event {
                        Event::NodeJoined(joined) => {
                            self.joined.insert(joined.node().0, joined.incarnation);
                        }
                        Event::Workflow(event) => self.record(committed.index, event),
                        _ => {}
                    }
                }
            }
            Observation::Applied { node, index, at_us } => {
                // A worker does not see every index.
                let before = self.applied.insert(*node, *index).unwrap_or(0).min(*index);
                let newly_applied = self.stopped.range(before..=*index).filter(|(at, _)| **at > before);
                for stopped in newly_applied.flat_map(|(_, stops)| stops) {
                    self.known.insert((*node, *stopped), *at_us);
                }
                for control in self.survivors_on(*node).values_mut() {
                    if matches!(*control, Control::Adopted { index: adopted } if adopted <= *index) {
                        *control = Control::Attached { since_us: *at_us };
                    }
                }
            }
            Observation::Paused { node } => {
                self.standing_still.insert(*node);
            }
            Observation::Resumed { node, at_us } => {
                self.standing_still.remove(node);
                for ((known_on, _), known_us) in &mut self.known {
                    if known_on == node {
                        *known_us = *at_us;
                    }
                }
            }
            Observation::ProcessStarted { process } if !process.grace.is_zero() => {
                let control = Control::Attached { since_us: process.started_us };
                self.survivors_on(process.node).insert(process.tried(), control);
            }
            Observation::Crashed { node, .. } => {
                for control in self.survivors_on(*node).values_mut() {
                    *control = Control::Detached;
                }
                self.joined.remove(node);
                self.standing_still.remove(node);
                self.applied.remove(node);
                self.known.retain(|(known_on, _), _| known_on != node);
            }
            Observation::ProcessEnded { process, end, at_us } => {
                let since_us = match self.survivors_on(process.node).remove(&process.tried()) {
                    None => process.started_us,
                    Some(Control::Attached { since_us }) => since_us,
                    Some(Control::Detached | Control::Adopted { .. }) => return Ok(()),
                };
                if matches!(end, Some(End::Exited(_))) && !self.standing_still.contains(&process.node) {
                    return self.check_exit(process, since_us, *at_us);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl StopsAreTold {
    fn record(&mut self, index: u64, event: &WorkflowEvent) {
        // Another invariant judges the claims.
        drop(self.claims.record(index, event));
        let stopped = match *event {
            WorkflowEvent::RequestStopped { request, .. }
            | WorkflowEvent::RequestTimedOut { request, .. } => (request, None),
            WorkflowEvent::TryOverdue { request, job } => (request, self.claims.newest_try(request, job)),
            WorkflowEvent::HostChanged { request, of: HostOf::Job(job), host: Some(host) } => {
                let node = host.incarnation.node.0;
                if self.joined.get(&node) == Some(&host.incarnation)
                    && let Some((job, try_no)) = self.claims.newest_try(request, job)
                    && let Some(control) = self.survivors_on(node).get_mut(&(request, job, try_no))
                    && *control == Control::Detached
                {
                    *control = Control::Adopted { index };
                }
                return;
            }
            _ => return,
        };
        self.stopped.entry(index).or_default().insert(stopped);
    }

    fn check_exit(&self, process: &Process, attached_us: u64, at_us: u64) -> Result<(), String> {
        let (request, job, try_no) = process.tried();
        let whole = self.known.get(&(process.node, (request, None)));
        let of_try = self.known.get(&(process.node, (request, Some((job, try_no)))));
        let Some(known_us) = whole.into_iter().chain(of_try).min() else { return Ok(()) };
        let went_on = Duration::from_micros(at_us - attached_us.max(*known_us));
        let within = if process.heeds { HEEDED_WITHIN } else { KILLED_WITHIN };
        judged();
        if went_on > within {
            return Err(format!("{process} ran on for {went_on:?} after the stop"));
        }
        Ok(())
    }

    fn survivors_on(&mut self, node: u64) -> &mut BTreeMap<Try, Control> {
        self.survivors.entry(node).or_default()
    }
}
