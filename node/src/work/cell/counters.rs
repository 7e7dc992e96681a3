//! The metrics of this node as a cell.

use capstan_api::metrics::Metric;
use metrics::Counter;

use crate::work::instance::observation::Observation;

const INSTANCES: Metric = Metric::counter(
    "capstan_cell_instances_total",
    &["what"],
    "Instances on this node: started, healthy, crashed, stopped",
);
const TASKS: Metric =
    Metric::counter("capstan_cell_tasks_total", &["what"], "Tasks on this node: started, succeeded, failed");
pub(crate) const METRICS: &[Metric] = &[INSTANCES, TASKS];

/// The metrics of this node as a cell. Cheap to clone.
#[derive(Clone)]
pub(crate) struct CellMetrics {
    /// Attempts to start an instance.
    pub(crate) starts: Counter,
    pub(crate) healthy: Counter,
    /// Instances that ended by themselves, or could not start.
    pub(crate) crashes: Counter,
    /// Instances that the cluster stopped.
    pub(crate) stops: Counter,
    /// Attempts to start a task.
    pub(crate) tasks: Counter,
    pub(crate) tasks_done: Counter,
    pub(crate) tasks_failed: Counter,
}

impl CellMetrics {
    pub(crate) fn new() -> Self {
        let of_instances = |what| INSTANCES.as_counter(&[what]);
        let of_tasks = |what| TASKS.as_counter(&[what]);
        Self {
            starts: of_instances("started"),
            healthy: of_instances("healthy"),
            crashes: of_instances("crashed"),
            stops: of_instances("stopped"),
            tasks: of_tasks("started"),
            tasks_done: of_tasks("succeeded"),
            tasks_failed: of_tasks("failed"),
        }
    }

    /// Counts an event of an instance.
    pub(crate) fn observe(&self, seen: &Observation) {
        let counter = match seen {
            Observation::Running => &self.healthy,
            Observation::Idle => return,
            Observation::Crashed { .. }
            | Observation::Restarted { .. }
            | Observation::NoKey { .. }
            | Observation::Refused { .. } => &self.crashes,
            Observation::Stopped => &self.stops,
        };
        counter.increment(1);
    }
}
