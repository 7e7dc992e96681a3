//! The voters that respond, and how many more may fail.

use capstan_types::{
    cluster::{ClusterStatus, NodeView, Role},
    doctor,
};

use crate::parts::StatusStyle;

/// The numbers of reachable voters and of all voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Votes {
    /// The voters that respond.
    up: Vec<u64>,
    /// The number of all voters.
    all: usize,
    has_learners: bool,
}

impl Votes {
    /// Counts the voters that respond. Returns `None` if `best` cannot know that: before version 2, nodes do not poll
    /// each other, so only the leader knows.
    pub(super) fn of(best: &ClusterStatus, views: &[NodeView]) -> Option<Self> {
        let is_known = best.state == Role::Leader || !best.members.is_empty();
        let answered = |id: u64| views.iter().any(|view| view.id == id && view.status.is_some());
        let reports = |id: u64| best.nodes.iter().any(|node| node.id == id && doctor::reports(node));
        let up = best.voters.iter().copied().filter(|voter| answered(*voter) || reports(*voter));
        is_known.then(|| Self {
            up: up.collect(),
            all: best.voters.len(),
            has_learners: !best.learners.is_empty(),
        })
    }

    fn majority(&self) -> usize {
        self.all / 2 + 1
    }

    /// Whether the cluster continues without a node.
    pub(super) fn can_spare(&self, node: u64) -> bool {
        self.up.iter().filter(|voter| **voter != node).count() >= self.majority()
    }

    /// Says how many voters respond, and how many more may fail before the cluster stops taking writes.
    pub(super) fn effect_of_a_failure(&self, has_leader: bool) -> (StatusStyle, String) {
        let up = self.up.len();
        let all = self.all;
        let response = format!("{up} of {all} voters respond");
        // The loss of a learner stops nothing.
        let node = if self.has_learners { "voter" } else { "node" };
        let spare_votes = up.checked_sub(self.majority());
        match spare_votes {
            None => (StatusStyle::Bad, format!("{response}: no majority, so the cluster takes no writes")),
            Some(_) if !has_leader => {
                (StatusStyle::Bad, format!("{response}, but none leads: the cluster takes no writes"))
            }
            Some(0) => {
                let style = if up < all { StatusStyle::Bad } else { StatusStyle::Asks };
                (style, format!("{response}: no further {node} may fail"))
            }
            Some(1) => (StatusStyle::Good, format!("{response}: one more {node} may fail")),
            Some(more) => (StatusStyle::Good, format!("{response}: {more} more {node}s may fail")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_says_how_many_more_may_fail() {
        let of = |up: u64, all: usize, has_learners: bool, has_leader: bool| {
            let votes = Votes { up: (1..=up).collect(), all, has_learners };
            votes.effect_of_a_failure(has_leader)
        };
        let cases = [
            (of(3, 3, false, true), StatusStyle::Good, "3 of 3 voters respond: one more node may fail"),
            (of(2, 3, false, true), StatusStyle::Bad, "2 of 3 voters respond: no further node may fail"),
            (of(2, 3, true, true), StatusStyle::Bad, "2 of 3 voters respond: no further voter may fail"),
            (of(1, 1, false, true), StatusStyle::Asks, "1 of 1 voters respond: no further node may fail"),
            (of(5, 5, false, true), StatusStyle::Good, "5 of 5 voters respond: 2 more nodes may fail"),
            (
                of(1, 3, false, false),
                StatusStyle::Bad,
                "1 of 3 voters respond: no majority, so the cluster takes no writes",
            ),
            (
                of(2, 3, false, false),
                StatusStyle::Bad,
                "2 of 3 voters respond, but none leads: the cluster takes no writes",
            ),
        ];
        for (effect, style, words) in cases {
            assert_eq!(effect, (style, words.to_owned()));
        }
    }

    #[test]
    fn a_voter_can_be_spared_while_a_majority_of_the_others_is_up() {
        let votes = |up: &[u64]| Votes { up: up.to_vec(), all: 3, has_learners: false };
        assert!(votes(&[1, 2, 3]).can_spare(2));
        assert!(!votes(&[1, 2]).can_spare(2));
        assert!(votes(&[1, 2]).can_spare(3), "it is down already");
    }
}
