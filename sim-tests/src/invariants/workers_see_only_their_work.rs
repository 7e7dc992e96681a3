//! No server sends a worker anything of work that the cluster has not given to it.
//!
//! Each job, LRP and task of `worker_load` has a mark. This reads the marks of the work that the log gives to each
//! machine, and searches the bytes of all connections. `secrets_stay_secret.rs` does the same for secrets.

use std::collections::BTreeSet;

use capstan_invariants::{claims::Claims, verdicts::judged};
use capstan_model::{
    ids::Incarnation,
    machine::{event::Event, state::State},
    processes::{lrp::event::LrpEvent, task::TaskEvent},
    requests::event::WorkflowEvent,
    sometimes,
};

use super::Invariant;
use crate::{net::Place, oracle::Observation, worker_load::marks};

#[derive(Default)]
pub(crate) struct WorkersSeeOnlyTheirWork {
    claims: Claims,
    given: BTreeSet<(Place, String)>,
}

impl Invariant for WorkersSeeOnlyTheirWork {
    fn name(&self) -> &'static str {
        "a worker receives nothing of the work of other machines"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match *observation {
            Observation::Committed(committed) => {
                for event in &committed.events {
                    if let Event::Workflow(event) = event {
                        // Another invariant judges the claims.
                        drop(self.claims.record(committed.index, event));
                    }
                    if let Some((worker, work)) = self.given_by(event, &committed.after) {
                        self.given.extend(marks(work.as_bytes()).map(|mark| (worker.node.0, mark)));
                    }
                }
                Ok(())
            }
            // The refusal may repeat this id. The arguments of the task have another mark.
            Observation::LiedAbout { worker, task } => {
                self.given.insert((worker, task.to_owned()));
                Ok(())
            }
            Observation::SentToWorker { worker, bytes } => marks(bytes).try_for_each(|mark| {
                sometimes!("a worker receives the mark of its work");
                let is_own = self.given.contains(&(worker, mark.clone()));
                judged();
                if is_own { Ok(()) } else { Err(format!("node {worker} receives {mark}")) }
            }),
            _ => Ok(()),
        }
    }
}

impl WorkersSeeOnlyTheirWork {
    /// If `event` gives a try, an instance or a task to a worker, returns that worker and a description of the work.
    fn given_by(&self, event: &Event, after: &State) -> Option<(Incarnation, String)> {
        let as_worker = |machine: Incarnation| after.is_worker(machine.node).then_some(machine);
        match event {
            &Event::Workflow(WorkflowEvent::TryStarted { request, job, try_no, .. }) => {
                let claim = self.claims.of(&self.claims.name(request, job, try_no))?;
                let worker = as_worker(claim.owner)?;
                let step = self.claims.policy(request).frame.as_ref().and_then(|frame| frame.step(job));
                Some((worker, format!("{:?} {step:?}", self.claims.spec(request, job).bytes)))
            }
            Event::Lrp(LrpEvent::ActualChanged { key, after: actual, .. }) => {
                let worker = as_worker(actual.instance()?.cell)?;
                Some((worker, format!("{:?}", after.lrps.program(&key.guid, actual.version))))
            }
            Event::Task(TaskEvent::Changed { after: task, .. }) => {
                Some((as_worker(task.cell()?)?, format!("{task:?}")))
            }
            _ => None,
        }
    }
}
