//! The actors of a node. Each compares the replicated state with its own work, and starts or stops the
//! difference.
//!
//! * On every node: [`owner`] has a [`request`] actor for each request with work for this node. A request
//!   actor has a [`sequence`] actor for each sequence with running tries or waiting retries. On a cell,
//!   `cell` runs the instances and tasks. `budget` reports how much state the node can hold.
//! * On the leader, for one term: [`liveness`], [`auctioneer`], [`converger`], [`resolver`], [`scheduler`] and [`steward`],
//!   started by `leadership`.
//! * For all of them: `tools`; `alarm`, which ends them together; `mailbox` and `state_changes`, which wake
//!   them; `log_clock`; `proposals`.

mod alarm;
pub mod auctioneer;
mod budget;
mod cell;
pub mod converger;
mod leadership;
pub mod liveness;
mod log_clock;
mod mailbox;
pub mod owner;
mod proposals;
pub mod request;
pub mod resolver;
pub mod scheduler;
pub mod sequence;
mod state_changes;
pub mod steward;
mod tools;

use actix::Actor;
use futures::future::{FutureExt, join, pending};

use self::state_changes::StateChanges;
pub use self::{
    alarm::Alarm,
    tools::{BackupFirst, Tools},
};

/// Runs the actors of a node until it stops, or until one of them panics: the others would wait for it. Call
/// it inside the node's `LocalSet`, after the executor has begun the incarnation.
pub async fn run(tools: Tools) {
    let alarm = tools.alarm.clone();
    let changes = StateChanges::of(&tools.cluster);
    let leading = leadership::run(tools.clone(), changes.clone());
    let cell = tools.cell.clone().map(|cell| cell::Cell::new(tools.clone(), changes, cell).start());
    let reported = budget::report(tools.cluster.clone(), tools.state_bytes_max).then(|()| pending::<()>());
    let all = join(leading, owner::run(tools));
    tokio::select! {
        _ = all => {}
        () = reported => {}
        () = alarm.rings() => tracing::error!("bug: an actor panicked: stopping all actors of this node"),
    }
    drop(cell);
}
