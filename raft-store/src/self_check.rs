//! A node's checks of its disk, its clock and its Raft task.

use std::{sync::Arc, time::Duration};

use capstan_types::doctor::FSYNC_HANGS_AFTER;
use openraft::{async_runtime::WatchReceiver as _, errors::Fatal};

use crate::{cluster::NodeCore, ports::FatalSink};

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Refuses clients and hands leadership over while the disk is nearly full.
pub(crate) async fn watch_disk(shared: Arc<NodeCore>) {
    loop {
        // Transfers to unreachable nodes hold snapshots, which take disk space.
        shared.outgoing.drop_idle_transfers();
        match shared.store.space() {
            Ok(space) => {
                let nearly_full = space.is_low();
                if nearly_full != shared.sequencer.disk_nearly_full() {
                    capstan_model::sometimes!("disk has room again", !nearly_full);
                    let message = if nearly_full {
                        "the disk is nearly full: as leader, this node refuses client writes"
                    } else {
                        "the disk has enough free space again"
                    };
                    tracing::warn!(free_bytes = space.free, reserve_bytes = space.reserve(), "{message}");
                }
                shared.sequencer.set_disk_nearly_full(nearly_full);
                if nearly_full {
                    shared.hand_over("this node's disk is nearly full").await;
                }
            }
            Err(error) => tracing::warn!(%error, "cannot read the free disk space"),
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

/// Notices a write or an fsync that does not return, as on a lost network disk. The other disks would commit all writes,
/// so the cluster would seem whole until it loses a second node. This node hands leadership over, and stops its heartbeats.
pub(crate) async fn watch_syncs(shared: Arc<NodeCore>) {
    let mut previous_oldest = None;
    // Checks are counted instead of time, because the whole process may have been paused.
    let mut pending_for = Duration::ZERO;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let oldest = shared.store.meter().oldest_pending_call();
        let is_still_pending = oldest.is_some() && oldest == previous_oldest;
        pending_for = if is_still_pending { pending_for + CHECK_EVERY } else { Duration::ZERO };
        previous_oldest = oldest;

        let hangs = pending_for >= FSYNC_HANGS_AFTER;
        if hangs != shared.heartbeats.disk_hang().is_some() {
            capstan_model::sometimes!("a disk hangs", hangs);
            let message =
                if hangs { "the disk hangs: this node counts as down" } else { "the disk responds again" };
            tracing::warn!("{message}");
        }
        shared.heartbeats.set_disk_hang(hangs.then_some(pending_for));
        if hangs {
            shared.hand_over("this node's disk hangs").await;
        }
    }
}

/// Hands leadership over while the clock of this node is far from the median.
pub(crate) async fn watch_clock(shared: Arc<NodeCore>) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if !shared.heartbeats.clock_sane() {
            shared.hand_over("this node's clock is far from the median").await;
        }
    }
}

/// Stops the node when Raft has died.
pub(crate) async fn watch_raft(shared: Arc<NodeCore>, fatal: Arc<dyn FatalSink>) {
    // When Raft ends, it puts the reason into its metrics and then drops all senders. The vote changes least often.
    let mut vote = shared.raft.watch_vote_progress();
    while vote.changed().await.is_ok() {}
    let fatal_error = shared.raft.metrics().borrow_watched().running_state.as_ref().err().cloned();
    match fatal_error {
        // A closed outbox means an orderly shutdown. `Stopped` alone does not: Raft also reports it when the task of
        // the state machine has died.
        Some(Fatal::Stopped) | None if shared.outbox.is_closed() => {}
        Some(error) => fatal.fatal(&format!("raft has stopped: {error}")),
        None => fatal.fatal("raft has stopped unexpectedly"),
    }
}
