//! The cluster forgets a worker only if an operator has removed it, if it has not started within an hour, or if it has
//! been lost for `forget_after_hours`. Only an operator gives up its volumes.

use std::time::Duration;

use capstan_model::{
    cluster::workers::Worker,
    ids::NodeId,
    machine::{event::Event, state::State},
};

use crate::{Committed, Invariant, verdicts::judged};

const STARTS_WITHIN: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(crate) struct WorkersAreForgottenByRule;

impl Invariant for WorkersAreForgottenByRule {
    fn name(&self) -> &'static str {
        "a worker is forgotten only after its removal, or after forget_after_hours if it has no volume"
    }

    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        for event in &committed.events {
            let Event::WorkerChanged { node, new_value: None } = event else { continue };
            let Some(worker) = committed.before.workers.get(*node) else { continue };
            judged();
            if !worker.is_leaving && !is_removed(committed, *node) {
                check_may_forget(committed, *node, worker)
                    .map_err(|violation| format!("node {node} is forgotten, {violation}"))?;
            }
        }
        Ok(())
    }
}

/// Whether this entry marks the worker as leaving, which means that an operator has removed it.
fn is_removed(committed: &Committed, worker: NodeId) -> bool {
    committed.events.iter().any(|event| match event {
        Event::WorkerChanged { node, new_value: Some(new_value) } => *node == worker && new_value.is_leaving,
        _ => false,
    })
}

/// Fails if it is too early to forget a worker that no operator has removed, or if it has a volume.
fn check_may_forget(
    Committed { before, after, .. }: &Committed,
    node: NodeId,
    worker: &Worker,
) -> Result<(), String> {
    let Some(since) = worker.absent_since else { return Err("although it is not lost".to_owned()) };
    let absent_for = after.log_time().since(since);
    let has_started = worker.record.is_some();
    // Another command of the entry may have changed the setting or the volumes.
    let wait = |state: &State| {
        if has_started { state.settings.forget_after() } else { Some(STARTS_WITHIN) }
    };
    if [before, after].into_iter().filter_map(wait).all(|wait| absent_for < wait) {
        return Err(format!("although it has been away for only {absent_for:.0?}"));
    }
    let volume = before
        .volumes
        .would_be_lost_with(node)
        .find(|name| after.volumes.would_be_lost_with(node).any(|kept| kept == *name));
    match volume {
        Some(name) if has_started => Err(format!("although it has the volume {name}")),
        _ => Ok(()),
    }
}
