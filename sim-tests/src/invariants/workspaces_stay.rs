//! No step runs in a workspace without the files of its predecessors. Each new directory has another path in
//! the simulator, so all steps of a workspace must get the same one.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::{JobId, RequestId},
    requests::{
        event::WorkflowEvent,
        steps::{COMPOSE_UP, Workspace},
    },
};

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct WorkspacesStay {
    of_requests: BTreeMap<RequestId, Workspace>,
    /// The jobs that deploy a compose stack. They have the node's token, so they must get no workspace.
    deployments: BTreeSet<(RequestId, JobId)>,
    /// The first path of each workspace.
    paths: BTreeMap<RequestId, String>,
}

impl Invariant for WorkspacesStay {
    fn name(&self) -> &'static str {
        "all steps of a workspace run in one directory"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                for event in committed.workflow_events() {
                    let WorkflowEvent::RequestCreated { request, policy, .. } = event else { continue };
                    if let Some(frame) = &policy.frame {
                        self.of_requests.insert(request.id, frame.workspace);
                    }
                    let jobs = request.chain.jobs().iter().filter(|job| &*job.job_type == COMPOSE_UP);
                    self.deployments.extend(jobs.map(|job| (request.id, job.id)));
                }
                Ok(())
            }
            Observation::ProcessStarted { process } => {
                let request = process.key.request;
                let is_deployment = self.deployments.contains(&(request, process.key.job));
                let workspace = match self.of_requests.get(&request) {
                    Some(workspace) if !is_deployment => *workspace,
                    _ => Workspace::default(),
                };
                let (holder, path) = match (workspace, &process.given.workspace) {
                    (Workspace::None | Workspace::IfAlive(_), None) => return Ok(()),
                    (Workspace::Own, Some(path)) => (request, path),
                    (Workspace::Of(holder) | Workspace::IfAlive(holder), Some(path)) => (holder, path),
                    _ => return Err(format!("{process} should run in {workspace:?}")),
                };
                let first_path = self.paths.entry(holder).or_insert_with(|| path.clone());
                judged();
                if first_path == path { Ok(()) } else { Err(format!("{process} should run in {first_path}")) }
            }
            _ => Ok(()),
        }
    }
}
