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
    ids::{Incarnation, RequestId},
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
    stops: BTreeMap<u64, BTreeSet<StopTarget>>,
    /// By node: the time at which it could first act on each stop, in microseconds of virtual time.
    stop_seen_us: BTreeMap<u64, BTreeMap<StopTarget, u64>>,
    /// The index of each node that is up.
    applied: BTreeMap<u64, u64>,
    paused: BTreeSet<u64>,
    /// The incarnation of each node that has joined since its last crash.
    joined: BTreeMap<u64, Incarnation>,
    /// The running processes with a grace period, by node.
    survivors: BTreeMap<u64, BTreeMap<Try, Control>>,
}

/// Whether a node can stop a process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Control {
    /// It cannot: it has crashed since it last controlled the process.
    Detached,
    /// It can once it has applied this index.
    Adopted { index: u64 },
    /// It can, since this time.
    Attached { since_us: u64 },
}

/// What a stop or a timeout ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StopTarget {
    Request(RequestId),
    Try(Try),
}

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
                let previous = self.applied.insert(*node, *index).unwrap_or(0).min(*index);
                let newly_applied = self.stops.range(previous..=*index).filter(|(at, _)| **at > previous);
                for target in newly_applied.flat_map(|(_, targets)| targets) {
                    self.stop_seen_us.entry(*node).or_default().insert(*target, *at_us);
                }
                for control in self.survivors_on(*node).values_mut() {
                    if matches!(*control, Control::Adopted { index: adopted } if adopted <= *index) {
                        *control = Control::Attached { since_us: *at_us };
                    }
                }
            }
            Observation::Paused { node } => {
                self.paused.insert(*node);
            }
            Observation::Resumed { node, at_us } => {
                self.paused.remove(node);
                // It could not act on any stop while it was paused.
                for seen_us in self.stop_seen_us.entry(*node).or_default().values_mut() {
                    *seen_us = *at_us;
                }
            }
            Observation::ProcessStarted { process } if !process.grace.is_zero() => {
                let control = Control::Attached { since_us: process.started_us };
                self.survivors_on(process.node).insert(process.try_id(), control);
            }
            Observation::Crashed { node, .. } => {
                for control in self.survivors_on(*node).values_mut() {
                    *control = Control::Detached;
                }
                self.joined.remove(node);
                self.paused.remove(node);
                self.applied.remove(node);
                self.stop_seen_us.remove(node);
            }
            Observation::ProcessEnded { process, end, at_us } => {
                let controlled_since_us = match self.survivors_on(process.node).remove(&process.try_id()) {
                    None => process.started_us,
                    Some(Control::Attached { since_us }) => since_us,
                    Some(Control::Detached | Control::Adopted { .. }) => return Ok(()),
                };
                if matches!(end, Some(End::Exited(_))) && !self.paused.contains(&process.node) {
                    return self.check_exit(process, controlled_since_us, *at_us);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl StopsAreTold {
    /// Records a stop or a timeout, or the adoption of a process that has survived a crash of its node.
    fn record(&mut self, index: u64, event: &WorkflowEvent) {
        // Another invariant judges the claims.
        drop(self.claims.record(index, event));
        let target = match *event {
            WorkflowEvent::RequestStopped { request, .. }
            | WorkflowEvent::RequestTimedOut { request, .. } => StopTarget::Request(request),
            WorkflowEvent::TryOverdue { request, job } => match self.claims.newest_try(request, job) {
                Some((job, try_no)) => StopTarget::Try((request, job, try_no)),
                None => StopTarget::Request(request),
            },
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
        self.stops.entry(index).or_default().insert(target);
    }

    /// Fails if a process that exited by itself ran for too long after its node could have stopped it. For that, the
    /// node must both have seen a stop of the request or of the try, and control the process.
    fn check_exit(&self, process: &Process, controlled_since_us: u64, exited_us: u64) -> Result<(), String> {
        let Some(seen_us) = self.stop_seen_us.get(&process.node) else { return Ok(()) };
        let (request, ..) = process.try_id();
        let request_stop_us = seen_us.get(&StopTarget::Request(request));
        let try_stop_us = seen_us.get(&StopTarget::Try(process.try_id()));
        let Some(first_stop_us) = [request_stop_us, try_stop_us].into_iter().flatten().min() else {
            return Ok(());
        };
        let stoppable_since_us = controlled_since_us.max(*first_stop_us);
        let overrun = Duration::from_micros(exited_us - stoppable_since_us);
        let overrun_max = if process.heeds { HEEDED_WITHIN } else { KILLED_WITHIN };
        judged();
        if overrun > overrun_max {
            return Err(format!("{process} ran on for {overrun:?} after the stop"));
        }
        Ok(())
    }

    fn survivors_on(&mut self, node: u64) -> &mut BTreeMap<Try, Control> {
        self.survivors.entry(node).or_default()
    }
}
