//! The periods and time limits of a node, and the conditions between them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The shortest period; openraft counts in milliseconds.
const PERIOD_MIN: Duration = Duration::from_millis(1);
/// The longest period: far above any useful one, and sums of these do not overflow.
const PERIOD_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The slowest sync of a disk with which elections succeed and leases last (`docs/design/adr/0022`).
pub const SYNC_MAX: Duration = Duration::from_secs(1);

/// The rate of the slowest link between servers that a write waits for: 1 Mbit/s.
const LINK_BYTES_PER_SECOND_MIN: usize = 128 * 1024;

/// The time that the slowest link needs for so many bytes, in whole seconds. It extends the waits for a commit, whose
/// progress the waiting node cannot see.
pub(crate) fn transfer_max(bytes: usize) -> Duration {
    Duration::from_secs((bytes / LINK_BYTES_PER_SECOND_MIN) as u64)
}

/// All periods that matter to agreement and liveness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    pub raft_heartbeat: Duration,
    /// A follower stands for election after the leader's lease (`election_max`) and a random time. This is
    /// the shortest random time.
    pub election_min: Duration,
    /// The lease of the leader as its followers see it, and the longest random time after it.
    pub election_max: Duration,
    /// The period of a node's heartbeats to the leader. They are not in the log.
    pub node_heartbeat: Duration,
    /// A leader responds to heartbeats only while its quorum's acknowledgement is younger than this.
    pub ack_age_max: Duration,
    /// A node may run jobs for this long after it sent its last acknowledged heartbeat. Longer than an
    /// election on disks that take [`SYNC_MAX`] for a sync, so that an election ends no jobs.
    pub lease: Duration,
    /// The time limit for killing all jobs after the end of the lease.
    pub kill: Duration,
    /// After a node has missed heartbeats for this long, other nodes continue its requests.
    pub owner_lost_after: Duration,
    /// The time limit for the transfer of a snapshot without progress, and for its installation.
    pub snapshot_step: Duration,
    /// Log bytes after which a snapshot is taken.
    pub snapshot_bytes: u64,
    /// Time after which a snapshot is taken if anything was logged since the last.
    pub snapshot_every: Duration,
    /// Log entries kept before a snapshot, so that a follower that lags a little does not need the snapshot.
    pub log_kept: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            raft_heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(200),
            election_max: Duration::from_millis(400),
            node_heartbeat: Duration::from_millis(500),
            ack_age_max: Duration::from_millis(500),
            lease: Duration::from_secs(10),
            kill: Duration::from_secs(1),
            owner_lost_after: Duration::from_secs(15),
            snapshot_step: Duration::from_secs(30),
            snapshot_bytes: 64 * 1024 * 1024,
            snapshot_every: Duration::from_secs(300),
            log_kept: 256,
        }
    }
}

/// Why the configured periods and timeouts of a node are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    #[error(
        "{period} must be from {} ms to {} days, not {} s",
        PERIOD_MIN.as_millis(),
        PERIOD_MAX.as_secs() / 86_400,
        .given.as_secs_f64()
    )]
    OutOfRange { period: &'static str, given: Duration },
    /// A job could still run when its successor starts.
    #[error(
        "(ack_age_max + lease + kill) / 0.9 = {:.3} s must be at most owner_lost_after / 1.1 = {:.3} s: \
         raise owner_lost_after or shorten the lease",
        .needed.as_secs_f64(),
        .given.as_secs_f64()
    )]
    LeaseOutlivesOwner {
        /// The longest a job may run after its leader's last message, with 10 % of clock drift.
        needed: Duration,
        /// The time without heartbeats after which other nodes take over, with 10 % of clock drift.
        given: Duration,
    },
    #[error(
        "raft_heartbeat ({} ms) must be shorter than election_min ({} ms), \
         and election_min shorter than election_max ({} ms)",
        .heartbeat.as_millis(),
        .min.as_millis(),
        .max.as_millis()
    )]
    Election { heartbeat: Duration, min: Duration, max: Duration },
}

impl Timing {
    /// Checks the conditions for the safety of leases and elections (`docs/design/adr/0005`). The error names the
    /// periods that contradict each other.
    pub fn check(&self) -> Result<(), TimingError> {
        let out_of_range = |(_, given): &(_, Duration)| !(PERIOD_MIN..=PERIOD_MAX).contains(given);
        if let Some((period, given)) = self.periods().into_iter().find(out_of_range) {
            return Err(TimingError::OutOfRange { period, given });
        }

        let are_in_order = self.raft_heartbeat < self.election_min && self.election_min < self.election_max;
        if !are_in_order {
            return Err(TimingError::Election {
                heartbeat: self.raft_heartbeat,
                min: self.election_min,
                max: self.election_max,
            });
        }

        // A job must have ended before its successor starts, even if both clocks drift by 10 %.
        let needed = (self.ack_age_max + self.lease + self.kill).mul_f64(1.0 / 0.9);
        let given = self.owner_lost_after.mul_f64(1.0 / 1.1);
        if needed > given {
            return Err(TimingError::LeaseOutlivesOwner { needed, given });
        }
        Ok(())
    }

    /// The longest lease that passes [`Self::check`], in whole tenths of a second.
    pub fn lease_max(&self) -> Duration {
        // The factor 0.9 / 1.1 allows both clocks to drift by 10 %.
        let silence_ms = self.owner_lost_after.as_millis() * 9 / 11;
        // The two extra milliseconds make up for the fractions that `as_millis` truncates.
        let others_ms = self.ack_age_max.as_millis() + self.kill.as_millis() + 2;
        let tenths = silence_ms.saturating_sub(others_ms) / 100;
        Duration::from_millis(u64::try_from(tenths * 100).unwrap_or(u64::MAX))
    }

    /// The longest round trip of a heartbeat that keeps a leader in office. With a longer one it could renew no leases,
    /// and so has to make way for another.
    pub(crate) fn round_trip_max(&self) -> Duration {
        self.ack_age_max.saturating_sub(self.raft_heartbeat).max(self.raft_heartbeat)
    }

    /// A node that lacks a committed entry for longer, or gets no append, counts as unreachable. It allows for
    /// several slow syncs, and for an election.
    pub fn lag_max(&self) -> Duration {
        (SYNC_MAX * 5).max(self.election_max * 5)
    }

    /// The periods of workers. Their lease and the heartbeat timeout before their loss are both doubled, so they meet
    /// the condition of [`Self::check`] too.
    pub fn workers(&self) -> WorkerTiming {
        WorkerTiming {
            heartbeat: (self.node_heartbeat * 4).min(self.lease / 5),
            lease: self.lease * 2,
            lost_after: self.owner_lost_after * 2,
        }
        .bounded()
    }

    fn periods(&self) -> [(&'static str, Duration); 10] {
        [
            ("raft_heartbeat", self.raft_heartbeat),
            ("election_min", self.election_min),
            ("election_max", self.election_max),
            ("node_heartbeat", self.node_heartbeat),
            ("ack_age_max", self.ack_age_max),
            ("lease", self.lease),
            ("kill", self.kill),
            ("owner_lost_after", self.owner_lost_after),
            ("snapshot_step", self.snapshot_step),
            ("snapshot_every", self.snapshot_every),
        ]
    }
}

/// The periods of workers. Servers send them to their workers, so a released field never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerTiming {
    pub heartbeat: Duration,
    /// A worker may run jobs for this long after it sent its last acknowledged heartbeat.
    pub lease: Duration,
    /// After a worker has missed heartbeats for this long, its jobs start elsewhere.
    pub lost_after: Duration,
}

impl WorkerTiming {
    /// Clamps the periods, so that no loop spins and no sum overflows.
    pub fn bounded(self) -> Self {
        let heartbeat = self.heartbeat.clamp(PERIOD_MIN * 10, PERIOD_MAX);
        Self { heartbeat, lease: self.lease.min(PERIOD_MAX), ..self }
    }

    /// A worker that gets no acknowledgement for this long tries another server. An election takes less.
    pub fn response_max(&self) -> Duration {
        (self.heartbeat * 3 / 2).max(Duration::from_secs(1))
    }

    /// A gateway closes a connection without a heartbeat for this long.
    pub fn connection_idle_max(&self) -> Duration {
        self.response_max() * 2
    }

    /// After a worker has missed heartbeats for this long, its instances start elsewhere. The leader waits twice as
    /// long unless the gateway has seen the worker fail.
    pub fn silent_after(&self) -> Duration {
        (self.heartbeat * 5).max(self.response_max() * 3)
    }

    /// After this long without heartbeats a worker counts as unreachable, for the brake and for operators.
    pub fn unreachable_after(&self) -> Duration {
        (self.silent_after() / 2).min(self.lost_after / 2)
    }

    /// The longest time for which the leader judges no worker, because most are unreachable.
    pub fn brake_max(&self) -> Duration {
        self.lost_after * 10
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_fit_together() {
        Timing::default().check().expect("defaults");
    }

    #[test]
    fn the_periods_of_workers_are_those_of_the_manual_and_meet_the_condition_of_leases() {
        let workers = Timing::default().workers();
        let periods = [
            workers.heartbeat,
            workers.response_max(),
            workers.unreachable_after(),
            workers.silent_after(),
            workers.lease,
            workers.lost_after,
            workers.brake_max(),
        ];
        assert_eq!(periods, [2, 3, 5, 10, 20, 30, 300].map(Duration::from_secs));
        for owner_lost_after in [2, 8, 15, 600].map(Duration::from_secs) {
            let timing = Timing { owner_lost_after, ..Timing::default() };
            let WorkerTiming { lease, lost_after, .. } =
                Timing { lease: timing.lease_max(), ..timing }.workers();
            Timing { lease, owner_lost_after: lost_after, ..Timing::default() }.check().expect("it fits");
        }
    }

    #[test]
    fn a_lease_that_outlives_its_owner_is_refused() {
        let timing = Timing { lease: Duration::from_millis(10_800), ..Timing::default() };
        assert!(matches!(timing.check(), Err(TimingError::LeaseOutlivesOwner { .. })));
    }

    #[test]
    fn the_longest_lease_fits_and_a_longer_one_does_not() {
        for owner_lost_after_ms in [1_900, 2_600, 8_000, 11_000, 15_000, 60_000] {
            let owner_lost_after = Duration::from_millis(owner_lost_after_ms);
            let timing = Timing { owner_lost_after, ..Timing::default() };
            let fits = |lease| Timing { lease, ..timing.clone() }.check().is_ok();
            let longest = timing.lease_max();
            assert_eq!(fits(longest), !longest.is_zero(), "{owner_lost_after_ms}: {longest:?}");
            assert!(!fits(longest + Duration::from_millis(103)), "{owner_lost_after_ms}: {longest:?}");
        }
        let before = Timing { owner_lost_after: Duration::from_secs(8), ..Timing::default() };
        assert_eq!(before.lease_max(), Duration::from_secs(5), "as it was when 8 s were the default");
    }

    #[test]
    fn a_period_that_never_ends_or_never_lasts_is_refused() {
        for endless in [Duration::MAX, Duration::from_secs(u64::MAX / 2), Duration::ZERO] {
            let timing = Timing { lease: endless, kill: endless, ..Timing::default() };
            assert!(matches!(timing.check(), Err(TimingError::OutOfRange { period: "lease", .. })));
        }
    }

    #[test]
    fn an_election_timeout_within_the_heartbeat_is_refused() {
        let timing = Timing { election_min: Duration::from_millis(100), ..Timing::default() };
        assert!(matches!(timing.check(), Err(TimingError::Election { .. })));
    }
}
