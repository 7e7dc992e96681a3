//! The faults under which a node misjudges how much time has passed: pauses, and clocks with a wrong rate.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use crate::{net::Place, oracle::Observation, world::RIGHT};

#[derive(Default)]
pub(super) struct Stalls {
    paused: BTreeSet<Place>,
    drifting: BTreeSet<Place>,
    /// When the last such fault ended.
    ended_at: Option<Instant>,
}

impl Stalls {
    pub(super) fn observe(&mut self, observation: &Observation<'_>) {
        let has_ended = match *observation {
            Observation::Paused { node } => {
                self.paused.insert(node);
                false
            }
            Observation::ClockRate { node, rate } if rate != RIGHT => {
                self.drifting.insert(node);
                false
            }
            Observation::Resumed { node, .. } | Observation::Crashed { node, .. } => {
                self.paused.remove(&node)
            }
            Observation::ClockRate { node, .. } => self.drifting.remove(&node),
            _ => false,
        };
        if has_ended {
            self.ended_at = Some(Instant::now());
        }
    }

    /// Whether a node that runs now may misjudge this much of the past.
    pub(super) fn may_affect(&self, time: Duration) -> bool {
        !self.drifting.is_empty() || self.ended_at.is_some_and(|at| at.elapsed() < time)
    }
}
