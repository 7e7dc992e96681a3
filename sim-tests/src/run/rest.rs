//! Once its clients have stopped and all work has ended, a cluster writes nothing more to its log.
//!
//! Heartbeats are not in the log, and neither is the passing of time. So only the first entries of new terms
//! may follow. This check finds an actor that proposes without end, even if its commands change nothing.

use std::time::Duration;

use tokio::time::Instant;

use crate::{probes, world::World};

const NAME: &str = "a cluster without work writes nothing to its log";
/// The time for which the log is watched.
const WATCHED_FOR: Duration = Duration::from_secs(5);
/// More entries than one or two elections need in that time, and fewer than one a second.
const ENTRIES_MAX: usize = 3;
/// A healthy cluster needs a few seconds, until its last tokens have expired.
const RESTS_WITHIN: Duration = Duration::from_secs(60);

/// Whether a healed cluster must be healthy. A node with damaged data may join again and again, and work that
/// has not ended is a violation already.
pub(super) fn must_be_healthy(world: &World) -> bool {
    let is_sound = world.serving().len() == world.machines.net.nodes().len();
    is_sound && world.machines.oracle.violations().is_empty()
}

/// Waits until the log of a healed cluster has come to rest.
pub(super) async fn await_rest(world: &World) {
    let oracle = &world.machines.oracle;
    if probes::excused(NAME, !must_be_healthy(world)) {
        return;
    }
    let start = Instant::now();
    loop {
        let index_before = oracle.committed_state().index();
        tokio::time::sleep(WATCHED_FOR).await;
        let state = oracle.committed_state();
        let new_entries = state.index() - index_before;
        // Instances without a cell are tried again, and so are the callbacks of tasks.
        let waiting = state.lrps.unplaced().count() + state.tasks.len();
        if new_entries <= (ENTRIES_MAX + waiting) as u64 {
            return;
        }
        if start.elapsed() > RESTS_WITHIN {
            let found = format!(
                "{new_entries} entries within {WATCHED_FOR:?}, and {waiting} instances and tasks wait"
            );
            return oracle.violated(NAME, found);
        }
    }
}
