//! The actors of a worker see only assignments that a committed state has, and never an older one. A gateway learns
//! of every change, so no worker keeps an assignment that is out of date.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::Incarnation,
    machine::state::State,
    placement::assignment::{self, Assignment},
};

use super::Invariant;
use crate::{instances::short_guid, ledger::Committed, oracle::Observation};

#[derive(Default)]
pub(crate) struct AssignmentsAreTrue {
    /// The last assignment that each incarnation has received.
    received: BTreeMap<Incarnation, Assignment>,
    /// The assignments after the last entry.
    newest: BTreeMap<Incarnation, Assignment>,
}

impl Invariant for AssignmentsAreTrue {
    fn name(&self) -> &'static str {
        "a worker has the assignment of a committed state, and never goes back"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match *observation {
            Observation::Assigned { worker, assignment, state } => {
                self.check_received(worker, assignment, state)
            }
            Observation::Committed(committed) => self.check_changes_are_noticed(committed),
            _ => Ok(()),
        }
    }
}

/// Describes how an assignment differs from the expected one: by its extra and missing instances if there are any, and
/// otherwise by all changes that it lacks.
fn describe_errors(assignment: &Assignment, expected: &Assignment) -> String {
    let only_in = |one: &Assignment, other: &Assignment, verb: &str| -> Vec<String> {
        let only = one.instances.iter().filter(|(guid, _)| !other.instances.contains_key(*guid));
        only.map(|(guid, instance)| format!("it {verb} instance {} of {}", short_guid(*guid), instance.key))
            .collect()
    };
    let mut errors = only_in(assignment, expected, "still has");
    errors.extend(only_in(expected, assignment, "lacks"));
    if errors.is_empty() {
        return format!(
            "it lacks these changes, where None is a removal: {:?}",
            assignment.difference(expected)
        );
    }
    errors.join("; ")
}

impl AssignmentsAreTrue {
    /// Fails if a worker receives an older assignment, or one that differs from `state`, the committed state at its index.
    fn check_received(
        &mut self,
        worker: Incarnation,
        assignment: &Assignment,
        state: Option<&State>,
    ) -> Result<(), String> {
        judged();
        let node = worker.node;
        let index = assignment.index;
        let previous = self.received.insert(worker, assignment.clone());
        let before = previous.as_ref().map_or(0, |previous| previous.index);
        if before > index {
            return Err(format!("node {node} goes back from index {before} to {index}"));
        }
        let Some(state) = state else {
            return Err(format!("node {node} is at index {index}, which is not committed"));
        };

        let expected = Assignment::of(state, worker);
        // On one connection, a running try keeps the job that was sent first, such as the base images of a build.
        let is_continued =
            || previous.is_some_and(|previous| previous.refreshed(state, worker) == *assignment);
        if expected == *assignment || is_continued() {
            return Ok(());
        }
        let errors = describe_errors(assignment, &expected);
        Err(format!("node {node} has updated its assignment from index {before} to {index}; {errors}"))
    }

    /// Fails if an entry changes the assignment of a worker, and a gateway would not notice that.
    fn check_changes_are_noticed(
        &mut self,
        Committed { index, before, after, .. }: &Committed,
    ) -> Result<(), String> {
        let mut known = std::mem::take(&mut self.newest);
        for (node, worker) in after.workers.iter() {
            let Some(incarnation) = worker.record.as_ref().map(|record| record.incarnation) else { continue };
            let old = known.remove(&incarnation).unwrap_or_else(|| Assignment::of(before, incarnation));
            let new = old.refreshed(after, incarnation);
            let difference = old.difference(&new);
            self.newest.insert(incarnation, new);
            // A gateway notices a change if the node is among the changed ones, or one of its networks is.
            let is_in_changed_network = || {
                assignment::changed_networks(before, after).iter().any(|name| old.networks.contains_key(name))
            };
            if !difference.is_empty()
                && !is_in_changed_network()
                && !assignment::changed(before, after).contains(&node)
            {
                return Err(format!("index {index} changes node {node} unnoticed: {difference:?}"));
            }
        }
        Ok(())
    }
}
