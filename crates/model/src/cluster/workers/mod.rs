//! Workers: machines that run work, but have no Raft log and see only their own work.
//!
//! Workers stay out of [`State::nodes`], the members and the sessions. So Raft refuses them, and scans of the
//! servers stay short. [`State::record`] finds both kinds, and the rules of [`crate::cluster::nodes`] hold for both.
//!
//! 1. An administrator creates an invitation, and a gateway proposes `Admit` for each key that shows it.
//! 2. The leader proposes `Joined` for each incarnation, and `NodeLost` as for a server.
//! 3. An administrator proposes `Remove`, which drains the worker and may revoke its key.
//! 4. The leader proposes `Forget` once the work is gone. No row remains, and the id is never used again.
//!
//! The rows exist from [`crate::machine::versions::V4`] on.

mod command;
mod handle;
mod live;

use std::collections::BTreeSet;

pub(crate) use self::handle::handle;
pub use self::{
    command::{AdmitWorker, InviteWorkers, WorkerTerms, WorkersCommand},
    handle::{WORKERS_MAX, to_forget},
    live::{Worker, Workers},
};
use crate::{
    cluster::labels,
    machine::{
        invariant::{Violation, violation},
        state::State,
    },
};

/// Returns the first invariant of workers and labels that does not hold.
pub(crate) fn check(state: &State) -> Result<(), Violation> {
    check_all(state).map_err(|found| violation("machines have their own ids, keys and names", found))
}

/// Checks the invariants of workers and labels, and describes the first violation.
fn check_all(state: &State) -> Result<(), String> {
    for (node, worker) in state.workers.iter() {
        let is_server = state.nodes.contains_key(&node) || state.members.get(node).is_some();
        let is_drained = worker.record.as_ref().is_none_or(|record| record.draining);
        let faults = [
            (is_server || state.members.with_key(worker.key).is_some(), "is a server too"),
            (state.workers.by_key(worker.key).map(|(found, _)| found) != Some(node), "shares its key"),
            (node > state.workers.highest(), "has an id that would be given again"),
            (state.labels.get(node).is_none(), "has no name"),
            (worker.is_revoked && !worker.is_leaving, "is revoked and stays"),
            (worker.is_leaving && !is_drained, "is leaving and takes work"),
        ];
        if let Some((_, fault)) = faults.iter().find(|(is_faulty, _)| *is_faulty) {
            return Err(format!("worker {node} {fault}"));
        }
    }

    let mut names = BTreeSet::new();
    for (node, row) in state.labels.iter() {
        labels::check_name(&row.name).map_err(|error| error.to_string())?;
        labels::check_labels(&row.values).map_err(|rejection| rejection.to_string())?;
        if !names.insert(&row.name) || !state.is_known(node) {
            return Err(format!("node {node} was removed, or another one has its name {}", row.name));
        }
    }
    Ok(())
}
