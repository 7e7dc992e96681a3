//! The last polls of the ingress's proxies. One that cannot poll stays healthy, with old routes and certificates.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use tokio::time::Instant;

/// Longer than a poll with all its retries.
const STALE_AFTER: Duration = Duration::from_secs(60);

/// The time at which each proxy of the ingress last polled this node.
pub(crate) struct ProxyPolls {
    started: Instant,
    /// By index.
    last: Mutex<BTreeMap<u32, Instant>>,
}

impl ProxyPolls {
    pub(crate) fn new() -> Self {
        Self { started: Instant::now(), last: Mutex::default() }
    }

    pub(crate) fn note(&self, index: u32) {
        self.last.lock().expect("no holder panics").insert(index, Instant::now());
    }

    /// Whether the proxy with this index has not polled for [`STALE_AFTER`]. For a proxy that has never polled, the
    /// time counts from the start of this node.
    pub(crate) fn is_stale(&self, index: u32) -> bool {
        let last = self.last.lock().expect("no holder panics");
        let polled_at = last.get(&index).unwrap_or(&self.started);
        polled_at.elapsed() > STALE_AFTER
    }
}
