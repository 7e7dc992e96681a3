//! Decides on commands about workers.

use std::{sync::Arc, time::Duration};

use super::{AdmitWorker, InviteWorkers, Worker, WorkersCommand, live::ForgetReason};
use crate::{
    cluster::{
        labels::{self, Labels},
        members::{self, Invite, MembersEvent, plan::STARTS_WITHIN},
        nodes,
    },
    ids::NodeId,
    machine::{
        command::NodeJoined,
        event::Event,
        rejection::{Rejection, check_size},
        reply::{CommandOutput, Decision},
        state::State,
    },
    processes::{lrp::restart, volumes},
    time::Timestamp,
};

/// The most workers, including lost ones.
pub const WORKERS_MAX: usize = 20_000;
/// The most bytes of the addresses and job types that a worker reports.
const FACTS_BYTES_MAX: usize = 16 * 1024;
/// The most workers that one command forgets.
const FORGOTTEN_MAX: usize = 256;

pub(crate) fn handle(state: &State, at: Timestamp, command: &WorkersCommand) -> Decision {
    let events = match command {
        WorkersCommand::Invite(invite) => return self::invite(state, at, invite),
        WorkersCommand::Admit(admit) => return self::admit(state, at, admit),
        WorkersCommand::Joined { joined, newest } => join(state, joined, *newest)?,
        WorkersCommand::Remove { node, revoke, lose_volumes } => {
            remove(state, *node, *revoke, *lose_volumes)?
        }
        WorkersCommand::Forget => {
            to_forget(state, at).take(FORGOTTEN_MAX).flat_map(|node| forget(state, node)).collect()
        }
        WorkersCommand::SetLabels(set) => labels::set(state, set)?,
        WorkersCommand::NameServer { node, name } => labels::name_server(state, *node, name)?,
    };
    Ok((CommandOutput::Done, events))
}

fn invite(state: &State, at: Timestamp, invite: &InviteWorkers) -> Decision {
    let InviteWorkers { id, hash, lifetime_secs, uses, ref terms } = *invite;
    labels::check_labels(&terms.labels)?;
    let invite = Invite { id, hash, lifetime_secs, uses, learner: false, replaces: None };
    members::invite(state, at, &invite, Some(terms.clone()))
}

/// Makes a machine a worker. One that asks again after a lost response gets its node id again, as a server does.
fn admit(state: &State, at: Timestamp, admit: &AdmitWorker) -> Decision {
    match state.workers.by_key(admit.key) {
        Some((node, worker)) if worker.is_revoked => return Err(Rejection::RemovedMember { node }),
        Some((node, _)) => {
            sometimes!("a worker asks again to join and keeps its node id");
            return Ok((CommandOutput::Admitted { node }, vec![]));
        }
        None if state.members.with_key(admit.key).is_some() => return Err(Rejection::OtherKind),
        None => {}
    }

    let invitation = state.members.admitting(admit.invitation, admit.hash, at)?;
    let terms = invitation.worker.as_ref().ok_or(Rejection::OtherKind)?;
    if state.workers.len() >= WORKERS_MAX {
        return Err(Rejection::too_many("workers", WORKERS_MAX));
    }

    let node = members::free_id(state)?;
    let worker = Worker {
        key: admit.key,
        newest: admit.newest,
        is_leaving: false,
        is_revoked: false,
        absent_since: Some(at),
        record: None,
    };
    let name = labels::free_name(state, node, &admit.name);
    let labels = Labels { name, is_reserved: terms.is_reserved, values: terms.labels.clone() };
    let events = vec![
        changed(node, worker),
        Event::LabelsChanged { node, new_value: Some(Arc::new(labels)) },
        Event::Members(MembersEvent::InvitationChanged(Arc::new(invitation.used(at)))),
    ];
    Ok((CommandOutput::Admitted { node }, events))
}

/// Records a new incarnation of a worker, and the newest cluster version that its binary knows. It bounds and sorts
/// what the worker reports, because the worker may lie.
fn join(state: &State, joined: &NodeJoined, newest_version: u32) -> Result<Vec<Event>, Rejection> {
    let worker = find(state, joined.node())?;
    let facts = format!("{}{}{}", joined.peer_address, joined.http_address, joined.job_types.join(" "));
    check_size("the description of a worker", &facts, FACTS_BYTES_MAX)?;
    let mut joined = joined.clone();
    joined.job_types.sort();
    let mut events = nodes::join(state, &joined)?;
    let is_new_incarnation = !events.is_empty();
    if is_new_incarnation && worker.newest != newest_version {
        events.insert(0, changed(joined.node(), Worker { newest: newest_version, ..worker.clone() }));
    }
    Ok(events)
}

/// Marks a worker as leaving, and drains it. Repeats change nothing, also after the worker was forgotten.
fn remove(state: &State, node: NodeId, revoke: bool, lose_volumes: bool) -> Result<Vec<Event>, Rejection> {
    if state.is_gone(node) {
        return Ok(vec![]);
    }
    let worker = find(state, node)?;
    if !lose_volumes && !worker.is_leaving {
        volumes::check_no_volumes_on(state, node)?;
    }
    let leaving = Worker { is_leaving: true, is_revoked: worker.is_revoked || revoke, ..worker.clone() };
    let mut events = if leaving == *worker { vec![] } else { vec![changed(node, leaving)] };
    let hold_alerts_secs = None;
    // Ignore the error: a worker that has never started has nothing to drain.
    events.extend(nodes::drain(state, state.log_time(), node, hold_alerts_secs).unwrap_or_default());
    if revoke && mutant!("revoke-ends-at-once") {
        events.extend(worker.record.iter().flat_map(|record| nodes::end(state, record)));
    }
    Ok(events)
}

/// Returns the workers that the cluster may forget at the time `at`. Such a worker has no work left, and was removed,
/// did not start in time, or has been lost for longer than the setting `forget_after_hours`.
pub fn to_forget(state: &State, at: Timestamp) -> impl Iterator<Item = NodeId> {
    let overdue = move |reason, wait: Option<Duration>| {
        let is_due = move |since| wait.is_some_and(|wait| state.has_waited(since, wait, at));
        state.workers.forgettable(reason).take_while(move |(since, _)| is_due(*since))
    };
    // Never forget a lost worker with volumes automatically: an operator has to accept their loss.
    let lost = overdue(ForgetReason::Lost, state.settings.forget_after())
        .filter(|(_, node)| state.volumes.would_be_lost_with(*node).next().is_none());
    let leaving = state.workers.forgettable(ForgetReason::Leaving);
    let not_started = overdue(ForgetReason::NotStarted, Some(STARTS_WITHIN));
    let is_idle =
        |node: &NodeId| state.record(*node).is_none_or(|record| !state.has_work(record.incarnation));
    leaving.chain(not_started).chain(lost).map(|(_, node)| node).filter(is_idle)
}

/// Returns the events that delete a worker: they end its incarnation and all waits for its return, and remove its
/// labels and its row.
fn forget(state: &State, node: NodeId) -> Vec<Event> {
    sometimes!("a worker is forgotten");
    let mut events = vec![];
    if let Some(record) = state.record(node) {
        // A worker that has handed over its work has left, and is not reported as lost.
        events.extend(nodes::leave(state, record.incarnation).unwrap_or_default());
        events.extend(nodes::end(state, record));
    }
    events.extend(restart::give_up(&state.lrps, node).map(Event::Lrp));
    events.extend(labels::remove(state, node));
    events.push(Event::WorkerChanged { node, new_value: None });
    events
}

fn find(state: &State, node: NodeId) -> Result<&Worker, Rejection> {
    state.workers.get(node).ok_or(Rejection::NoSuchNode { node })
}

fn changed(node: NodeId, worker: Worker) -> Event {
    Event::WorkerChanged { node, new_value: Some(Arc::new(worker)) }
}
