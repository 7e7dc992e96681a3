//! Ends the tries and workspaces that no incarnation has [adopted](capstan_model::requests::placement::adoption).
//!
//! When State shows a host as ended, the grace periods of its tries have begun: its lease is over, or its guardian
//! has seen it go. No ended incarnation returns. So any wait that begins later is safe, also that of a deposed leader.

use std::{collections::BTreeMap, time::Duration};

use capstan_model::{
    machine::command::Command,
    mutant,
    requests::placement::adoption::{AdoptionCommand, DetachedWork},
};
use tokio::time::sleep;

use super::proposals;
use crate::actors::Tools;

const POLL_EVERY: Duration = Duration::from_secs(1);

/// Proposes the expiry of each piece of detached work once its guardian has certainly killed it. Runs for one term. The
/// wait begins when this leader first sees the work, so a new leader starts it over.
pub(super) async fn run(tools: Tools) {
    let mut first_seen_at = BTreeMap::<DetachedWork, Duration>::new();
    loop {
        sleep(POLL_EVERY).await;
        let detached = tools.cluster.view().state().detached();
        let now = tools.clock.monotonic();
        first_seen_at = detached
            .into_iter()
            .map(|work| (work, first_seen_at.get(&work).copied().unwrap_or(now)))
            .collect();
        let due = first_seen_at
            .iter()
            .filter(|(work, since)| **since + time_until_killed(work.grace, tools.kill) <= now);
        let commands = due.map(|(work, _)| Command::Adoption(AdoptionCommand::Expire(*work))).collect();
        proposals::commit(&tools.cluster, commands, "the expiry of detached steps").await;
    }
}

/// The time after which a guardian has certainly ended a try. Its clock may be 10 % slow, and this one 10 % fast (ADR
/// 5).
fn time_until_killed(grace: Duration, kill: Duration) -> Duration {
    mutant!("expired-too-soon", return grace / 4);
    (grace + kill) * 11 / 9
}
