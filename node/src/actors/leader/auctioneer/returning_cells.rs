//! After a restart of the whole cluster the leader waits for the cells before it places anything. Otherwise
//! the first cell to return would get all instances, and keep them.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    ids::{Incarnation, NodeId},
    machine::state::State,
};
use capstan_raft_store::handle::SeenNode;

/// The longest wait, from the beginning of the leader's term.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The cells that the leader waits for.
#[derive(Debug)]
pub(super) struct ReturningCells {
    /// The end of the wait, on the monotonic clock.
    until: Duration,
    /// Servers that had a cell before the restart, or have one now.
    known: BTreeSet<NodeId>,
    is_over: bool,
}

impl ReturningCells {
    /// Begins the wait together with the term of the leader `me`, if the whole cluster was restarted. It was
    /// if State holds an earlier incarnation of this node: no leader has admitted the present one yet.
    pub(super) fn new(state: &State, me: Incarnation, now: Duration) -> Self {
        let is_restart = state.nodes.get(&me.node).is_some_and(|known| known.incarnation != me);
        Self { until: now + WAIT_MAX, known: BTreeSet::new(), is_over: !is_restart }
    }

    /// The time left to wait; `None` once all cells have returned or the time is up.
    pub(super) fn remaining_wait(
        &mut self,
        state: &State,
        seen: &[SeenNode],
        now: Duration,
    ) -> Option<Duration> {
        if self.is_over {
            return None;
        }
        self.known.extend(state.nodes.keys().filter(|node| state.lrps.cell_on(**node).is_some()));
        let time_left = self.until.saturating_sub(now);
        self.is_over = time_left.is_zero() || !self.known.iter().any(|node| is_missing(state, seen, *node));
        (!self.is_over).then_some(time_left)
    }
}

/// Whether the leader still waits for the cell of this node.
fn is_missing(state: &State, seen: &[SeenNode], node: NodeId) -> bool {
    let is_expected = state.nodes.get(&node).is_some_and(|record| !record.lost && !record.draining);
    let is_back = seen
        .iter()
        .any(|seen| seen.incarnation.node == node && state.lrps.cell_of(seen.incarnation).is_some());
    is_expected && !is_back
}

#[cfg(test)]
mod tests {
    use capstan_model::{ids::DiskId, machine::command::Command};
    use capstan_raft_store::peer::NodeFacts;

    use super::*;
    use crate::actors::leader::auctioneer::tests::{add_cell, commit, incarnation, secs};

    const NOW: Duration = Duration::from_secs(1_000);

    fn reporting(incarnation: Incarnation) -> SeenNode {
        SeenNode {
            incarnation,
            disk: DiskId(u128::from(incarnation.node.0)),
            facts: NodeFacts {
                peer_address: "p".into(),
                http_address: "h".into(),
                slots: 1,
                job_types: vec![],
            },
            silence: Duration::ZERO,
            clock_skew_ms: 0,
            disk_nearly_full: false,
        }
    }

    fn next_incarnation(node: u64) -> Incarnation {
        Incarnation { boot: 2, ..incarnation(node) }
    }

    /// The state of a stopped cluster: three nodes with cells.
    fn stopped() -> State {
        let mut state = State::default();
        for node in 1..=3 {
            add_cell(&mut state, secs(100), incarnation(node));
        }
        state
    }

    #[test]
    fn after_a_restart_of_the_cluster_the_leader_waits_for_all_cells() {
        let mut state = stopped();
        let mut returning = ReturningCells::new(&state, next_incarnation(1), NOW);
        let mut seen = Vec::new();
        for node in 1..=3 {
            assert_eq!(returning.remaining_wait(&state, &seen, NOW), Some(WAIT_MAX), "without node {node}");
            seen.push(reporting(next_incarnation(node)));
            add_cell(&mut state, secs(200), next_incarnation(node));
        }
        assert_eq!(returning.remaining_wait(&state, &seen, NOW), None);
        assert_eq!(returning.remaining_wait(&stopped(), &[], NOW), None, "once");
    }

    #[test]
    fn the_leader_does_not_wait_for_drained_and_lost_cells() {
        let mut state = stopped();
        commit(&mut state, secs(200), Command::DrainNode { node: NodeId(2), hold_alerts_secs: None });
        let term = state.term();
        commit(&mut state, secs(200), Command::NodeLost { incarnation: incarnation(3), term });
        let seen = [reporting(next_incarnation(1))];
        let mut returning = ReturningCells::new(&state, next_incarnation(1), NOW);
        assert!(returning.remaining_wait(&state, &seen, NOW).is_some(), "its own cell is missing");
        add_cell(&mut state, secs(200), next_incarnation(1));
        assert_eq!(returning.remaining_wait(&state, &seen, NOW), None);
    }

    #[test]
    fn the_wait_is_bounded_and_comes_only_after_a_restart() {
        let state = stopped();
        let mut returning = ReturningCells::new(&state, next_incarnation(1), NOW);
        let last = NOW + WAIT_MAX - Duration::from_millis(1);
        assert_eq!(returning.remaining_wait(&state, &[], last), Some(Duration::from_millis(1)));
        assert_eq!(returning.remaining_wait(&state, &[], NOW + WAIT_MAX), None);

        let mut returning = ReturningCells::new(&state, incarnation(1), NOW);
        assert_eq!(returning.remaining_wait(&state, &[], NOW), None, "a new leader without a restart");
        let mut returning = ReturningCells::new(&State::default(), incarnation(1), NOW);
        assert_eq!(returning.remaining_wait(&State::default(), &[], NOW), None, "a new cluster");
    }
}
