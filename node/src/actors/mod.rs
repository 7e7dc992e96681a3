//! The actors of a node. Each compares the replicated state with its own work, and starts or stops the
//! difference.
//!
//! * On every machine: [`host`] runs the instances, tasks and tries of its assignment.
//! * On every server: [`owner`] runs the requests that it owns. `budget`, `disk` and `name` report facts about it.
//! * Below both: a [`sequence`] actor runs tries and waits for retries.
//! * On the leader, for one term: those in [`leader`].
//! * To other systems: [`callbacks`] of tasks, `traces` of requests, and the `forwarding` of logs. Both use `collector`.
//! * For all of them: `tools` and `log_clock`; `alarm` ends them together; `mailbox` and `state_changes` wake them.

mod alarm;
mod budget;
pub mod callbacks;
mod collector;
mod disk;
pub(crate) mod forwarding;
pub mod host;
pub mod leader;
mod log_clock;
mod mailbox;
mod name;
pub mod owner;
pub mod sequence;
mod state_changes;
mod tools;
pub(crate) mod traces;

use std::sync::Arc;

use actix::Actor;
use futures::future::{LocalBoxFuture, join3, join4};

pub use self::{
    alarm::Alarm,
    tools::{BackupFirst, Tools},
};
use self::{host::HostTools, owner::Owner, state_changes::StateChanges};
use crate::net::link::ServerLink;

/// Runs the actors of a server until it stops, or until one of them panics: the others would wait for it. Call
/// it inside the node's `LocalSet`, after the executor has begun the incarnation.
#[inline(never)]
pub fn run(tools: Tools) -> LocalBoxFuture<'static, ()> {
    Box::pin(run_all(tools))
}

/// Runs the leader's actors, the owner and the host, and reports this node's name, budget and disk to the cluster.
async fn run_all(tools: Tools) {
    let alarm = tools.alarm.clone();
    let changes = StateChanges::of(&tools.cluster);
    let leading = leader::run(tools.clone(), changes);
    let cluster = tools.cluster.clone();
    let keys = tools.secret_keys.clone();
    let entropy = tools.entropy.clone();
    let link = Arc::new(ServerLink::new(cluster, keys, tools.blobs.clone(), entropy));
    let host = HostTools {
        link: link.clone(),
        executor: tools.executor.clone(),
        jobs: tools.jobs.clone(),
        clock: tools.clock.clone(),
        cell: tools.cell.clone(),
        alarm: alarm.clone(),
    };
    let owner = Owner::new(host.clone(), tools.clone(), link.clone()).start();
    let name_proposal = name::propose(tools.cluster.clone(), tools.name.clone());
    let reports = join3(
        name_proposal,
        budget::report(tools.cluster.clone(), tools.state_bytes_max),
        disk::report(&tools),
    );
    let actors = join4(
        leading,
        link.follow(),
        owner::wake(&owner, &tools.cluster),
        host::run_with_owner(host, Some(&owner)),
    );
    tokio::select! {
        _ = actors => {}
        _ = reports => {}
        () = alarm.wait_for_panic() => tracing::error!("bug: an actor panicked: stopping all actors of this node"),
    }
}
