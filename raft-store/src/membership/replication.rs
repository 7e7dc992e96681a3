//! Whether a node makes progress in the log (`docs/design/adr/0005`).
//!
//! Heartbeats do not show that. They are small and travel towards the leader, so they still pass when a
//! firewall or a wrong MTU drops the appends. Lag is measured in time: one missing entry may place an
//! instance or remove an endpoint.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::ids::NodeId;

use crate::{cluster::NodeCore, peer::PeerError};

/// Recent commit indexes, each with the monotonic time at which this node learned of it. It holds at most one
/// for each heartbeat within [`crate::timing::Timing::lag_max`], and one older.
#[derive(Default)]
pub(crate) struct CommitHistory(VecDeque<(Duration, u64)>);

impl CommitHistory {
    /// Records the commit index if it has advanced. Of the entries older than `lag_max`, keeps only the newest.
    pub(crate) fn record(&mut self, now: Duration, committed: u64, lag_max: Duration) {
        if self.0.back().is_none_or(|(_, newest)| *newest < committed) {
            self.0.push_back((now, committed));
        }
        while self.0.get(1).is_some_and(|(at, _)| now.saturating_sub(*at) > lag_max) {
            self.0.pop_front();
        }
    }

    /// The least time for which the entry after `index` has been committed.
    pub(crate) fn lag(&self, now: Duration, index: u64) -> Duration {
        let missing = self.0.iter().find(|(_, committed)| *committed > index);
        missing.map_or(Duration::ZERO, |(at, _)| now.saturating_sub(*at))
    }
}

/// The last error of each peer that has not begun to take entries since.
#[derive(Default)]
pub(crate) struct SendErrors(Mutex<BTreeMap<NodeId, PeerError>>);

impl SendErrors {
    pub(crate) fn set(&self, peer: NodeId, error: &PeerError) {
        self.lock().insert(peer, error.clone());
    }

    pub(crate) fn clear(&self, peer: NodeId) {
        self.lock().remove(&peer);
    }

    pub(crate) fn get(&self, peer: NodeId) -> Option<PeerError> {
        self.lock().get(&peer).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerError>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl NodeCore {
    /// On the leader: the peers whose logs are behind by more than the limit, each with the cause.
    pub(crate) fn stalled_peers(&self) -> BTreeMap<NodeId, String> {
        let (end, matched) = self.matched();
        let stalled = matched.into_iter().filter(|(_, index)| self.heartbeats.is_behind(*index));
        stalled.map(|(peer, index)| (peer, cause(index, end, self.send_errors.get(peer)))).collect()
    }
}

/// Describes why a peer is behind. `matched` is 0 until the peer has acknowledged an entry to this leader, whatever
/// its log has.
fn cause(matched: u64, end: u64, error: Option<PeerError>) -> String {
    let error = error.map(|error| match error {
        PeerError::Unreachable { reason, .. } => format!("it cannot be reached: {reason}"),
        PeerError::NoAnswer { reason, .. } => format!("the call to it got no response: {reason}"),
    });
    match (matched, error) {
        (0, Some(error)) => error,
        (0, None) => "it has acknowledged no entry to this leader".to_owned(),
        (_, Some(error)) => format!("its log ends at entry {matched} of {end}, and {error}"),
        (_, None) => format!("its log ends at entry {matched} of {end}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_end_of_a_log_is_left_out() {
        let error = || Some(PeerError::Unreachable { node: NodeId(3), reason: "no route".to_owned() });
        assert_eq!(cause(0, 244, error()), "it cannot be reached: no route");
        assert_eq!(cause(0, 244, None), "it has acknowledged no entry to this leader");
        assert_eq!(cause(7, 9, error()), "its log ends at entry 7 of 9, and it cannot be reached: no route");
    }
}
