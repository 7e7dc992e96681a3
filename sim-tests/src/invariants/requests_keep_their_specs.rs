//! A request is built from the specs that are current when it is stored.
//!
//! Each version of the specs has its own node names in a marked request. So the graph shows the version.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    machine::event::Event,
    requests::{
        command::CreateRequest,
        event::WorkflowEvent,
        spec_store::{SpecStore, SpecsId},
    },
    sometimes,
};

use super::Invariant;
use crate::{oracle::Observation, specs_load::marked};

/// The specs of each request, according to the log.
#[derive(Default)]
pub(crate) struct RequestsKeepTheirSpecs {
    current: Option<SpecsId>,
    requests: BTreeMap<String, Option<SpecsId>>,
}

impl Invariant for RequestsKeepTheirSpecs {
    fn name(&self) -> &'static str {
        "a request is built from the specs that are in use as it is stored, and its client is told which"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                committed.events.iter().try_for_each(|event| self.check_event(event, &committed.after.specs))
            }
            Observation::StartTold { request, specs } => {
                let reported = specs.map(str::to_owned);
                let stored = self.requests.get(*request).map(|specs| specs.map(|id| id.to_string()));
                if stored.as_ref() == Some(&reported) {
                    return Ok(());
                }
                Err(format!("request {request} is stored with {stored:?}, and told was {reported:?}"))
            }
            _ => Ok(()),
        }
    }
}

impl RequestsKeepTheirSpecs {
    /// Tracks the current specs and those of each request. Fails if a child has other specs than its parent, or a new
    /// root was not built from the current ones. `specs` is the store after the event's entry.
    fn check_event(&mut self, event: &Event, specs: &SpecStore) -> Result<(), String> {
        match event {
            Event::SpecsPushed { version, .. } => self.current = Some(version.id),
            Event::Workflow(WorkflowEvent::RequestCreated { request, policy, .. }) => {
                self.requests.insert(request.id.to_string(), request.specs);
                if let Some(parent) = policy.parent {
                    let of_parent = self.requests.get(&parent.request.to_string());
                    if of_parent != Some(&request.specs) {
                        return Err(format!("its parent has {of_parent:?}, and stored is {request:?}"));
                    }
                    return Ok(());
                }
                // A retry has the graph of the first request.
                if policy.retry_of.is_none() {
                    return self.check_built_from_current(request, specs);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Fails if a request names other specs than the current ones, or if a marked request has other nodes than those
    /// specs define.
    fn check_built_from_current(&self, request: &CreateRequest, specs: &SpecStore) -> Result<(), String> {
        let current = self.current;
        let Some(id) = request.specs else {
            sometimes!("a request is built from a directory when the cluster has specs", current.is_some());
            return Ok(());
        };
        judged();
        if current != Some(id) {
            return Err(format!("{current:?} is in use, and stored is {request:?}"));
        }
        let version =
            specs.version(id).ok_or(format!("{id} is gone, of which this is built: {request:?}"))?;
        let built_nodes = marked::built(&request.chain);
        let spec_nodes = marked::named(specs.files(version).map(|(path, text)| (&**path, &**text)));
        if *request.request_type == *marked::MARKED && built_nodes != spec_nodes {
            return Err(format!(
                "request {} of {id} has the nodes {built_nodes:?}, not {spec_nodes:?}",
                request.id
            ));
        }
        Ok(())
    }
}
