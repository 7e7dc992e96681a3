//! The deadlines of `docs/guides/lrps.md`, `placement.md` and `docs/operations/staying-up.md`.

use std::time::Duration;

use capstan_model::{
    ids::NodeId,
    machine::state::State,
    processes::lrp::{
        actual::{ActualKey, ActualRecord, Group, InstanceKey, InstancePhase},
        crash::Restarts,
        restart::Restart,
        rollout::Rules,
    },
};

use super::{AT_ONCE, Duty};
use crate::{
    instances::{Unit, UnitId, UnitProcess, short_guid},
    invariants::{
        convergence_leaves_nothing::on_drained, crashed_instances_restart::has_one_process,
        instances_match_desires::has_room,
    },
    world::Conditions,
};

/// After a restart of all servers, the first auction waits this long for their cells.
pub(super) const FIRST_AUCTION_WITHIN: Duration = Duration::from_secs(5);
/// An index that found no cell gets another auction after this time.
const NEXT_AUCTION_WITHIN: Duration = Duration::from_secs(30);
/// The longest pull of a simulated image.
pub(super) const PULLED_WITHIN: Duration = Duration::from_secs(4);

pub(super) fn duties(conditions: &Conditions) -> Vec<Duty> {
    let state = &conditions.state;
    let mut duties = Vec::new();
    for (key, group) in state.lrps.groups() {
        duties.extend(group.records().filter_map(|(_, actual)| record_duty(conditions, key, actual)));
        duties.extend(stranded_duty(conditions, key));
    }
    duties.extend(conditions.units.iter().filter_map(|process| orphan_process_duty(conditions, process)));
    for (key, guid) in on_drained(state) {
        let condition =
            format!("instance {} of {key} is on a drained node, and is not moved", short_guid(guid));
        duties.push(Duty::new(AT_ONCE, condition));
    }
    duties.extend(state.records().filter_map(|record| restart_duty(conditions, record.incarnation.node)));
    duties
}

/// Returns what must happen next to an instance in its phase, and by when; `None` if nothing is due.
fn record_duty(conditions: &Conditions, key: &ActualKey, actual: &ActualRecord) -> Option<Duty> {
    match &actual.phase {
        InstancePhase::Unclaimed { placement_error } if placement_error.is_empty() => {
            Some(Duty::new(FIRST_AUCTION_WITHIN, format!("{key} waits for an auction")))
        }
        InstancePhase::Unclaimed { .. } => {
            if conditions.may_suspend_moves() || !has_room(&conditions.state, key) {
                return None;
            }
            Some(Duty::new(NEXT_AUCTION_WITHIN, format!("{key} has no node, although one has room for it")))
        }
        InstancePhase::Crashed => {
            let wait = Restarts::of(actual).wait(actual.crash_count)?;
            let condition =
                format!("{key} has waited {wait:?} after crash {}, and stays down", actual.crash_count);
            let is_due = actual.since.after(wait) <= conditions.log_time;
            is_due.then(|| Duty::new(AT_ONCE, condition))
        }
        InstancePhase::Claimed { instance, .. } | InstancePhase::Running { instance, .. } => {
            let (within, condition) = placed_instance_deadline(conditions, key, actual, *instance)?;
            let guid = short_guid(instance.instance_guid);
            let node = instance.cell.node;
            Some(Duty::new(within, format!("instance {guid} of {key} on node {node} {condition}")))
        }
    }
}

/// Returns the deadline and the condition that must end for a placed instance; `None` if nothing is due.
fn placed_instance_deadline(
    conditions: &Conditions,
    key: &ActualKey,
    actual: &ActualRecord,
    instance: InstanceKey,
) -> Option<(Duration, &'static str)> {
    let state = &conditions.state;
    // An instance with a pin or with data may wait for a cell that is only unreachable.
    let may_wait = actual.bindings.is_some() && state.lrps.cell_of(instance.cell).is_some();
    if !state.lrps.is_present(instance.cell) && !may_wait {
        return Some((AT_ONCE, "has lost its cell, and is not replaced"));
    }
    if !conditions.is_working(instance.cell) {
        return None;
    }
    if actual.stopping().is_some() {
        return Some((stop_time(state, key), "has to stop, but its node reports no end"));
    }
    if !has_one_process(state, key, actual) {
        return None;
    }
    let id = UnitId::Instance(instance.instance_guid);
    let has_process = conditions.units.iter().any(|process| process.unit.id() == id);
    // A new instance may have to wait until the previous user of its volume or its port has stopped.
    let predecessor_stop_time =
        if actual.bindings.is_some() { stop_time(state, key) } else { Duration::ZERO };
    match (actual.is_running(), has_process) {
        (false, false) => Some((PULLED_WITHIN + predecessor_stop_time, "is placed, but has no process")),
        (false, true) => Some((AT_ONCE, "has a process and no health check, but does not count as healthy")),
        (true, false) => Some((AT_ONCE, "counts as healthy, but has no process")),
        (true, true) => None,
    }
}

/// Returns a duty if an instance is still stranded although its node works again. The node must either keep the
/// instance or stop it.
fn stranded_duty(conditions: &Conditions, key: &ActualKey) -> Option<Duty> {
    let node = conditions.state.lrps.stranded(key)?.instance()?.cell.node;
    let condition = || format!("node {node} is back, but its instance of {key} counts as unreachable");
    conditions.is_node_working(node).then(|| Duty::new(AT_ONCE, condition()))
}

/// Returns the duty of a working node to stop a process whose instance has no record any more.
fn orphan_process_duty(conditions: &Conditions, process: &UnitProcess) -> Option<Duty> {
    let Unit::Instance { key, instance } = &process.unit else { return None };
    let lrps = &conditions.state.lrps;
    let records = lrps.group(key).into_iter().flat_map(Group::records).map(|(_, actual)| actual);
    let mut instances = records.chain(lrps.stranded(key)).filter_map(|actual| actual.instance());
    let has_record = instances.any(|known| known.instance_guid == instance.instance_guid);
    let is_due = !has_record && conditions.is_node_working(NodeId(process.node));
    is_due.then(|| Duty::new(stop_time(&conditions.state, key), format!("{process} runs, but has no record")))
}

fn restart_duty(conditions: &Conditions, node: NodeId) -> Option<Duty> {
    let Restart::Away { until, .. } = conditions.state.lrps.restart_of(node)? else { return None };
    let condition = || format!("node {node} has not returned from its restart, and the cluster still waits");
    let is_overdue = *until <= conditions.log_time;
    is_overdue.then(|| Duty::new(AT_ONCE, condition()))
}

/// Returns the longest time from a stop request to SIGKILL. This is at least the default time, because an instance may
/// still run under the default rules.
fn stop_time(state: &State, key: &ActualKey) -> Duration {
    let own = state.lrps.rollout(key.guid.as_str()).map(|rollout| rollout.rules).unwrap_or_default();
    let time = |rules: Rules| Duration::from_millis(rules.stop_after_ms + rules.stop_within_ms);
    time(own).max(time(Rules::default()))
}
