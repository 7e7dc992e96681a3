//! The clock, the random bits and the stop signal of a node. Only the binary and the simulator construct
//! them.

use std::time::Duration;

use capstan_model::time::Timestamp;

/// The wall clock and the monotonic clock of a machine.
pub trait Clock: Send + Sync + 'static {
    /// The wall clock, which may jump.
    fn wall(&self) -> Timestamp;

    /// Time since some fixed moment, which only grows; shared with the guardian (CLOCK_BOOTTIME).
    fn monotonic(&self) -> Duration;
}

/// A source of random numbers.
pub trait Entropy: Send + Sync + 'static {
    fn u64(&self) -> u64;

    fn u128(&self) -> u128 {
        u128::from(self.u64()) << 64 | u128::from(self.u64())
    }
}

/// Called once if this node must stop: its storage can no longer be trusted, or Raft has died.
pub trait FatalSink: Send + Sync + 'static {
    /// Stops the process with exit code 74, or the simulated node.
    fn fatal(&self, reason: &str);
}
