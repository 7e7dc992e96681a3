//! If most workers become unreachable at once, the network has probably failed. Moving their work would only
//! overload the others, so the leader waits.

use std::time::Duration;

use capstan_model::sometimes;
use capstan_raft_store::timing::WorkerTiming;

/// From this many workers on, more than half of them make an outage.
const WORKERS_MIN_FOR_MAJORITY: usize = 10;
/// From this many on, all of them do.
const WORKERS_MIN_FOR_ALL: usize = 3;

/// The state of the circuit breaker that keeps the leader from declaring many workers lost at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MassLossBrake {
    Off,
    On {
        since: Duration,
        /// The number of unreachable workers at the last poll.
        unreachable: usize,
        /// The last time at which that number fell.
        last_drop_at: Duration,
    },
    /// The outage has lasted too long. The workers are probably dead.
    Spent,
}

impl MassLossBrake {
    pub(super) fn is_on(self) -> bool {
        matches!(self, Self::On { .. })
    }

    /// The brake after a poll that found `unreachable` of `all` running workers.
    pub(super) fn next(self, unreachable: usize, all: usize, now: Duration, timing: WorkerTiming) -> Self {
        let are_most_unreachable = all >= WORKERS_MIN_FOR_MAJORITY && unreachable * 2 > all;
        let are_all_unreachable = all >= WORKERS_MIN_FOR_ALL && unreachable == all;
        let is_outage = are_most_unreachable || are_all_unreachable;
        match self {
            Self::Off if is_outage => {
                sometimes!("the leader stops judging workers");
                tracing::warn!(unreachable, all, "most workers are unreachable: their work stays in place");
                Self::On { since: now, unreachable, last_drop_at: now }
            }
            Self::On { since, .. } if now.saturating_sub(since) > timing.brake_max() => {
                tracing::warn!(unreachable, all, "the workers have not returned: their work will move");
                Self::Spent
            }
            Self::On { since, unreachable: unreachable_before, last_drop_at } => {
                let last_drop_at = if unreachable < unreachable_before { now } else { last_drop_at };
                // Thousands of workers take a while to reconnect.
                let are_returning =
                    unreachable > 0 && now.saturating_sub(last_drop_at) <= timing.unreachable_after();
                if is_outage || are_returning {
                    return Self::On { since, unreachable, last_drop_at };
                }
                tracing::info!(unreachable, all, "most workers are reachable again");
                Self::Off
            }
            Self::Spent if is_outage => Self::Spent,
            Self::Off | Self::Spent => Self::Off,
        }
    }
}
