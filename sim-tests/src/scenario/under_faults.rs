//! Makes the calls of a scenario under random faults, so that they meet failures that nobody has written down.
//!
//! No expectation of the file counts then: a statement only waits for its result, and the invariants are the judges.
//! The parts overlap, which also combines features that no case combines.

use std::time::Duration;

use capstan_model::cluster::settings::DEFINITIONS;
use futures::future::{join, join_all};
use http::Method;
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, client::Client, read, script::Case};
use crate::{faults, lrps::cleaner, world::World};

/// Follows the usual setup. The leader looks for problems only if a trigger waits for them.
pub(super) const SETUP: &str = "spec alert {triggers: {t: {after: 'problem/*'}}, steps: {a: {sleep: 1s}}}";
/// The time between the starts of two parts.
const PART_INTERVAL: Duration = Duration::from_secs(15);
/// The cases are cut short this long after the start of the last part.
const LAST_PART_MAX: Duration = Duration::from_secs(80);
/// The longest time between the starts of two cases of a part. Later cases may need the variables of earlier ones.
const STAGGER_MAX: Duration = Duration::from_millis(700);
/// The longest wait of a statement.
const STATEMENT_MAX: Duration = Duration::from_secs(30);
/// After the healing, requests get this long to end by themselves, and as long again after a stop.
const REQUESTS_END_WITHIN: Duration = Duration::from_secs(20);

/// The longest time for which a scenario runs under faults.
pub(crate) fn time_under_faults(name: &str) -> Duration {
    time_of(&read(name).unwrap_or_default())
}

fn time_of(parts: &[Vec<Case>]) -> Duration {
    PART_INTERVAL * parts.len().saturating_sub(1) as u32 + LAST_PART_MAX
}

impl Cluster {
    /// Runs all cases without checking their expectations. A part starts every `PART_INTERVAL`, and its cases start
    /// one after the other at random intervals.
    pub(super) async fn play_parts(&self, parts: &[Vec<Case>]) {
        let mut cases = Vec::new();
        for (part, number) in parts.iter().zip(0..) {
            let mut delay = PART_INTERVAL * number;
            for case in part {
                cases.push(self.play(case, delay));
                delay += self.rng.borrow_mut().random_range(STAGGER_MAX / 7..STAGGER_MAX);
            }
        }
        // `clean_up` removes what unfinished cases leave.
        let _ = timeout(time_of(parts), join_all(cases)).await;
    }

    /// Runs the statements of a case after `delay` without checking their results, and then removes its LRPs.
    async fn play(&self, case: &Case, delay: Duration) {
        sleep(delay).await;
        let mut client = Client::new(self, case);
        for (_, statement) in &case.statements {
            // A fault may explain any result.
            drop(timeout(STATEMENT_MAX, client.execute(statement)).await);
        }
        client.remove_lrps().await;
    }
}

/// Undoes what would keep a healed cluster from coming to rest, until this future is dropped.
pub(crate) async fn clean_up(world: World) {
    join(cleaner::clean(world.clone()), end_work(&world)).await;
}

/// Resets the settings, cancels tasks, and ends requests, in rounds and for ever. Requests first get time to end by
/// themselves, are then stopped, and are finally force-stopped.
async fn end_work(world: &World) {
    let start = Instant::now();
    loop {
        // Reset the settings in every round, because a change that had no response may still be committed.
        for definition in DEFINITIONS {
            faults::set_setting(world, definition.default.clone()).await;
        }
        let state = world.machines.oracle.committed_state();
        for task in state.tasks.iter().filter(|task| task.completed().is_none()) {
            cleaner::call(world, Method::POST, &format!("/v1/tasks/{}/cancel", task.guid)).await;
        }
        for root in state.requests.iter().filter(|live| live.root() == live.id()) {
            let path = match start.elapsed() {
                waited if waited < REQUESTS_END_WITHIN => continue,
                waited if waited < 2 * REQUESTS_END_WITHIN => format!("/api/v1/requests/{}/stop", root.id()),
                _ => format!("/cluster/v1/requests/{}/force-stop", root.id()),
            };
            cleaner::call(world, Method::PUT, &path).await;
        }
        sleep(Duration::from_secs(2)).await;
    }
}
