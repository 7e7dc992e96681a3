//! The part of the interface for monitoring: the disk of this node, and how far its peers are behind.

use std::{collections::BTreeMap, io, time::Duration};

use capstan_model::ids::NodeId;
use capstan_types::doctor::FSYNC_HANGS_AFTER;

use super::ClusterHandle;
use crate::storage::engine::Space;

/// The name of the metric for the time from a command to its response. The page of metrics describes it.
pub const COMMIT_SECONDS: &str = "capstan_commit_seconds";
/// The name of the metric for the time to apply entries.
pub const APPLY_SECONDS: &str = "capstan_apply_seconds";

impl ClusterHandle {
    /// The room on the file system with this node's data.
    pub fn space(&self) -> io::Result<Space> {
        self.shared.store.space()
    }

    /// Returns the average duration of an fsync of the Raft log. While an fsync hangs, returns how long it has taken
    /// so far. Returns `None` before the first fsync.
    pub fn fsync_time(&self) -> Option<Duration> {
        // Caps the average just below the threshold of a hang, because it stays high long after a hang has ended.
        let usual = self.shared.store.meter().fsync_time();
        let usual = usual.map(|usual| usual.min(FSYNC_HANGS_AFTER - Duration::from_millis(1)));
        self.shared.heartbeats.disk_hang().or(usual)
    }

    /// How often this node has lost its leadership without a handover, within
    /// [`capstan_types::doctor::LOST_TERMS_WINDOW`].
    pub fn lost_terms(&self) -> u64 {
        self.shared.lost_terms.count()
    }

    /// On the leader: the entries that each of its peers lacks.
    pub fn peer_lags(&self) -> BTreeMap<NodeId, u64> {
        self.shared.peer_lags()
    }

    /// On the leader: the peers that have lacked a committed entry for longer than
    /// [`crate::timing::Timing::lag_max`], each with the cause.
    pub fn stalled_peers(&self) -> BTreeMap<NodeId, String> {
        self.shared.stalled_peers()
    }
}
