//! Keeps the log of an orderly stop free of errors.
//!
//! openraft logs an error for each message that arrives or is in flight when it stops, also if it was told to. The callers
//! get these errors too. The store itself reports a failed disk, and an end of Raft that nobody has asked for.

use std::sync::atomic::{AtomicBool, Ordering};

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::{Layer, layer::Context};

static IS_EXPECTED: AtomicBool = AtomicBool::new(false);

/// Drops the errors of openraft from now on. Call it just before this process stops Raft for good.
pub(crate) fn expect_raft_stop() {
    IS_EXPECTED.store(true, Ordering::Release);
}

/// The layer of the log that drops them.
pub(super) struct RaftStopFilter;

impl<S: Subscriber> Layer<S> for RaftStopFilter {
    /// Suppresses the errors that openraft logs while Raft is expected to stop.
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        let is_error_of_raft = *metadata.level() == Level::ERROR && metadata.target().starts_with("openraft");
        !(is_error_of_raft && IS_EXPECTED.load(Ordering::Acquire))
    }
}
