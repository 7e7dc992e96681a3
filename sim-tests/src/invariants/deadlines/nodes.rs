//! The deadlines of `docs/operations/staying-up.md` and `nodes.md`.

use std::time::Duration;

use capstan_model::{
    cluster::{
        members::{PresentMember, Role},
        nodes::NodeRecord,
        workers::Worker,
    },
    ids::{Incarnation, NodeId},
    machine::{state::State, versions},
    requests::placement::adoption::Adoption,
};

use super::{AT_ONCE, Duty};
use crate::world::Conditions;

/// The instances of a server move after this many heartbeats, and after this time at the earliest.
const MISSED_HEARTBEATS: u32 = 6;
const SILENT_AFTER_MIN: Duration = Duration::from_secs(3);
/// A learner gets a vote only after it has reported for this time.
const STEADY_MIN: Duration = Duration::from_secs(10);

pub(super) fn duties(conditions: &Conditions) -> Vec<Duty> {
    let mut duties = Vec::new();
    for record in conditions.state.records() {
        duties.extend(silent_node_duties(conditions, record));
    }
    duties.extend(
        conditions
            .healthy
            .iter()
            .filter_map(|incarnation| healthy_node_duty(&conditions.state, *incarnation)),
    );
    duties.extend(
        conditions.state.workers.iter().filter_map(|(node, worker)| worker_duty(conditions, node, worker)),
    );
    duties.extend(silent_voter_duty(conditions));
    duties.extend(removed_volume_duties(conditions));
    duties
}

/// Returns the duties about a node that sends nothing: the cluster must mark its cell as unreachable, and declare it
/// lost. A worker has none while the cluster may suspend moves.
fn silent_node_duties(conditions: &Conditions, record: &NodeRecord) -> Vec<Duty> {
    let node = record.incarnation.node;
    let is_worker = conditions.state.is_worker(node);
    let worker_timing = conditions.timing.workers();
    let Some(since) = conditions.silent.get(&node.0) else { return Vec::new() };
    let may_be_braked = is_worker && conditions.may_suspend_moves();
    if record.lost || may_be_braked {
        return Vec::new();
    }
    let (silent_after, lost_after) = if is_worker {
        // The brake of an earlier outage may still hold while workers return.
        let brake_time = worker_timing.unreachable_after();
        (2 * worker_timing.silent_after() + brake_time, worker_timing.lost_after + brake_time)
    } else {
        (
            SILENT_AFTER_MIN.max(MISSED_HEARTBEATS * conditions.timing.node_heartbeat),
            conditions.timing.owner_lost_after,
        )
    };
    let silence = format!("node {node} has sent nothing since {since:.1?}");
    let mut duties = vec![Duty::new(lost_after, format!("{silence}, and is not declared lost"))];
    if conditions.state.lrps.cell_of(record.incarnation).is_some_and(|cell| !cell.silent) {
        duties.push(Duty::new(silent_after, format!("{silence}, and its cell counts as reachable")));
    }
    duties
}

/// Returns a duty if the state does not yet show a connected node as admitted, with its work adopted and a reachable
/// cell. Nodes that are unknown, revoked, leaving or lost have none.
fn healthy_node_duty(state: &State, incarnation: Incarnation) -> Option<Duty> {
    let node = incarnation.node;
    let is_revoked = state.workers.get(node).is_some_and(|worker| worker.is_revoked);
    if !state.is_known(node) || is_revoked {
        return None;
    }
    let record = state.record(node).filter(|record| record.incarnation == incarnation);
    let lack = match (record, state.lrps.cell_of(incarnation)) {
        (None, _) => "is not admitted",
        (Some(record), _) if record.leaving || record.lost => return None,
        (Some(record), _) if record.awaits_adoption() => "has not adopted the work of its guardian",
        (_, None) => "has no cell",
        (_, Some(cell)) if cell.silent => "its cell counts as unreachable",
        _ => return None,
    };
    Some(Duty::new(AT_ONCE, format!("node {node} is connected, but {lack}")))
}

/// Returns a duty if the cluster should have forgotten a worker without work: one that was removed, or one without
/// volumes that has been absent for `forget_after_hours`.
fn worker_duty(conditions: &Conditions, node: NodeId, worker: &Worker) -> Option<Duty> {
    let state = &conditions.state;
    if worker.record.as_ref().is_some_and(|record| has_work(state, record.incarnation)) {
        return None;
    }
    if worker.is_leaving {
        return Some(Duty::new(
            AT_ONCE,
            format!("node {node} was removed and has no work, but is still listed"),
        ));
    }
    let due = worker.absent_since?.after(state.settings.forget_after()?);
    let has_volumes = state.volumes.would_be_lost_with(node).next().is_some();
    if worker.record.is_none() || has_volumes {
        return None;
    }
    let is_due = due <= conditions.wall?;
    is_due.then(|| {
        Duty::new(AT_ONCE, format!("node {node} was lost for forget_after_hours, but is still listed"))
    })
}

/// Whether a worker has steps, workspaces, instances or tasks, or still has to adopt the work of an earlier
/// incarnation.
fn has_work(state: &State, worker: Incarnation) -> bool {
    let has_steps = state.requests.is_host(worker) || has_workspaces(state, worker);
    let mut cells = state.lrps.cell_on(worker.node).map(|cell| cell.incarnation).into_iter().chain([worker]);
    let has_units = cells.any(|cell| state.used(cell).containers > 0);
    has_steps || has_units || state.adoption(worker) == Some(Adoption::Required)
}

/// From version 7 on, the workspaces of a lost worker count only while the cluster waits for its return.
fn has_workspaces(state: &State, worker: Incarnation) -> bool {
    let is_lost = state.record(worker.node).is_some_and(|record| record.lost);
    if is_lost && state.allows(versions::V7) {
        return state.detached().iter().any(|work| work.host == worker);
    }
    state.workspaces_of(worker).next().is_some()
}

/// Returns a duty if a voter is unreachable and a learner could take its vote. There is none during a change of voters,
/// or while the wall clocks disagree, because a node with a wrong clock cannot take a vote.
fn silent_voter_duty(conditions: &Conditions) -> Option<Duty> {
    let ([voters], Some(_)) = (conditions.voters.as_slice(), conditions.wall) else { return None };
    let state = &conditions.state;
    let (voter, since) = conditions.silent.iter().find(|(node, _)| voters.contains(*node))?;
    let is_replaced = |node: NodeId| state.members.present().any(|(_, heir)| heir.replaces == Some(node));
    let can_vote = |(node, member): &(NodeId, &PresentMember)| {
        let is_available =
            conditions.is_node_working(*node) && state.record(*node).is_some_and(NodeRecord::is_available);
        !voters.contains(&node.0) && member.role == Role::Any && is_available && !is_replaced(*node)
    };
    let (learner, _) = state.members.present().find(can_vote)?;
    let condition =
        format!("node {voter} has sent nothing since {since:.1?}, and node {learner} lacks its vote");
    Some(Duty::new(state.settings.voter_silence_max() + STEADY_MIN, condition))
}

fn removed_volume_duties(conditions: &Conditions) -> impl Iterator<Item = Duty> {
    let removed = conditions.state.volumes.iter().filter(|(_, volume)| volume.is_removing);
    let reachable = removed.filter(|(_, volume)| conditions.is_node_working(volume.node));
    reachable.map(|(name, volume)| {
        Duty::new(AT_ONCE, format!("the volume {name} was removed, but node {} still has it", volume.node))
    })
}
