//! J6: in a healed cluster every request ends, and no process is left.

use capstan_invariants::verdicts::judged;

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct RequestsEnd;

impl Invariant for RequestsEnd {
    fn name(&self) -> &'static str {
        "in a healed cluster every request ends, and nothing is left running"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Settled { state, processes, .. } = observation else { return Ok(()) };
        judged();
        if let Some(live) = state.requests.iter().next() {
            let active = live.jobs().filter(|(_, job)| job.phase.is_active());
            let active: Vec<_> = active
                .map(|(spec, job)| format!("try {} of {} is {:?}", job.try_no, spec.name, job.phase))
                .collect();
            let id = live.id();
            let name = live.state().name();
            return Err(format!("request {id} is still {name}; its active jobs: {}", active.join(", ")));
        }
        match processes.first() {
            Some(process) => Err(format!("{} processes run, the first: {process}", processes.len())),
            None => Ok(()),
        }
    }
}
