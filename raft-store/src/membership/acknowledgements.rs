//! When a quorum last accepted this node as its leader.
//!
//! Leases and reads need a message that was *sent* after some moment, and accepted. openraft has such a time too, but
//! it runs ahead on slow links ([`crate::peer::late_replies`]), so nothing may rest on it.

use std::collections::BTreeMap;

use capstan_model::ids::NodeId;
use tokio::{sync::watch, time::Instant};

use crate::type_config::StoredMembership;

/// The newest append that each follower has accepted from this node.
#[derive(Default)]
pub(crate) struct Acknowledgements(watch::Sender<TermAcknowledgements>);

#[derive(Default)]
struct TermAcknowledgements {
    term: u64,
    /// When each accepted append was sent.
    sent: BTreeMap<NodeId, Instant>,
}

/// A leader, and the voters that make its quorums.
pub(crate) struct Quorum<'a> {
    pub(crate) leader: NodeId,
    pub(crate) term: u64,
    pub(crate) membership: &'a StoredMembership,
}

impl Acknowledgements {
    /// Records that `follower` has accepted an append that was sent at `sent`. A newer term drops all earlier
    /// records, and an older one is ignored.
    pub(crate) fn record(&self, term: u64, follower: NodeId, sent: Instant) {
        self.0.send_modify(|known| {
            if term > known.term {
                *known = TermAcknowledgements { term, sent: BTreeMap::new() };
            }
            if term == known.term {
                let newest = known.sent.entry(follower).or_insert(sent);
                *newest = sent.max(*newest);
            }
        });
    }

    /// The latest moment at which the leader certainly had its quorum. For the only voter, that is now.
    pub(crate) fn of(&self, quorum: &Quorum<'_>) -> Option<Instant> {
        self.0.borrow().of(quorum)
    }

    /// Waits until the quorum has accepted appends that were sent at `moment` or later.
    pub(crate) async fn since(&self, quorum: &Quorum<'_>, moment: Instant) {
        let mut changes = self.0.subscribe();
        let confirmed = changes.wait_for(|known| known.of(quorum) >= Some(moment)).await.map(drop);
        confirmed.expect("the sender is borrowed");
    }
}

impl TermAcknowledgements {
    /// Returns the latest time such that a majority of the voters has accepted an append that was sent at that time or
    /// later. The leader always counts as up to date. Returns `None` if no majority has accepted one in this term.
    fn of(&self, quorum: &Quorum<'_>) -> Option<Instant> {
        let now = Instant::now();
        let accepted = |voter: &u64| match NodeId(*voter) {
            voter if voter == quorum.leader => Some(now),
            _ if self.term != quorum.term => None,
            voter => self.sent.get(&voter).copied(),
        };
        // While the voters change, there are two groups, and each needs a majority.
        let majorities = quorum.membership.get_joint_config().iter().map(|voters| {
            let mut times: Vec<Option<Instant>> = voters.iter().map(accepted).collect();
            times.sort_unstable();
            // This voter and all with later times make a majority. `None` sorts first.
            times.into_iter().nth_back(voters.len() / 2).flatten()
        });
        majorities.min().flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::Membership;

    use super::*;

    /// The age in seconds of the quorum of node 1 in term 3. Each append has a term, a follower and an age.
    fn quorum_age(voters: &[&[u64]], appends: &[(u64, u64, u64)]) -> Option<u64> {
        let acknowledgements = Acknowledgements::default();
        for &(term, follower, age) in appends {
            acknowledgements.record(term, NodeId(follower), Instant::now() - Duration::from_secs(age));
        }
        let groups = voters.iter().map(|group| group.iter().copied().collect()).collect();
        let membership = StoredMembership::new(None, Membership::new_with_defaults(groups, []));
        let quorum = Quorum { leader: NodeId(1), term: 3, membership: &membership };
        acknowledgements.of(&quorum).map(|sent| sent.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_append_of_the_quickest_majority_counts() {
        let appends = [(3, 2, 1), (3, 3, 2), (3, 4, 3), (3, 2, 9)];
        assert_eq!(quorum_age(&[&[1]], &[]), Some(0));
        assert_eq!(quorum_age(&[&[1, 2, 3]], &[]), None);
        assert_eq!(quorum_age(&[&[1, 2, 3]], &appends), Some(1));
        assert_eq!(quorum_age(&[&[1, 2, 3, 4]], &appends), Some(2));
        assert_eq!(quorum_age(&[&[2, 3, 4]], &appends), Some(2), "the leader does not vote");
        assert_eq!(quorum_age(&[&[1, 2, 3], &[1, 4, 5]], &appends), Some(3), "both groups count");
    }

    #[tokio::test(start_paused = true)]
    async fn learners_and_other_terms_do_not_count() {
        assert_eq!(quorum_age(&[&[1, 2, 3]], &[(3, 4, 0)]), None);
        assert_eq!(quorum_age(&[&[1, 2, 3]], &[(2, 2, 0)]), None);
        assert_eq!(quorum_age(&[&[1, 2, 3]], &[(3, 2, 5), (2, 3, 0)]), Some(5));
    }
}
