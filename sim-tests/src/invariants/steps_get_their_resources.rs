//! A step runs where its volumes are, for as long as it runs. It starts only in memory that nothing else has taken.

use std::collections::BTreeMap;

use capstan_invariants::used;
use capstan_model::{
    ids::NodeId,
    machine::{event::Event, state::State},
    processes::lrp::sandbox::Source,
    requests::steps::StepResources,
    sometimes,
};

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct StepsGetTheirResources {
    /// The MiB that the tries of each machine took after the last entry.
    taken: BTreeMap<NodeId, u64>,
}

impl Invariant for StepsGetTheirResources {
    fn name(&self) -> &'static str {
        "a step has its volumes and its memory"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let (state, before) = (&committed.after, std::mem::take(&mut self.taken));
        for (node, resources) in running(state) {
            *self.taken.entry(node).or_default() += u64::from(resources.memory_mb);
            for mount in &resources.volumes {
                let Source::Volume(name) = &mount.source else { continue };
                sometimes!("a step mounts a volume");
                let volume = state.volumes.get(name.as_str());
                if volume.is_none_or(|volume| volume.node != node || volume.is_removing) {
                    return Err(format!(
                        "at {} a step on node {node} mounts {name}: {volume:?}",
                        committed.index
                    ));
                }
            }
        }
        // An instance or a task may have started after the step.
        let is_calm = committed.events.iter().all(|event| matches!(event, Event::Workflow(_)));
        for (node, of_tries) in self.taken.iter().filter(|(node, now)| *now > before.get(node).unwrap_or(&0))
        {
            let Some(cell) = state.lrps.cell_on(*node) else { continue };
            let taken = of_tries + if is_calm { used(state, cell).memory_mb } else { 0 };
            if taken > u64::from(cell.capacity.memory_mb) {
                return Err(format!(
                    "at {} a step starts, and {taken} MiB of {cell:?} are taken",
                    committed.index
                ));
            }
        }
        Ok(())
    }
}

/// Reads the steps themselves, and neither their demands nor an index.
fn running(state: &State) -> impl Iterator<Item = (NodeId, &StepResources)> {
    state.requests.iter().filter(|live| live.terms.frame.is_some()).flat_map(|live| {
        let jobs = live.chain().places().filter(|job| live.job_at(*job).phase.runs());
        jobs.filter_map(|job| Some((live.host(job)?.incarnation.node, live.step(job)?.resources.as_deref()?)))
    })
}
