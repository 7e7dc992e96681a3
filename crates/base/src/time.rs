//! Time as a plain value: nothing here can read a clock.

use std::time::Duration;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A moment, in nanoseconds since the Unix epoch.
///
/// In replicated code it is log time, stamped by the leader; in the times of a try it is the owner's wall
/// clock.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{}.{:09}", self.0 / 1_000_000_000, self.0 % 1_000_000_000)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The epoch; also "no entry has a time yet".
    pub const ZERO: Self = Self(0);

    /// Saturates in the year 2554.
    pub fn after(self, wait: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// No earlier than the epoch.
    pub fn before(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// The time since `earlier`; zero if it lies ahead.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Whole seconds since the epoch.
    pub fn as_secs(self) -> u64 {
        self.0 / 1_000_000_000
    }
}
