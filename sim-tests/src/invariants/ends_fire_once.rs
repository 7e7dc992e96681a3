//! Each end starts the request of each trigger that waits for it, once. The simulated triggers pass the name,
//! the state and the id of the end in the arg `cause`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::{Incarnation, RequestId},
    machine::event::Event,
    requests::{
        command::CreateRequest,
        event::WorkflowEvent,
        policy::RequestPolicy,
        triggers::{Trigger, TriggerEvent, TriggerSource},
    },
    sometimes,
};

use super::Invariant;
use crate::oracle::Observation;

/// The type of a request, its root, and the triggers that led to it.
type Watched = (Arc<str>, RequestId, Vec<Arc<str>>);

#[derive(Default)]
pub(crate) struct EndsFireOnce {
    /// The cause of each open incident.
    causes: BTreeMap<Arc<str>, Option<Arc<str>>>,
    triggers: BTreeMap<Arc<str>, Arc<Trigger>>,
    /// The live requests whose ends count.
    requests: BTreeMap<RequestId, Watched>,
    leaving: BTreeSet<Incarnation>,
    /// The starts that are still to come, each with its trigger and its cause.
    owed: Vec<(Arc<str>, String)>,
}

impl Invariant for EndsFireOnce {
    fn name(&self) -> &'static str {
        "each end starts the request of its trigger once"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                let checked = committed.events.iter().try_for_each(|event| self.check_event(event));
                checked.map_err(|found| format!("index {}: {found}", committed.index))
            }
            Observation::Settled { .. } if !self.owed.is_empty() => {
                Err(format!("{:?} never started", self.owed))
            }
            _ => Ok(()),
        }
    }
}

impl EndsFireOnce {
    /// Tracks triggers, requests, nodes and incidents, and notes the starts that each end owes. Fails if a trigger
    /// creates a request that it does not owe.
    fn check_event(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::Trigger(TriggerEvent::Changed { name, trigger }) => {
                self.triggers.remove(name);
                if let Some(trigger) = trigger {
                    self.triggers.insert(Arc::clone(name), Arc::clone(trigger));
                }
            }
            Event::Workflow(WorkflowEvent::RequestCreated { request, policy, .. }) => {
                return self.check_created(request, policy);
            }
            Event::Workflow(WorkflowEvent::RequestEnded { request, state, .. }) => {
                if let Some((kind, root, earlier)) = self.requests.remove(request) {
                    self.record_owed_starts(("request", &kind), state.name(), &root.to_string(), &earlier);
                }
            }
            Event::NodeLeaving { incarnation } => drop(self.leaving.insert(*incarnation)),
            Event::NodeLost { incarnation } if !self.leaving.contains(incarnation) => {
                self.record_owed_starts(("node", &incarnation.node.to_string()), "LOST", "", &[]);
            }
            Event::Trigger(TriggerEvent::Incident { name, reason }) => {
                let (state, cause) = match reason {
                    Some(reason) => {
                        self.causes.insert(name.clone(), reason.cause.clone());
                        ("OPEN", reason.cause.clone())
                    }
                    None => ("RESOLVED", self.causes.remove(name).flatten()),
                };
                sometimes!("an incident follows from the loss of a node", cause.is_some());
                // A trigger that follows the cause of an incident owes no start for the incident itself.
                let triggers_of_cause =
                    cause.map(|cause| self.triggers_naming("problem", &cause)).unwrap_or_default();
                self.record_owed_starts(("problem", name), state, "", &triggers_of_cause);
            }
            Event::Trigger(TriggerEvent::Missed { name, earlier, .. }) => {
                self.record_owed_starts(("trigger", name), "MISSED", "", earlier);
            }
            _ => {}
        }
        Ok(())
    }

    /// Settles the owed start if a trigger of the kind `after` has created this request, and fails if it owes none.
    /// Then watches the request, if its end can fire triggers.
    fn check_created(&mut self, request: &CreateRequest, policy: &RequestPolicy) -> Result<(), String> {
        let trigger_chain = policy.origin.as_ref().map(|origin| origin.triggers.clone()).unwrap_or_default();
        let is_fired = policy.parent.is_none() && policy.retry_of.is_none();
        let follows_ends = |name: &&Arc<str>| {
            self.triggers.get(*name).is_some_and(|it| matches!(it.when, TriggerSource::After { .. }))
        };
        if is_fired && let Some(name) = trigger_chain.last().filter(follows_ends) {
            let cause = request.args.iter().find(|arg| &*arg.name == "cause").map(|arg| arg.value.to_plain());
            let at =
                self.owed.iter().position(|(trigger, owed)| trigger == name && Some(owed) == cause.as_ref());
            let Some(at) = at else {
                return Err(format!("{name} starts for {cause:?}, and owes {:?}", self.owed));
            };
            self.owed.remove(at);
            sometimes!("the request of a trigger fires another one", trigger_chain.len() > 1);
        }

        let can_fire_triggers =
            policy.frame.as_ref().is_none_or(|frame| frame.base.is_none() && !frame.is_ad_hoc);
        if can_fire_triggers {
            let root = policy.parent.map_or(request.id, |parent| parent.root);
            self.requests.insert(request.id, (Arc::clone(&request.request_type), root, trigger_chain));
        }
        Ok(())
    }

    /// Returns the names of the `after` triggers whose subject is `KIND/NAME` or `KIND/*`.
    fn triggers_naming(&self, kind: &str, name: &str) -> Vec<Arc<str>> {
        let follows = |trigger: &Trigger| {
            let TriggerSource::After { subject, .. } = &trigger.when else { return false };
            subject.split_once('/').is_some_and(|parts| parts == (kind, name) || parts == (kind, "*"))
        };
        self.triggers
            .iter()
            .filter(|(_, trigger)| follows(trigger))
            .map(|(trigger_name, _)| trigger_name.clone())
            .collect()
    }

    /// Records that the subject `kind/name` has ended in `state`: each `after` trigger that waits for this must start a
    /// request. Paused triggers and those listed in `earlier` are exempt.
    fn record_owed_starts(
        &mut self,
        (kind, name): (&str, &str),
        state: &str,
        id: &str,
        earlier: &[Arc<str>],
    ) {
        for (trigger_name, trigger) in &self.triggers {
            let TriggerSource::After { subject, states, .. } = &trigger.when else { continue };
            let is_named =
                subject.split_once('/').is_some_and(|parts| parts == (kind, name) || parts == (kind, "*"));
            let is_wanted = states.is_empty() || states.iter().any(|wanted| **wanted == *state);
            if is_named && is_wanted && trigger.paused.is_none() && !earlier.contains(trigger_name) {
                judged();
                self.owed.push((Arc::clone(trigger_name), format!("{name}:{state}:{id}")));
            }
        }
    }
}
