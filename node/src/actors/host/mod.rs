//! Runs the work that the cluster gives to this machine: instances, tasks and placed tries. A worker has no other
//! actors.
//!
//! Without changes nothing here wakes up, so one process can hold thousands of hosts.

mod adoption;
pub(super) mod cell;
pub(super) mod placed;

use std::{sync::Arc, time::Duration};

use actix::{Actor, Addr};
use capstan_model::{buggify, mutant, sometimes};
use capstan_raft_store::ports::Clock;
use futures::future::OptionFuture;
use tokio::sync::broadcast::error::RecvError;

use self::{
    cell::{Cell, CellMessage},
    placed::PlacedJobs,
};
use super::{
    Alarm,
    owner::{Owner, OwnerMessage},
};
use crate::{
    net::link::Link,
    work::{
        cell::CellTools,
        executor::{ExecEvent, Executor, Outcome, ProcessKey, ProcessStatus, TryKey},
        jobs::JobTypes,
    },
};

/// The delay of late ends in simulations.
const LATE_BY: Duration = Duration::from_millis(50);

/// The dependencies of the actors that run work.
#[derive(Clone)]
pub struct HostTools {
    pub link: Arc<dyn Link>,
    pub executor: Arc<dyn Executor>,
    pub jobs: JobTypes,
    /// For waits, and for the times in reports.
    pub clock: Arc<dyn Clock>,
    /// `None` if this machine is not a cell.
    pub cell: Option<CellTools>,
    /// Ends all actors when one of them panics.
    pub alarm: Alarm,
}

/// Runs the actors of a worker until its guardian or its link is gone, or until one of them panics. Call it inside
/// a `LocalSet`, after the executor has begun the incarnation.
pub async fn run(tools: HostTools) {
    let alarm = tools.alarm.clone();
    tokio::select! {
        biased;
        () = run_with_owner(tools, None) => {}
        () = alarm.wait_for_panic() => tracing::error!("bug: an actor panicked: stopping all actors of this node"),
    }
}

/// Runs the actors of a host. On a server, `owner` gets the ends of the tries that are not placed.
pub(super) async fn run_with_owner(tools: HostTools, owner: Option<&Addr<Owner>>) {
    let serving = tools.cell.as_ref().map(|cell| cell.drivers.serve_containers(Arc::clone(&tools.link)));
    let serving = async {
        OptionFuture::from(serving).await;
        // Only the end of `dispatch` may end the actors.
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = dispatch(tools, owner) => {}
        () = serving => {}
    }
}

/// Passes changes of the assignment, and ends of processes, to the actors that they concern.
async fn dispatch(tools: HostTools, owner: Option<&Addr<Owner>>) {
    let mut changes = tools.link.changes();
    let mut events = tools.executor.events();
    let cell = tools.cell.clone().map(|cell| Cell::new(&tools, cell).start());
    let link = Arc::clone(&tools.link);
    let executor = Arc::clone(&tools.executor);
    let mut placed = PlacedJobs::new(tools);
    changes.mark_changed();
    loop {
        tokio::select! {
            biased;
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
                placed.reconcile(link.assignment());
                if let Some(cell) = &cell {
                    // A full mailbox may drop this message, because the queued ones make the cell reconcile too.
                    drop(cell.try_send(CellMessage::AssignmentChanged));
                }
            }
            event = events.recv() => {
                let Some(ended) = ended_tries(event, &*executor).await else { return };
                for (key, outcome) in ended {
                    let is_placed = placed.route_end(key, &outcome);
                    if is_placed {
                        continue;
                    }
                    match owner {
                        Some(owner) => drop(owner.send(OwnerMessage::Ended(key, outcome)).await),
                        // The cluster no longer wants it, and would refuse its report.
                        None => executor.forget(ProcessKey::Try(key)),
                    }
                }
            }
        }
    }
}

/// Returns the tries that have ended according to an event of the executor. If events were missed, reads all ended
/// tries from the executor's register. Returns `None` if the guardian is gone.
async fn ended_tries(
    event: Result<ExecEvent, RecvError>,
    executor: &dyn Executor,
) -> Option<Vec<(TryKey, Arc<Outcome>)>> {
    if buggify!("buggify: ends of processes are heard late") {
        tokio::time::sleep(LATE_BY).await;
    }
    match event {
        Ok(ExecEvent::Ended { key: ProcessKey::Try(key), outcome }) => Some(vec![(key, outcome)]),
        Ok(ExecEvent::Ended { key: ProcessKey::Call(_), .. }) => Some(vec![]),
        Err(RecvError::Lagged(missed)) => {
            mutant!("missed-ends-ignored", return Some(vec![]));
            sometimes!("ends of processes are missed");
            tracing::warn!(missed, "missed the ends of processes: reading them from the register");
            let register = executor.register().await.unwrap_or_default();
            let ended = register.into_iter().filter_map(|entry| match (entry.key, entry.status) {
                (ProcessKey::Try(key), ProcessStatus::Ended(outcome)) => Some((key, outcome)),
                _ => None,
            });
            Some(ended.collect())
        }
        Ok(ExecEvent::Gone) | Err(RecvError::Closed) => None,
    }
}
