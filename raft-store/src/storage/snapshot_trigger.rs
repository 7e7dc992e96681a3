//! Triggers a snapshot after a number of logged bytes or a time, not after a number of entries.

use std::time::Duration;

use capstan_model::buggify;
use openraft::async_runtime::WatchReceiver as _;

use crate::{storage::Store, timing::Timing, type_config::Raft};

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Triggers Raft's snapshots until the node stops.
pub(crate) async fn run(raft: Raft, store: Store, timing: Timing) {
    let meter = store.meter();
    // The meter starts with the bytes that no snapshot covers, so a restart does not reset the count.
    let mut last = LastSnapshot { bytes: 0, at: tokio::time::Instant::now() };
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let has_new_entries = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.last_applied.map(|id| id.index) > metrics.snapshot.map(|id| id.index)
        };
        let now = LastSnapshot { bytes: meter.bytes_appended(), at: tokio::time::Instant::now() };
        let is_large = now.bytes - last.bytes >= timing.snapshot_bytes;
        let is_old = now.at.duration_since(last.at) >= timing.snapshot_every && now.bytes > last.bytes;
        let is_due = match is_large || is_old {
            true => !buggify!("buggify: a snapshot is taken late"),
            false => buggify!("buggify: a snapshot is taken early"),
        };
        if !is_due || !has_new_entries {
            continue;
        }

        last = now;
        let should_prepare = !buggify!("buggify: a snapshot is not prepared");
        if should_prepare && let Err(error) = store.prepare_snapshot().await {
            tracing::warn!(%error, "cannot flush the state before a snapshot");
        }
        if let Err(error) = raft.trigger().snapshot().await {
            return tracing::debug!(%error, "raft has stopped");
        }
    }
}

struct LastSnapshot {
    bytes: u64,
    at: tokio::time::Instant,
}
