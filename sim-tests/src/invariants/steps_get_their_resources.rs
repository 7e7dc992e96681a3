//! A step runs where its volumes are, for as long as it runs. It starts only in memory that nothing else has taken.
//! With an explicit `grace` it gets a guardian service, if a server has had one since its root was created.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::{Committed, used, verdicts::judged};
use capstan_model::{
    ids::{NodeId, RequestId},
    machine::{event::Event, state::State},
    processes::lrp::sandbox::MountOrigin,
    requests::{
        event::WorkflowEvent,
        steps::{Step, StepResources},
    },
    sometimes,
};

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct StepsGetTheirResources {
    /// The MiB that the tries of each machine took after the last entry.
    taken: BTreeMap<NodeId, u64>,
    /// The requests during whose whole life a server has had a guardian service.
    with_service: BTreeSet<RequestId>,
}

impl Invariant for StepsGetTheirResources {
    fn name(&self) -> &'static str {
        "a step has its volumes, its memory and its guardian service"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let state = &committed.after;

        // Add up the memory of the running steps, and check that their volumes are on their nodes.
        let taken_before = std::mem::take(&mut self.taken);
        for (node, resources) in running_steps(state) {
            *self.taken.entry(node).or_default() += u64::from(resources.memory_mb);
            for mount in &resources.volumes {
                let MountOrigin::Volume(name) = &mount.source else { continue };
                sometimes!("a step mounts a volume");
                let volume = state.volumes.get(name.as_str());
                judged();
                if volume.is_none_or(|volume| volume.node != node || volume.is_removing) {
                    return Err(format!(
                        "at {} a step on node {node} mounts {name}: {volume:?}",
                        committed.index
                    ));
                }
            }
        }

        // Where steps take more memory than before, the cell must have room for them.
        // In any other entry, an instance or a task may have started after the step. Then only steps count.
        let has_only_workflow_events =
            committed.events.iter().all(|event| matches!(event, Event::Workflow(_)));
        let grown =
            self.taken.iter().filter(|(node, current)| *current > taken_before.get(node).unwrap_or(&0));
        for (node, steps_mb) in grown {
            let Some(cell) = state.lrps.cell_on(*node) else { continue };
            let units_mb = if has_only_workflow_events { used(state, cell).memory_mb } else { 0 };
            let taken = steps_mb + units_mb;
            judged();
            if taken > u64::from(cell.capacity.memory_mb) {
                return Err(format!(
                    "at {} a step starts, and {taken} MiB of {cell:?} are taken",
                    committed.index
                ));
            }
        }
        self.check_grace(committed)
    }
}

impl StepsGetTheirResources {
    /// Fails if a step with a grace period starts on a host without a guardian service, although some server has had
    /// one ever since the root request was created.
    fn check_grace(&mut self, committed: &Committed) -> Result<(), String> {
        let has_service = |state: &State| state.nodes.values().any(|server| server.guardian.is_some());
        if !has_service(&committed.before) || !has_service(&committed.after) {
            self.with_service.clear();
            return Ok(());
        }
        for event in committed.workflow_events() {
            if let WorkflowEvent::RequestCreated { request, .. } = event {
                self.with_service.insert(request.id);
            } else if let WorkflowEvent::TryStarted { request, job, .. } = event
                && let Some(live) = committed.after.requests.get(request)
                && self.with_service.contains(&live.root())
                && live.step(*job).is_some_and(Step::has_grace)
                && let Some(host) = live.host(*job).filter(|host| !host.survives)
            {
                return Err(format!("at {} a step with a grace period starts on {host:?}", committed.index));
            }
        }
        Ok(())
    }
}

/// Returns the node and the resources of each running step. Takes them from the steps themselves, so that the check
/// does not rely on the model's demands or indexes.
fn running_steps(state: &State) -> impl Iterator<Item = (NodeId, &StepResources)> {
    state.requests.iter().filter(|live| live.policy.frame.is_some()).flat_map(|live| {
        let jobs = live.chain().places().filter(|job| live.job_at(*job).phase.runs());
        jobs.filter_map(|job| {
            let node = live.host(job)?.incarnation.node;
            let resources = live.step(job)?.resources.as_deref()?;
            Some((node, resources))
        })
    })
}
