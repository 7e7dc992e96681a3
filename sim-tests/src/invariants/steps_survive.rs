//! A try with a grace period outlives its node, and never its record. So neither its retry, nor `finally`, nor the
//! next holder of its lock overlaps it. `tries_start_claimed.rs` checks that no adoption starts it again.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::{
    Committed,
    claims::{Claims, Try},
    verdicts::{excused, judged},
};
use capstan_model::{
    ids::{NodeId, RequestId},
    machine::event::Event,
    requests::event::WorkflowEvent,
    sometimes,
};

use super::{Invariant, lease_faults::LeaseFaults};
use crate::{oracle::Observation, processes::Process};

#[derive(Default)]
pub(crate) struct StepsSurvive {
    claims: Claims,
    running: BTreeMap<Try, Process>,
    /// The nodes that have announced a restart.
    restarting: BTreeSet<NodeId>,
    /// The log index up to which each node was last drained; `u64::MAX` while it is.
    drained_until: BTreeMap<NodeId, u64>,
    /// The same for a node that shuts down, or has no guardian service.
    stopping_until: BTreeMap<NodeId, u64>,
    stopping_requests: BTreeSet<RequestId>,
    overdue: BTreeSet<Try>,
    lease_faults: LeaseFaults,
}

impl Invariant for StepsSurvive {
    fn name(&self) -> &'static str {
        "no restart stops a try with a grace period, and its process is dead before its end is recorded"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.lease_faults.observe(observation);
        match observation {
            Observation::ProcessStarted { process } if !process.grace.is_zero() => {
                judged();
                self.running.insert(process.try_id(), (*process).clone());
            }
            Observation::ProcessEnded { process, .. } => {
                let has_grace = self.running.remove(&process.try_id()).is_some();
                if has_grace && process.is_stopped && !self.may_stop(process) {
                    return Err(format!("{process} was stopped without a reason"));
                }
            }
            Observation::Committed(committed) => {
                return committed.events.iter().try_for_each(|event| self.record(committed, event));
            }
            _ => {}
        }
        Ok(())
    }
}

impl StepsSurvive {
    /// Whether there was a reason to stop a process: its node was drained or shut down after the claim of its try, its
    /// request was stopped, its try timed out, or a fault affects its lease.
    fn may_stop(&self, process: &Process) -> bool {
        let claimed = self.claims.of(&process.try_id()).map(|claim| &claim.index);
        let node = &process.incarnation.node;
        let was_drained = self.drained_until.get(node) >= claimed;
        let was_stopping = self.stopping_until.get(node) >= claimed;
        was_drained
            || was_stopping
            || self.stopping_requests.contains(&process.key.request)
            || self.overdue.contains(&process.try_id())
            || excused(self.lease_faults.may_affect(process))
    }

    /// Tracks the reasons for which nodes may stop their processes. Fails if a try with a grace period is recorded as
    /// ended while its process runs.
    fn record(&mut self, committed: &Committed, event: &Event) -> Result<(), String> {
        if let Event::Workflow(event) = event {
            // Another invariant judges the claims.
            drop(self.claims.record(committed.index, event));
        }
        match event {
            Event::NodeJoined(joined) => {
                self.restarting.remove(&joined.node());
            }
            Event::GuardianChanged { node, new_value: Some(new_value) } if new_value.restarts => {
                self.restarting.insert(*node);
            }
            Event::GuardianChanged { node, new_value: Some(_) } => {
                self.stopping_until.entry(*node).and_modify(|until| *until = committed.index.min(*until));
            }
            Event::GuardianChanged { node, new_value: None } => {
                _ = self.stopping_until.insert(*node, u64::MAX);
            }
            Event::NodeLeaving { incarnation } if !self.restarting.contains(&incarnation.node) => {
                self.stopping_until.insert(incarnation.node, u64::MAX);
            }
            Event::NodeDrained { node, draining } => {
                self.drained_until.insert(*node, if *draining { u64::MAX } else { committed.index });
            }
            Event::Workflow(
                WorkflowEvent::RequestStopped { request, .. }
                | WorkflowEvent::RequestTimedOut { request, .. },
            ) => {
                self.stopping_requests.insert(*request);
            }
            Event::Workflow(WorkflowEvent::TryOverdue { request, job }) => {
                let newest = self.claims.newest_try(*request, *job);
                if let Some((job, try_no)) = newest {
                    self.overdue.insert((*request, job, try_no));
                }
            }
            Event::NodeLost { incarnation } => {
                let runs = self.running.values().any(|it| it.incarnation == *incarnation);
                sometimes!("a step outlives the loss of its node", runs);
            }
            Event::Workflow(WorkflowEvent::TryEnded(ended)) => {
                if let Some(process) =
                    self.running.get(&self.claims.name(ended.request, ended.job, ended.try_no))
                    && !excused(self.lease_faults.may_affect(process))
                {
                    return Err(format!("index {} ends the try of {process}, which runs", committed.index));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
