//! The operations of the cluster that have begun, and wait for something.

use std::time::Duration;

use capstan_model::{ids::NodeId, machine::state::State, time::Timestamp};
use capstan_types::{
    cluster::{ClusterWait, ReleaseStage},
    words::{count, duration},
};

use super::{lrps::shapes::placement_error, machines, problems::is_away};

/// The most waits of each kind in a status.
const LISTED_MAX: usize = 20;
const NAMED_MAX: usize = 3;

/// Lists the operations of the cluster that are waiting for something, at most [`LISTED_MAX`] of each kind.
pub(crate) fn all(state: &State, now: Timestamp) -> Vec<ClusterWait> {
    let unavailable =
        state.lrps.unschedulable_cells().map(|cell| cell.node).filter(|node| state.is_worker(*node));
    let nodes = state.members.present().map(|(node, _)| node).chain(unavailable);
    let mut waits = Vec::from_iter(nodes.filter_map(|node| of_node(state, node)).take(LISTED_MAX));
    waits.extend(alert_hold_waits(state, now).take(LISTED_MAX));
    waits.extend(release_waits(state).take(LISTED_MAX));
    waits.extend(backup_job_waits(state, now).take(LISTED_MAX));
    waits.extend(volume_removal_waits(state).take(LISTED_MAX));
    waits
}

/// What the replacement, the removal or the drain of a node waits for.
pub(crate) fn of_node(state: &State, node: NodeId) -> Option<ClusterWait> {
    let name = state.name(node);
    let show = format!("capstan node show {name}");
    if state.is_leaving(node) {
        let operation = format!("the removal of node {name}");
        let reason = remaining_work(state, node)?;
        return Some(wait(operation, reason, show));
    }
    if let Some(replacement) = replacement_wait(state, node) {
        return Some(replacement);
    }
    let is_draining = state.record(node)?.draining && !state.is_held() && !is_away(state, node);
    if !is_draining {
        return None;
    }
    let reason = remaining_work(state, node)?;
    Some(wait(format!("the drain of node {name}"), reason, show))
}

/// What the replacement of a node waits for. `None` if no member replaces it.
fn replacement_wait(state: &State, node: NodeId) -> Option<ClusterWait> {
    let (successor, _) = state.members.present().find(|(_, successor)| successor.replaces == Some(node))?;
    let name = state.name(node);
    let successor_name = state.name(successor);
    let operation = format!("the replacement of node {name} by {successor_name}");
    let volumes: Vec<String> = state.volumes.would_be_lost_with(node).map(ToString::to_string).collect();
    let Some(first_volume) = volumes.first() else {
        let reason = format!("{successor_name} must have all data before {name} leaves");
        return Some(wait(operation, reason, "capstan node ls".to_owned()));
    };
    // Volumes cannot be copied from a node that is unreachable or lost. Their data comes back from a backup.
    let next_command = match is_away(state, node) {
        true => format!("capstan node remove {name} --lost"),
        false => format!("capstan volume move {first_volume} --node {successor_name} --copy"),
    };
    let reason =
        format!("{name} still has {}: {}", count(volumes.len() as u64, "volume"), abbreviated_list(&volumes));
    let mut replacement = wait(operation, reason, next_command);
    replacement.needs_operator = true;
    Some(replacement)
}

/// Describes the work that has yet to leave a node. `None` if the node has only work that stays there.
fn remaining_work(state: &State, node: NodeId) -> Option<String> {
    let incarnation = state.record(node)?.incarnation;
    // Pinned instances stay during a drain, but not when the node is removed.
    let pinned = if state.is_leaving(node) { Vec::new() } else { super::volumes::pinned_to(state, node) };
    let mut reasons = Vec::new();
    let instances =
        state.lrps.on_cell(incarnation).filter(|record| !pinned.contains(&record.key.guid.to_string()));
    let mut moving = Vec::new();
    for record in instances {
        let replacement = state.lrps.group(record.key).and_then(|group| group.instance.as_deref());
        let error = replacement.map(|actual| placement_error(&actual.phase));
        match error.filter(|error| !error.is_empty()) {
            // Only the first instance that cannot be placed is named with its error.
            Some(error) if reasons.is_empty() => {
                reasons.push(format!("{} finds no other node: {error}", record.key.guid));
            }
            _ => moving.push(record.key.guid.to_string()),
        }
    }
    moving.dedup();
    if !moving.is_empty() {
        reasons.push(format!("instances of {} have yet to move", abbreviated_list(&moving)));
    }

    let running = [
        (state.tasks.count_on(incarnation).into(), "task"),
        (machines::jobs(state, incarnation), "job"),
        (state.requests.owned_count(incarnation).into(), "request"),
    ];
    let running = running.into_iter().filter(|(amount, _)| *amount > 0);
    reasons.extend(running.map(|(amount, noun)| format!("it still has {}", count(amount, noun))));

    let other_servers =
        state.members.present().map(|(member, _)| member).filter(|member| *member != node).collect();
    if state.members.is_leaving(node) && state.blobs.awaits_copy_from(node, &other_servers) {
        reasons.push("other servers still copy its images and artifacts".to_owned());
    }
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// The waits for nodes whose drain holds back their alerts.
fn alert_hold_waits(state: &State, now: Timestamp) -> impl Iterator<Item = ClusterWait> {
    let now = state.log_time().max(now);
    state.triggers.held_nodes(now).filter(|(node, _)| state.is_known(*node)).map(move |(node, until)| {
        let name = state.name(node);
        let time_left = duration(Duration::from_secs(until.since(now).as_secs()));
        let reason = format!("its drain holds them back for another {time_left}");
        wait(
            format!("the sending of alerts about node {name}"),
            reason,
            format!("capstan node undrain {name}"),
        )
    })
}

/// Returns a wait for each compose stack with a release in progress, with the reason why it has not finished.
fn release_waits(state: &State) -> impl Iterator<Item = ClusterWait> {
    state.compose.iter().filter_map(|(stack, stored)| {
        let run = stored.run()?;
        let next_command = format!("capstan compose -p {stack} ps");
        let is_unfinished = |guid: &&String| {
            let runs_task = state.tasks.get(guid).is_some_and(|task| task.completed().is_none());
            runs_task || state.lrps.rollout(guid).is_some_and(|rollout| rollout.is_active())
        };
        let unfinished = run.plan.steps.iter().filter(|step| is_unfinished(&&step.guid));
        let unfinished_services: Vec<String> = unfinished.map(|step| step.service.clone()).collect();
        let reason = match run.stage {
            _ if state.is_held() => "the restored cluster is not released yet".to_owned(),
            ReleaseStage::Undoing => "it goes back to the release before it".to_owned(),
            _ if unfinished_services.is_empty() => "its next step has not begun".to_owned(),
            _ => format!("{} must become healthy or complete", abbreviated_list(&unfinished_services)),
        };
        Some(wait(format!("release {} of {stack}", run.number), reason, next_command))
    })
}

fn backup_job_waits(state: &State, now: Timestamp) -> impl Iterator<Item = ClusterWait> {
    state.backups.open_jobs().filter_map(move |job| {
        let operation = format!("the {} of {}", job.kind.name(), job.subject.described());
        Some(wait(operation, job.obstacle(state, now)?, "capstan backup ls".to_owned()))
    })
}

fn volume_removal_waits(state: &State) -> impl Iterator<Item = ClusterWait> {
    let removing =
        state.volumes.iter().filter(|(_, volume)| volume.is_removing && !state.is_gone(volume.node));
    removing.filter(|(_, volume)| is_away(state, volume.node)).map(|(name, volume)| {
        let reason = format!("its node {} is down", state.name(volume.node));
        wait(format!("the removal of volume {name}"), reason, "capstan volume ls".to_owned())
    })
}

fn wait(operation: String, reason: String, next: String) -> ClusterWait {
    let mut wait = ClusterWait::default();
    wait.operation = operation;
    wait.reason = reason;
    wait.next = next;
    wait
}

fn abbreviated_list(names: &[String]) -> String {
    if names.len() <= NAMED_MAX {
        return names.join(", ");
    }
    let more = names.len() - NAMED_MAX;
    format!("{} and {more} more", names[..NAMED_MAX].join(", "))
}
