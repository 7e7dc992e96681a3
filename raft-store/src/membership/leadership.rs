//! Follows changes of the leader, and hands leadership over.

use std::{sync::Arc, time::Duration};

use capstan_model::{buggify, failpoint, ids::NodeId, machine::log_time, sometimes};
use openraft::{ServerState, async_runtime::WatchReceiver as _};
use tokio::sync::watch;

use crate::{
    cluster::NodeCore,
    membership::{
        heartbeat::{Heartbeats, SILENCE_MAX, SeenNode},
        lost_terms::LostTerms,
    },
    peer::PeerError,
    status::CAUGHT_UP_WITHIN,
    type_config::Raft,
};

/// The delay of a late notice, in simulations.
const NOTICED_LATE: Duration = Duration::from_millis(30);

/// The reason why a voter was not asked to lead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeadError {
    #[error("no node leads at the moment: try again")]
    NoLeader,
    #[error("the leader has changed meanwhile: try again")]
    LeaderChanged,
    #[error("the binary of the leader is too old for this call")]
    OldLeader,
    #[error("{flaw}")]
    Unfit { flaw: &'static str },
    #[error("the node is shutting down")]
    ShuttingDown,
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// The error of a leader on another node, which the protocol carries as a string.
    #[error("{0}")]
    Remote(String),
}

/// The sending ends of the channels that announce changes of leadership.
pub(crate) struct Senders {
    /// The term, while this node leads and has applied its own first entry.
    pub(crate) leadership: watch::Sender<Option<u64>>,
    /// The leader as far as this node knows.
    pub(crate) leader: watch::Sender<Option<NodeId>>,
    pub(crate) lost_terms: Arc<LostTerms>,
}

/// Publishes the current leader and this node's own leadership to `senders`, for as long as Raft runs. Also gives
/// `heartbeats` the current voters and term.
///
/// All metrics change several times for each write, and those of the server with each message from the leader.
/// Unless a change is about to happen, this task waits for another role or membership.
pub(crate) async fn follow(raft: Raft, senders: Senders, heartbeats: Arc<Heartbeats>) {
    let mut server_metrics = raft.server_metrics();
    let mut metrics = raft.metrics();
    loop {
        let (role, membership_id) = {
            let latest = server_metrics.borrow_and_update();
            heartbeats.set_voters(latest.membership_config.voter_ids().map(NodeId));
            ((latest.state, latest.current_leader, latest.vote), *latest.membership_config.log_id())
        };
        let (term, leader, is_settled) = {
            let latest = metrics.borrow_and_update();
            let is_leader = latest.state == ServerState::Leader;
            senders.lost_terms.observe(is_leader.then_some(latest.current_term));
            let mut has_applied_own_entry =
                latest.last_applied.is_some_and(|id| id.committed_leader_id().term == latest.current_term);
            // openraft publishes the metrics of the server first, so these may be older.
            let are_metrics_current = role == (latest.state, latest.current_leader, latest.vote);
            capstan_model::mutant!("led-before-applied", has_applied_own_entry = true);
            let term = (is_leader && has_applied_own_entry).then_some(latest.current_term);
            let awaits_own_entry = is_leader && !has_applied_own_entry;
            (term, latest.current_leader.map(NodeId), are_metrics_current && !awaits_own_entry)
        };

        let (server_state, _leader, _vote) = role;
        if let Some(term) = term {
            heartbeats.start_term(term);
        } else if server_state == ServerState::Leader {
            failpoint!("election: won, nothing committed");
        }
        senders.leader.send_if_modified(|known| std::mem::replace(known, leader) != leader);
        senders.leadership.send_if_modified(|led| std::mem::replace(led, term) != term);
        if buggify!("buggify: a change of leadership is noticed late") {
            tokio::time::sleep(NOTICED_LATE).await;
        }

        // A settled node waits for another role or membership. Otherwise any change of the metrics may matter.
        let changed = if is_settled {
            loop {
                let changed = server_metrics.changed().await;
                let latest = server_metrics.borrow_watched();
                let is_same = role == (latest.state, latest.current_leader, latest.vote)
                    && membership_id == *latest.membership_config.log_id();
                if changed.is_err() || !is_same {
                    break changed;
                }
            }
        } else {
            metrics.changed().await
        };
        if changed.is_err() {
            // Raft has stopped.
            senders.leader.send_replace(None);
            senders.leadership.send_replace(None);
            return;
        }
    }
}

impl NodeCore {
    /// Asks another voter to lead, if one is fit to. Otherwise this node keeps leading. Each change of leader
    /// interrupts writes, and an unfit leader would hand over again at once.
    pub(crate) async fn hand_over(&self, reason: &str) {
        let me = self.incarnation.node;
        let successor = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.state != ServerState::Leader {
                return;
            }
            let voters: Vec<NodeId> = metrics.membership_config.voter_ids().map(NodeId).collect();
            let matched_index = |node: NodeId| {
                let progress = metrics.replication.as_ref()?.get(&node.0)?.as_ref()?;
                Some(progress.index())
            };
            successor(&self.heartbeats.seen(), me, &voters, matched_index)
        };
        let Some(successor) = successor else {
            sometimes!("no other voter is fit to lead");
            return tracing::debug!(reason, "no other voter is fit to lead");
        };
        self.transfer_leadership(successor, reason).await;
    }

    /// Asks this voter to lead. Fails if it is not fit to, or if this node does not lead.
    pub(crate) async fn lead(&self, node: NodeId) -> Result<(), LeadError> {
        if !self.leads() {
            return Err(LeadError::LeaderChanged);
        }
        if node == self.incarnation.node {
            return Ok(());
        }
        let (is_voter, lag) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let matched =
                metrics.replication.as_ref().and_then(|peers| peers.get(&node.0).copied().flatten());
            let matched = matched.map_or(0, |matched| matched.index());
            let is_voter = metrics.membership_config.voter_ids().any(|voter| voter == node.0);
            let lag = metrics.last_log_index.unwrap_or(0).saturating_sub(matched);
            (is_voter, lag)
        };

        let seen = self.heartbeats.seen().into_iter().find(|seen| seen.incarnation.node == node);
        let flaw = match seen {
            _ if !is_voter => Some("it does not vote"),
            None => Some("it does not respond"),
            Some(_) if lag > CAUGHT_UP_WITHIN => Some("it has not caught up"),
            Some(seen) => why_unfit_to_lead(&seen),
        };
        if let Some(flaw) = flaw {
            return Err(LeadError::Unfit { flaw });
        }
        self.transfer_leadership(node, "it was chosen to lead").await;
        Ok(())
    }

    async fn transfer_leadership(&self, successor: NodeId, reason: &str) {
        tracing::warn!(reason, successor = successor.0, "handing leadership over");
        sometimes!("leadership handed away");
        self.lost_terms.note_handover();
        if let Err(error) = self.raft.trigger().transfer_leader(successor.0).await {
            tracing::debug!(%error, "leadership was not handed over");
        }
    }
}

/// The reason why a node should not lead. After a transfer to an unreachable node, the cluster could be without a
/// leader.
fn why_unfit_to_lead(node: &SeenNode) -> Option<&'static str> {
    if node.silence > SILENCE_MAX {
        Some("it does not respond")
    } else if !log_time::is_sane(node.clock_skew_ms) {
        Some("its clock is wrong")
    } else if node.disk_nearly_full {
        Some("its disk is nearly full")
    } else {
        None
    }
}

/// The most advanced voter among those that report, have a sane clock and have room on their disks.
fn successor(
    seen: &[SeenNode],
    me: NodeId,
    voters: &[NodeId],
    matched: impl Fn(NodeId) -> Option<u64>,
) -> Option<NodeId> {
    seen.iter()
        .filter(|node| why_unfit_to_lead(node).is_none())
        .map(|node| node.incarnation.node)
        .filter(|node| *node != me && voters.contains(node))
        .max_by_key(|node| matched(*node))
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::{DiskId, Incarnation};

    use super::*;
    use crate::peer::NodeFacts;

    fn seen(node: u64) -> SeenNode {
        SeenNode {
            incarnation: Incarnation { node: NodeId(node), boot: 1, nonce: 7 },
            disk: DiskId(u128::from(node)),
            facts: NodeFacts {
                peer_address: "127.0.0.1:1".into(),
                http_address: "127.0.0.1:2".into(),
                slots: 4,
                job_types: vec![],
            },
            silence: Duration::from_millis(300),
            clock_skew_ms: 3,
            disk_nearly_full: false,
        }
    }

    #[test]
    fn leadership_moves_only_to_a_fit_voter() {
        let silent = |node| SeenNode { silence: SILENCE_MAX * 2, ..seen(node) };
        let skewed = |node| SeenNode { clock_skew_ms: -2_500, ..seen(node) };
        let full = |node| SeenNode { disk_nearly_full: true, ..seen(node) };
        let cases = [
            ("the most advanced", vec![seen(1), seen(2), seen(3)], Some(3)),
            ("it is silent", vec![seen(1), seen(2), silent(3)], Some(2)),
            ("its clock is wrong", vec![seen(1), seen(2), skewed(3)], Some(2)),
            ("its disk is full too", vec![seen(1), seen(2), full(3)], Some(2)),
            ("no other node reports", vec![seen(1)], None),
            ("no voter is fit", vec![seen(1), full(2), skewed(3)], None),
            ("the other one is no voter", vec![seen(1), seen(4)], None),
        ];
        let voters = [1, 2, 3].map(NodeId);
        for (name, seen, expected) in cases {
            let chosen = successor(&seen, NodeId(1), &voters, |node| Some(node.0));
            assert_eq!(chosen, expected.map(NodeId), "{name}");
        }
    }
}
