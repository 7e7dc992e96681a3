//! The two clocks of a guardian: the machine's time since boot, for leases and waits, and its wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use capstan_base::time::Timestamp;
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// A moment on CLOCK_BOOTTIME, in nanoseconds since the machine booted.
///
/// It is the same for all processes of a machine, cannot be set, and counts the time in which the machine
/// sleeps. So a node can send its guardian the end of its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BootTime(pub u64);

impl BootTime {
    pub fn now() -> Self {
        let time = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has CLOCK_BOOTTIME since 2.6.39");
        Self(u64::try_from(Duration::from(time).as_nanos()).expect("a machine is up for less than 584 years"))
    }

    /// The moment `wait` later; saturates.
    pub fn after(self, wait: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX)))
    }

    pub fn since_boot(self) -> Duration {
        Duration::from_nanos(self.0)
    }

    /// For a moment in the past.
    pub fn on_wall_clock(self) -> Timestamp {
        wall().before(Self::now().since(self))
    }

    /// The time since an earlier moment; zero if that is in the future.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Reads the wall clock; a clock set before 1970 reads as 1970.
pub(crate) fn wall() -> Timestamp {
    Timestamp::ZERO.after(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}
