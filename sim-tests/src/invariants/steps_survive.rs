//! A try with a grace period outlives its node, and never its record. So neither its retry, nor `finally`, nor the
//! next holder of its lock overlaps it. `tries_start_claimed.rs` checks that no adoption starts it again.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::{
    Committed,
    claims::{Claims, Try},
};
use capstan_model::{
    ids::{NodeId, RequestId},
    machine::event::Event,
    requests::event::WorkflowEvent,
    sometimes,
};

use super::Invariant;
use crate::{oracle::Observation, processes::Process, world::is_copy};

#[derive(Default)]
pub(crate) struct StepsSurvive {
    claims: Claims,
    running: BTreeMap<Try, Process>,
    /// The nodes that have announced a restart.
    restarting: BTreeSet<NodeId>,
    /// The nodes and the requests that have had a reason to stop a process.
    stopping_nodes: BTreeSet<NodeId>,
    stopping_requests: BTreeSet<RequestId>,
    /// Set once leases no longer hold.
    is_off: bool,
}

impl Invariant for StepsSurvive {
    fn name(&self) -> &'static str {
        "no restart stops a try with a grace period, and its process is dead before its end is recorded"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::ProcessStarted { process } if !process.grace.is_zero() => {
                self.running.insert(process.tried(), (*process).clone());
            }
            Observation::ProcessEnded { process, .. } => {
                let may_stop = self.is_off
                    || self.stopping_nodes.contains(&process.incarnation.node)
                    || self.stopping_requests.contains(&process.key.request);
                if self.running.remove(&process.tried()).is_some() && process.is_stopped && !may_stop {
                    return Err(format!("{process:?} was stopped without a reason"));
                }
            }
            Observation::Committed(committed) => {
                return committed.events.iter().try_for_each(|event| self.record(committed, event));
            }
            Observation::LeasesOff { .. } => self.is_off = true,
            _ => {}
        }
        Ok(())
    }
}

impl StepsSurvive {
    fn record(&mut self, committed: &Committed, event: &Event) -> Result<(), String> {
        if let Event::Workflow(event) = event {
            // Another invariant judges the claims.
            drop(self.claims.record(committed.index, event));
        }
        match event {
            Event::NodeJoined(joined) => {
                // The cluster takes a copy for a restart, while the original has a lease.
                self.is_off |= is_copy(joined.incarnation);
                self.restarting.remove(&joined.node());
            }
            Event::GuardianChanged { node, now: Some(now) } if now.restarts => {
                self.restarting.insert(*node);
            }
            Event::NodeLeaving { incarnation } if !self.restarting.contains(&incarnation.node) => {
                self.stopping_nodes.insert(incarnation.node);
            }
            Event::NodeDrained { node, .. } | Event::GuardianChanged { node, now: None } => {
                self.stopping_nodes.insert(*node);
            }
            Event::Workflow(
                WorkflowEvent::RequestStopped { request, .. }
                | WorkflowEvent::RequestTimedOut { request, .. }
                | WorkflowEvent::TryOverdue { request, .. },
            ) => {
                self.stopping_requests.insert(*request);
            }
            Event::NodeLost { incarnation } => {
                let runs = self.running.values().any(|it| it.incarnation == *incarnation);
                sometimes!("a step outlives the loss of its node", runs);
            }
            Event::Workflow(WorkflowEvent::TryEnded(ended)) if !self.is_off => {
                if let Some(process) =
                    self.running.get(&self.claims.name(ended.request, ended.job, ended.try_no))
                {
                    return Err(format!("index {} ends the try of {process:?}, which runs", committed.index));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
