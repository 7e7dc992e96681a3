//! Keeps a node from standing for election while a disk is still writing a vote for it or by it.
//!
//! openraft counts a random timeout from the *start* of a vote, and then stands again in the next term. On a
//! slow disk this timeout ends before the vote is durable. Then the candidate gives up an election that it is
//! about to win, and the voter stands against the candidate it has just voted for. So pre-votes wait until a
//! slow vote has ended, plus a random time. A vote that took less than `election_min` delays nothing.
//! `docs/design/adr/0022-elections-on-slow-disks.md` has the safety argument.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::{ids::NodeId, sometimes};
use openraft::AsyncRuntime as _;
use rand::RngExt as _;
use tokio::time::Instant;

use crate::{runtime::NodeRuntime, timing::Timing};

/// Tracks the Raft votes in progress, to delay elections while a disk is still writing one.
pub(crate) struct Ballots {
    election_min: Duration,
    election_max: Duration,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    under_way: Vec<Voter>,
    /// This node does not stand for election before this moment.
    no_election_until: Option<Instant>,
}

/// The node that casts a Raft vote in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Voter {
    /// This node votes for another candidate.
    This,
    /// That node votes for this one.
    Other(NodeId),
}

/// A guard that marks a Raft vote as in progress until it is dropped.
pub(crate) struct Ballot {
    ballots: Arc<Ballots>,
    voter: Voter,
    began: Instant,
}

impl Ballots {
    pub(crate) fn new(timing: &Timing) -> Self {
        let Timing { election_min, election_max, .. } = *timing;
        Self { election_min, election_max, inner: Mutex::default() }
    }

    pub(crate) fn begin(self: &Arc<Self>, voter: Voter) -> Ballot {
        self.lock().under_way.push(voter);
        Ballot { ballots: Arc::clone(self), voter, began: Instant::now() }
    }

    /// Whether this node may send `voter` a pre-vote for the next term. It may not while it backs off from elections,
    /// while it is casting its own vote for another candidate, or while it still waits for an earlier vote of
    /// `voter`.
    pub(crate) fn may_send_pre_vote(&self, voter: NodeId) -> bool {
        let inner = self.lock();
        let is_backing_off = inner.no_election_until.is_some_and(|until| Instant::now() < until);
        let is_voting = inner.under_way.contains(&Voter::This);
        let awaits_voter = inner.under_way.contains(&Voter::Other(voter));
        !is_backing_off && !is_voting && !awaits_voter
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder of this lock panics")
    }
}

impl Drop for Ballot {
    /// Marks the vote as finished. After a slow vote, this node does not stand for election for a random time.
    fn drop(&mut self) {
        let Ballots { election_min, election_max, .. } = *self.ballots;
        let mut inner = self.ballots.lock();
        if let Some(position) = inner.under_way.iter().position(|vote| *vote == self.voter) {
            inner.under_way.swap_remove(position);
        }
        let took = self.began.elapsed();
        if took > election_min {
            sometimes!("a vote takes longer than the shortest election timeout");
            // Two nodes split the vote if they stand within the time of one vote, so slow votes need a wider range.
            let backoff_max = election_max + took.min(election_max) * 2;
            let backoff = NodeRuntime::thread_rng().random_range(election_min..backoff_max);
            inner.no_election_until = inner.no_election_until.max(Some(Instant::now() + backoff));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const PEERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

    fn may_send_pre_vote(ballots: &Ballots) -> [bool; 2] {
        PEERS.map(|peer| ballots.may_send_pre_vote(peer))
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_vote_delays_nothing() {
        let timing = Timing::default();
        let ballots = Arc::new(Ballots::new(&timing));
        let asked = ballots.begin(Voter::Other(PEERS[0]));
        assert_eq!(may_send_pre_vote(&ballots), [false, true], "that node has not answered yet");
        advance(timing.election_min / 2).await;
        drop(asked);
        assert_eq!(may_send_pre_vote(&ballots), [true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_node_rests_after_a_slow_vote() {
        let timing = Timing::default();
        for voter in [Voter::This, Voter::Other(PEERS[0])] {
            let ballots = Arc::new(Ballots::new(&timing));
            let vote = ballots.begin(voter);
            assert_eq!(may_send_pre_vote(&ballots), [false, voter != Voter::This]);
            advance(timing.election_max * 3).await;
            drop(vote);
            advance(timing.election_min / 2).await;
            assert_eq!(may_send_pre_vote(&ballots), [false, false], "{voter:?}");
            advance(timing.election_max * 3).await;
            assert_eq!(may_send_pre_vote(&ballots), [true, true], "{voter:?}");
        }
    }
}
