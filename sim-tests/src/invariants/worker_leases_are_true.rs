//! The lease of a worker counts from a heartbeat that a server has received. The leader moves its instances only
//! after the time without a renewal that it promises: twice as long if the gateway of the worker has failed.

use std::{collections::BTreeMap, time::Duration};

use capstan_invariants::verdicts::excused;
use capstan_model::{ids::Incarnation, machine::event::Event, processes::lrp::event::LrpEvent, sometimes};
use tokio::time::Instant;

use super::{Invariant, lease_faults::LeaseFaults};
use crate::{net::Place, oracle::Observation};

#[derive(Default)]
pub(crate) struct WorkerLeasesAreTrue {
    workers: BTreeMap<Incarnation, Silence>,
    lease_faults: LeaseFaults,
}

/// The time since the last renewal. The leader has heard the worker later, so it counts less.
#[derive(Debug)]
struct Silence {
    since: Instant,
    /// The time without heartbeats after which the leader may move its instances.
    allowed: Duration,
    /// That time while its gateway works.
    usual: Duration,
    /// Whether another gateway may have heard it since.
    has_dialled: bool,
    /// Whether an earlier outage was long enough. The leader's proposal may be committed late.
    was_long: bool,
}

impl Silence {
    fn is_long(&self) -> bool {
        // The leader's clock may be fast by a tenth.
        self.was_long || self.since.elapsed() >= self.allowed.mul_f64(0.85)
    }
}

impl Invariant for WorkerLeasesAreTrue {
    fn name(&self) -> &'static str {
        "the lease of a worker counts from its heartbeat, and its instances move only after its time"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.lease_faults.observe(observation);
        match *observation {
            Observation::LeaseRenewed { worker, since, heard, now, timing } => {
                if since > heard {
                    return Err(format!(
                        "the lease of node {} counts from {since:?}, after {heard:?}",
                        worker.node
                    ));
                }
                let was_long = self.workers.get(&worker).is_some_and(Silence::is_long);
                let lease_age = now.saturating_sub(since);
                let since = Instant::now() - lease_age;
                let usual = timing.silent_after();
                self.workers
                    .insert(worker, Silence { since, allowed: usual, usual, has_dialled: false, was_long });
            }
            Observation::WorkerDialled { worker } => {
                for silence in self.silences_of(worker) {
                    silence.has_dialled = true;
                    // If the new gateway reports a heartbeat, the usual time counts from that.
                    silence.allowed = silence.allowed.min(silence.since.elapsed() + silence.usual);
                }
            }
            Observation::GatewayLost { worker, silent_after } => {
                for silence in self.silences_of(worker).filter(|it| !it.has_dialled) {
                    silence.allowed = silent_after * 2;
                }
            }
            Observation::Committed(committed) => {
                for event in &committed.events {
                    let Event::Lrp(LrpEvent::CellChanged(cell)) = event else { continue };
                    if !cell.silent {
                        continue;
                    }
                    let Some(silence) = self.workers.get(&cell.incarnation) else { continue };
                    sometimes!("the cell of a worker is unreachable");
                    if !excused(self.lease_faults.may_affect_node(cell.incarnation.node.0))
                        && !silence.is_long()
                    {
                        let node = cell.incarnation.node;
                        let lasted = silence.since.elapsed();
                        return Err(format!(
                            "at {} node {node} is unreachable after {lasted:?}: {silence:?}",
                            committed.index
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl WorkerLeasesAreTrue {
    fn silences_of(&mut self, worker: Place) -> impl Iterator<Item = &mut Silence> {
        self.workers
            .iter_mut()
            .filter(move |(incarnation, _)| incarnation.node.0 == worker)
            .map(|(_, silence)| silence)
    }
}
