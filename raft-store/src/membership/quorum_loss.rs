//! A leader without a quorum gives up its leadership.
//!
//! If a link fails in one direction, a leader may reach the others without receiving their responses. Its
//! heartbeats restart their election timeouts, so they elect no leader that could commit. openraft pauses
//! these heartbeats from time to time, but that is not always enough. If the first candidate lacks entries,
//! the next one stands only after the pause. And replicated entries restart the election timeouts too.
//!
//! So the leader ends its term. openraft has no call for that, and ignores a request to stand for election.
//! But a leader grants its vote in a transfer of leadership. So this module sends it such a vote request for
//! the next term in the name of [`NOBODY`].
//!
//! The same goes for a leader whose heartbeats reach a quorum while its entries do not, as with a wrong MTU.
//! `docs/design/adr/0011-a-leader-without-a-quorum-steps-down.md` has the safety argument.

use std::{sync::Arc, time::Duration};

use capstan_model::ids::NodeId;
use openraft::{Instant as _, ServerState, async_runtime::WatchReceiver as _, raft::VoteRequest};
use tokio::time::Instant;

use crate::{
    membership::replication::SendErrors,
    timing::Timing,
    type_config::{LogId, Raft, Vote},
};

/// The id of no node. Votes spread in responses, and a leader that learns a newer vote in its own name stays a
/// leader without followers.
const NOBODY: u64 = u64::MAX;

/// Ends this node's term whenever it leads without a quorum that responds or receives its entries. Runs as long as
/// Raft does.
pub(crate) async fn step_down(raft: Raft, timing: Timing, send_errors: Arc<SendErrors>) {
    // Much longer than any normal delay of an acknowledgement, to avoid needless elections.
    let silence_max = 10 * timing.election_max;
    let me = *raft.node_id();
    // The term in which this node leads, and when this task first noticed that.
    let mut led: Option<(u64, Instant)> = None;
    // The commit index, and the time since which later entries have waited for it to grow.
    let mut last_committed = None;
    let mut waiting_since = Instant::now();
    loop {
        tokio::time::sleep(timing.election_max).await;
        let (vote, silence, is_stuck) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.running_state.is_err() {
                return;
            }
            let is_alone = metrics.membership_config.voter_ids().eq([me]);
            if metrics.state != ServerState::Leader || is_alone {
                led = None;
                continue;
            }
            let leading_since = match led {
                Some((term, leading_since)) if term == metrics.current_term => leading_since,
                _ => {
                    let now = Instant::now();
                    led = Some((metrics.current_term, now));
                    now
                }
            };

            let silence = metrics.last_quorum_acked.map_or(Duration::MAX, |at| at.elapsed());
            let committed = metrics.cluster_committed.map(|id| id.index);
            let has_advanced = committed != last_committed;
            let is_all_committed = committed >= metrics.last_log_index;
            if has_advanced || is_all_committed {
                last_committed = committed;
                waiting_since = Instant::now();
            }
            // A voter that receives a large snapshot delays commits too, but its calls succeed.
            let lacks_quorum = metrics.membership_config.get_joint_config().iter().any(|voters| {
                let failing = voters.iter().filter(|voter| send_errors.get(NodeId(**voter)).is_some());
                2 * failing.count() >= voters.len()
            });
            let is_stuck = lacks_quorum && waiting_since.max(leading_since).elapsed() > 2 * timing.lag_max();
            // Before the first acknowledgement, and after a loss of leadership that went unnoticed, the
            // term's own age counts.
            (metrics.vote, silence.min(leading_since.elapsed()), is_stuck)
        };

        let term = vote.leader_id.term;
        if silence > silence_max {
            let silence_ms = silence.as_millis() as u64;
            tracing::warn!(term, silence_ms, "no quorum responds to this leader: giving up leadership");
        } else if is_stuck {
            tracing::warn!(
                term,
                "no quorum receives entries of this leader (wrong MTU?): giving up leadership"
            );
        } else {
            continue;
        }
        end_term(&raft, vote).await;
        if is_stuck {
            // This node has the longest log and its vote requests are small, so it would win again.
            raft.runtime_config().elect(false);
            tokio::time::sleep(silence_max).await;
            raft.runtime_config().elect(true);
        }
    }
}

/// Makes this leader step down, by sending itself a vote request for the next term in the name of [`NOBODY`]. `led`
/// is the vote with which it leads. Does nothing if it has a newer vote.
async fn end_term(raft: &Raft, led: Vote) {
    let next_term = led.leader_id.term + 1;
    // Newer than any entry that the leader appends before it sees the request.
    let last_log_id = LogId::new(next_term.into(), 0);
    let request = VoteRequest::new(Vote::new(next_term, NOBODY), Some(last_log_id));
    // A leader rejects any other request while a quorum responds to its heartbeats.
    let transfer = VoteRequest { leadership_transfer_from: Some(led), ..request };
    if let Err(error) = raft.vote(transfer).await {
        tracing::debug!(%error, "leadership was not given up");
    }
}

#[cfg(test)]
mod tests;
