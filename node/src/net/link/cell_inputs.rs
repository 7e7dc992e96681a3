//! Tells when the instances and tasks of an assignment have to be computed again.

use capstan_model::{
    cluster::{labels::LabelTable, workers::Workers},
    machine::state::State,
    processes::{lrp::Lrps, task::Tasks},
};

/// The parts of a state from which the instances and tasks of all assignments follow. While they stay the same,
/// `Assignment::refreshed_without_cell` is enough.
#[derive(Default)]
pub(crate) struct CellInputs {
    lrps: Lrps,
    tasks: Tasks,
    labels: LabelTable,
    /// The versions that their binaries know decide which fields they get.
    workers: Workers,
    cluster_version: u32,
}

impl CellInputs {
    /// Takes the inputs of a newer state, and returns whether they may differ from the previous ones.
    pub(crate) fn update(&mut self, state: &State) -> bool {
        let is_unchanged = state.lrps.is_unchanged(&self.lrps)
            && state.tasks.is_unchanged(&self.tasks)
            && state.labels.is_unchanged(&self.labels)
            && state.workers.is_unchanged(&self.workers)
            && state.version() == self.cluster_version;
        if !is_unchanged {
            *self = Self {
                lrps: state.lrps.clone(),
                tasks: state.tasks.clone(),
                labels: state.labels.clone(),
                workers: state.workers.clone(),
                cluster_version: state.version(),
            };
        }
        !is_unchanged
    }
}
