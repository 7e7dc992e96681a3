//! A node that returns to the same guardian gets all its workspaces back, also those in which no step runs. Only the
//! end of their grace period takes them from it.

use std::{collections::BTreeMap, time::Duration};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::{Incarnation, RequestId},
    machine::{command::Command, event::Event},
    requests::{
        event::WorkflowEvent,
        placement::{adoption::AdoptionCommand, hosts::HostOf},
    },
};

use super::Invariant;
use crate::oracle::Observation;

const GRACE: Duration = Duration::from_secs(60);

/// With the host of each workspace that a guardian service keeps.
#[derive(Default)]
pub(crate) struct WorkspacesAreAdopted(BTreeMap<RequestId, Incarnation>);

impl Invariant for WorkspacesAreAdopted {
    fn name(&self) -> &'static str {
        "a node that returns to its guardian adopts all its workspaces"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let (Self(hosts), Observation::Committed(committed)) = (self, observation) else { return Ok(()) };
        // A host may lose its workspaces once their grace period has expired.
        for (command, _) in &committed.commands {
            if let Command::Adoption(AdoptionCommand::Expire(over)) = command
                && over.grace >= GRACE
            {
                hosts.retain(|_, host| *host != over.host);
            }
        }
        for event in &committed.events {
            match event {
                Event::Workflow(WorkflowEvent::HostChanged {
                    request,
                    of: HostOf::Workspace,
                    host: Some(host),
                }) if host.survives && !host.has_open_offer() => _ = hosts.insert(*request, host.incarnation),
                Event::Workflow(WorkflowEvent::RequestEnded { request, .. }) => _ = hosts.remove(request),
                Event::GuardianChanged { node, new_value: Some(new_value) } => {
                    // The same guardian serves a new incarnation, so no workspace may remain with the previous one.
                    let previous = committed.before.record(*node).and_then(|record| record.guardian);
                    let Some(previous) = previous.filter(|previous| {
                        previous.id == new_value.id && previous.served != new_value.served
                    }) else {
                        continue;
                    };
                    for (request, host) in hosts.iter().filter(|(_, host)| host.node == *node) {
                        judged();
                        if *host == previous.served {
                            return Err(format!(
                                "at {} node {node} returns without the workspace of {request}",
                                committed.index
                            ));
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}
