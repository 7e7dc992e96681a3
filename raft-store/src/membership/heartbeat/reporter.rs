//! Sends the heartbeats of this node to the leader.

use std::{sync::Arc, time::Duration};

use capstan_model::{buggify, ids::NodeId, sometimes, time::Timestamp};
use tokio::sync::watch;

use super::Heartbeats;
use crate::{
    peer::{Channel, Heartbeat, HeartbeatReply, PeerReply, PeerRequest, Transport},
    storage::last_leader::LastLeader,
};

/// The pause before an unacknowledged report is repeated. A new leader acknowledges no reports, not even its
/// own, before it has applied its first entry. And it cannot admit a node without a report.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The task that sends this node's heartbeats to the leader.
pub(crate) struct Reporter {
    pub(crate) heartbeats: Arc<Heartbeats>,
    /// The leader as far as this node knows.
    pub(crate) leader: watch::Receiver<Option<NodeId>>,
    pub(crate) node: NodeId,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) describe: Box<dyn Fn(Timestamp) -> Heartbeat + Send + Sync>,
    pub(crate) acknowledge: Box<dyn Fn(Heartbeat) -> HeartbeatReply + Send + Sync>,
}

impl Reporter {
    /// Sends a heartbeat to the leader once a period, until the node stops. A follower sends none while it does not
    /// replicate or its disk hangs, so that it loses its lease. No call waits longer than the period, so one lost
    /// response delays nothing.
    pub(crate) async fn run(mut self) {
        self.heartbeats.begun().await;
        let period = self.heartbeats.timing.node_heartbeat;
        let mut was_stalled = false;
        loop {
            let leader = *self.leader.borrow_and_update();
            if leader == Some(self.node) {
                // A leader receives no appends, and must not count as stalled when it becomes a follower.
                self.heartbeats.note_append();
            }
            let heartbeat = (self.describe)(self.heartbeats.clock.wall());
            let is_stalled = leader != Some(self.node) && self.heartbeats.is_stalled(heartbeat.applied);
            if is_stalled && !was_stalled {
                tracing::warn!(
                    address = &*heartbeat.facts.peer_address,
                    applied = heartbeat.applied,
                    "this node does not receive the log: check that a leader exists and can reach this \
                     address, also with large packets (MTU)"
                );
            }
            was_stalled = is_stalled;

            // A leader without a successor keeps its lease, because the other disks still commit its entries.
            let has_hanging_disk = leader != Some(self.node) && self.heartbeats.disk_hang().is_some();
            let is_answered = match leader {
                Some(leader) if !is_stalled && !has_hanging_disk => {
                    self.report(leader, heartbeat, period).await
                }
                _ => false,
            };

            let wait = if is_answered { period } else { RETRY_PAUSE.min(period) };
            let wait = match wait {
                wait if buggify!("buggify: a report is late") => wait + period / 4,
                wait if buggify!("buggify: a report is early") => wait / 4,
                wait => wait,
            };
            // Report to a new leader at once: it cannot admit nodes before a majority has reported.
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                changed = self.leader.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Sends one heartbeat, and renews the lease if the leader acknowledges it. Returns whether the leader has
    /// acknowledged or refused it. Otherwise the caller retries sooner.
    async fn report(&self, leader: NodeId, heartbeat: Heartbeat, timeout: Duration) -> bool {
        let sent_at = self.heartbeats.clock.monotonic();
        let own_checksum = heartbeat.checksum;
        let wall = heartbeat.wall;
        let reply = if leader == self.node {
            Ok(PeerReply::Heartbeat((self.acknowledge)(heartbeat)))
        } else {
            let request = PeerRequest::Heartbeat(Box::new(heartbeat));
            self.transport.call(leader, Channel::Heartbeat, request, timeout).await
        };

        let acknowledged = match reply {
            Ok(PeerReply::Heartbeat(HeartbeatReply::Acknowledged { median, checksum })) => {
                Some((median, checksum, None))
            }
            Ok(PeerReply::Heartbeat(HeartbeatReply::AcknowledgedAt { median, checksum, committed })) => {
                self.heartbeats.note_committed(committed);
                Some((median, checksum, Some(committed)))
            }
            Ok(PeerReply::Heartbeat(HeartbeatReply::Refused { reason })) => {
                sometimes!("a report is refused");
                tracing::warn!(leader = leader.0, reason, "the leader refused this node's heartbeat");
                if capstan_model::mutant!("lease-renewed-by-refusal") {
                    self.heartbeats.handle_acknowledgement(sent_at, None, None, None);
                }
                return true;
            }
            Ok(other) => {
                tracing::debug!(leader = leader.0, ?other, "the heartbeat was not acknowledged");
                None
            }
            Err(error) => {
                tracing::debug!(leader = leader.0, %error, "the heartbeat got no response");
                None
            }
        };

        let Some((median, checksum, committed)) = acknowledged else {
            if capstan_model::mutant!("lease-renewed-unacknowledged") {
                self.heartbeats.handle_acknowledgement(sent_at, None, None, None);
            }
            return false;
        };
        self.heartbeats.handle_acknowledgement(sent_at, own_checksum, median, checksum);
        self.heartbeats.lock().last_leader = Some(LastLeader { node: leader, at: wall, committed });
        true
    }
}
