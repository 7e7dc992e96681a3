//! P4: a healed cluster runs exactly the desired instances, each index once, and the records agree.

use std::collections::BTreeMap;

use capstan_invariants::{satisfies_constraints, used, verdicts::judged};
use capstan_model::{
    machine::state::State,
    processes::{
        lrp::actual::{ActualKey, ActualRecord, InstanceKey, InstancePhase},
        task,
    },
};

use super::Invariant;
use crate::{
    instances::{Unit, UnitProcess},
    oracle::Observation,
};

/// An instance may be missing only if it is idle, or if no cell has room for it.
#[derive(Default)]
pub(crate) struct InstancesMatchDesires;

impl Invariant for InstancesMatchDesires {
    fn name(&self) -> &'static str {
        "in a healed cluster every desired index runs once, and nothing else does"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Settled { state, units, .. } => {
                // For the statistics, each LRP counts as one case.
                for _ in state.lrps.all_desired() {
                    judged();
                }
                difference(state, units).map_or(Ok(()), Err)
            }
            _ => Ok(()),
        }
    }
}

/// The first difference between desired, recorded and running instances.
pub(crate) fn difference(state: &State, units: &[UnitProcess]) -> Option<String> {
    let mut running = BTreeMap::<&ActualKey, Vec<InstanceKey>>::new();
    for process in units {
        match &process.unit {
            Unit::Instance { key, instance } => {
                let instances = running.entry(key).or_default();
                if !instances.contains(instance) {
                    instances.push(*instance);
                }
            }
            Unit::Task { .. } => return Some(format!("a task is still done: {process}")),
        }
    }

    let is_unfinished =
        |task: &task::Task| matches!(task.phase, task::TaskPhase::Pending | task::TaskPhase::Running { .. });
    if let Some(task) = state.tasks.iter().find(|task| is_unfinished(task)) {
        return Some(format!("a task is not done: {task:?}"));
    }

    // Each record must agree with the processes of its index.
    for (key, group) in state.lrps.groups() {
        let runs = running.remove(key).unwrap_or_default();
        let finds_no_room = |actual: &ActualRecord| match &actual.phase {
            InstancePhase::Unclaimed { placement_error } => {
                !placement_error.is_empty() && !has_room(state, key)
            }
            _ => false,
        };
        let is_right = match (&group.instance, &group.evacuating, runs.as_slice()) {
            _ if !state.lrps.is_desired(key) => false,
            (Some(actual), None, [one]) => actual.is_running() && actual.instance() == Some(*one),
            (Some(actual), None, []) if actual.phase == InstancePhase::Crashed => {
                capstan_model::processes::lrp::crash::Restarts::of(actual).are_used_up(actual.crash_count)
            }
            (Some(actual), None, []) => actual.is_idle() || finds_no_room(actual),
            // The drain is over, and no cell ever had room for another copy.
            (Some(actual), Some(copy), [one]) => finds_no_room(actual) && copy.instance() == Some(*one),
            (Some(actual), Some(copy), []) => finds_no_room(actual) && copy.is_idle(),
            _ => false,
        };
        if !is_right {
            let desired = state.lrps.is_desired(key);
            return Some(format!(
                "{key} (desired: {desired}) runs as {runs:?}, and is recorded as {group:?}"
            ));
        }
    }

    // Each desired index must have a record, and no process may be left without one.
    // `system_lrps_follow_cells.rs` in the model checks the indexes of the others.
    for desired in state.lrps.all_desired().filter(|desired| !desired.is_system()) {
        let mut keys = (0..desired.instances()).map(|index| ActualKey::new(&desired.guid, index));
        if let Some(key) = keys.find(|key| state.lrps.group(key).is_none()) {
            return Some(format!("{key} is desired and has no record"));
        }
    }
    running.into_iter().next().map(|(key, runs)| format!("{key} runs as {runs:?} and is not recorded"))
}

/// Whether a reachable, undrained cell could run this instance. Adds up the used resources here, instead of relying on
/// the totals of the model.
pub(super) fn has_room(state: &State, key: &ActualKey) -> bool {
    let Some(actual) = state.lrps.group(key).and_then(|group| group.instance.as_ref()) else { return false };
    let Some(program) = state.lrps.program(&key.guid, actual.version) else { return false };
    state.lrps.cells().filter(|(_, cell)| !cell.silent && !cell.evacuating).any(|(_, cell)| {
        let mut used = used(state, cell);
        used.take(actual.needs);
        cell.rootfs.provide(&program.definition.rootfs)
            && used.is_within(cell.capacity)
            && satisfies_constraints(state, key, actual, cell)
    })
}
