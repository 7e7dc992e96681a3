//! Instances and tasks go only to machines that match their selector, and within `per_cell`. An instance leaves a
//! machine that no longer matches, unless it has data there.

use capstan_model::{
    cluster::labels::Selector,
    ids::{Incarnation, NodeId},
    machine::{event::Event, state::State, versions},
    processes::{
        lrp::{
            actual::{ActualKey, ActualRecord, InstancePhase},
            event::LrpEvent,
        },
        task::{self, TaskEvent},
        volumes::instance,
    },
};

use crate::{Committed, Invariant, verdicts::judged};

#[derive(Default)]
pub(crate) struct LabelsAreKept;

impl Invariant for LabelsAreKept {
    fn name(&self) -> &'static str {
        "instances and tasks run only on matching machines, and within per_cell"
    }

    /// Checks that each placement matches its selector and `per_cell`, and that a change of labels leaves no movable
    /// instance on a machine that it may not use. An event passes if a later event of the entry changes labels or LRPs.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let state = &committed.after;
        for (position, event) in committed.events.iter().enumerate() {
            // The state shows the labels and definitions at the end of the entry.
            let are_rules_final = || !committed.events[position + 1..].iter().any(changes_rules);
            let is_legal = match event {
                Event::Lrp(LrpEvent::ActualChanged { key, before, after, .. }) => {
                    match (&before.phase, after.instance()) {
                        (InstancePhase::Unclaimed { .. }, Some(instance)) => {
                            judged();
                            // A later placement of another version may have another limit.
                            let is_limit_known = state.lrps.on_cell(instance.cell).all(|other| {
                                other.key.guid != key.guid
                                    || other.actual.version == after.version
                                    || was_placed_before(committed, other.actual, other.key)
                            });
                            let node = instance.cell.node;
                            let may_be_there =
                                may_run(state, key, after, node) || has_data_on(state, key, node);
                            may_be_there
                                && (!is_limit_known || is_below_per_cell(state, key, after, instance.cell))
                        }
                        _ => true,
                    }
                }
                Event::Task(TaskEvent::Changed { after, .. }) => match after.phase {
                    task::TaskPhase::Running { cell } => {
                        matches(state, cell.node, &after.definition.sandbox.selector)
                    }
                    _ => true,
                },
                Event::LabelsChanged { node, .. } => state.lrps.cell_on(*node).is_none_or(|cell| {
                    state.lrps.groups().all(|(key, group)| {
                        let Some(actual) = &group.instance else { return true };
                        let is_here =
                            actual.instance().is_some_and(|instance| instance.cell == cell.incarnation);
                        let is_movable = actual.stopping().is_none() && !actual.is_pinned();
                        if !is_here || !is_movable {
                            return true;
                        }
                        may_run(state, key, actual, *node) || has_data_on(state, key, *node)
                    })
                }),
                _ => true,
            };
            if !is_legal && are_rules_final() {
                return Err(format!("at {}: {event:?}", committed.index));
            }
        }
        Ok(())
    }
}

fn changes_rules(event: &Event) -> bool {
    use LrpEvent::{DesiredChanged, DesiredRemoved};
    matches!(event, Event::LabelsChanged { .. } | Event::Lrp(DesiredChanged { .. } | DesiredRemoved(_)))
}

/// Whether the instance of a record was placed before the entry.
fn was_placed_before(committed: &Committed, actual: &ActualRecord, key: &ActualKey) -> bool {
    let group = committed.before.lrps.group(key);
    group.zip(actual.instance()).is_some_and(|(group, instance)| group.presence_of(instance).is_some())
}

/// Whether the labels of `node` allow an instance there. An LRP with `everywhere` needs a node that matches its current
/// selector, and whose id is the index. Any other instance needs a node that matches the selector of its own version.
pub fn may_run(state: &State, key: &ActualKey, actual: &ActualRecord, node: NodeId) -> bool {
    let desired = state.lrps.desired(key.guid.as_str());
    if let Some(everywhere) = desired.and_then(|desired| desired.definition.everywhere.as_ref()) {
        return u64::from(key.index) == node.0 && matches(state, node, everywhere);
    }
    let program = state.lrps.program(&key.guid, actual.version);
    program.is_none_or(|program| matches(state, node, &program.definition.sandbox.selector))
}

/// Whether an instance is bound to `node`, because it has used a volume of its own there. That rule applies from
/// cluster version 6 on, and not to system LRPs.
pub fn has_data_on(state: &State, key: &ActualKey, node: NodeId) -> bool {
    state.version() >= versions::V6
        && state.lrps.desired(key.guid.as_str()).is_some_and(|lrp| !lrp.is_system())
        && instance::attached(&state.volumes, key)
            .is_some_and(|(_, volume)| volume.node == node && volume.was_used)
}

/// Whether a cell has fewer other indexes of the LRP than `per_cell` allows.
pub(super) fn is_below_per_cell(
    state: &State,
    key: &ActualKey,
    actual: &ActualRecord,
    cell: Incarnation,
) -> bool {
    let program = state.lrps.program(&key.guid, actual.version);
    let Some(per_cell) = program.and_then(|program| program.definition.per_cell) else { return true };
    let is_here = |actual: &ActualRecord| actual.instance().is_some_and(|instance| instance.cell == cell);
    let others = state.lrps.groups_of(&key.guid).filter(|(other, _)| *other != key);
    let others_here = others.filter(|(_, group)| group.records().any(|(_, actual)| is_here(actual)));
    others_here.count() < per_cell as usize
}

/// Whether a node matches a selector. These rules are written down independently of the model.
pub(super) fn matches(state: &State, node: NodeId, selector: &Selector) -> bool {
    let labels = state.labels.get(node);
    let given = |key: &str| labels.and_then(|labels| labels.values.get(key)).cloned();
    let value = |key: &str| match key {
        "name" => Some(state.name(node)),
        "kind" => Some(if state.nodes.contains_key(&node) { "server" } else { "worker" }.into()),
        _ => given(key),
    };
    let is_reserved = labels.is_some_and(|labels| labels.is_reserved);
    let names_given_label = selector.terms().any(|(key, _)| given(key).is_some());
    // A reserved node matches only selectors that name a label which an operator has given to it.
    if is_reserved && !names_given_label {
        return false;
    }
    selector.terms().all(|(key, values)| value(key).is_some_and(|value| values.contains(&value)))
}
