//! Only the auction gives a new part to an impaired machine, since only it knows whether another one matches.

use capstan_invariants::verdicts::judged;
use capstan_model::{
    machine::{command::Command, event::Event},
    requests::{
        event::WorkflowEvent,
        placement::{hosts::HostOf, offers::Offer, parts::HostSharing},
    },
};

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct ImpairedAreAvoided;

impl Invariant for ImpairedAreAvoided {
    fn name(&self) -> &'static str {
        "an impaired machine gets parts only from the auction"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let has_auction =
            committed.commands.iter().any(|(command, _)| matches!(command, Command::PlaceParts(_)));
        // The state after such an entry does not show whether a node was impaired when it got its part.
        let changes_impairment =
            committed.events.iter().any(|event| matches!(event, Event::NodeImpaired { .. }));
        if has_auction || changes_impairment {
            return Ok(());
        }
        for event in committed.workflow_events() {
            let WorkflowEvent::HostChanged { request, of: HostOf::Job(job), host: Some(host) } = event else {
                continue;
            };
            let part = committed.after.requests.get(request).and_then(|live| live.policy.part(*job));
            // An adoption and an expiry keep the machine and the epoch.
            let before = committed.before.requests.get(request).and_then(|live| live.host(*job));
            let was_there = before.is_some_and(|before| {
                before.survives
                    && (before.incarnation.node, before.epoch) == (host.incarnation.node, host.epoch)
            });
            let is_new = !was_there
                && host.offer != Some(Offer::Accepted)
                && part.is_some_and(|part| part.sharing == HostSharing::Alone);
            judged();
            if is_new
                && committed.after.record(host.incarnation.node).is_some_and(|record| record.is_impaired)
            {
                return Err(format!("index {}: {event:?}", committed.index));
            }
        }
        Ok(())
    }
}
