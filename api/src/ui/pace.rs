//! Bounds the CPU time that open pages take from the rest of the node.

use std::time::Duration;

use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

/// The rendering of open pages takes at most one part in this many of one core. So even three nodes on two
/// cores keep 95 % of their writes.
const SHARE: u32 = 40;

/// The longest wait for a turn. A node with so many pages that they need more time gets slower. A browser
/// gives up a stream that is idle for much longer.
const TURN_WITHIN: Duration = Duration::from_secs(10);

/// Limits the CPU time of the web UI: holds the time from which an open page may be rendered again.
pub(super) struct RenderThrottle(Mutex<Instant>);

impl RenderThrottle {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Instant::now()))
    }

    /// Waits until a page may be rendered. Callers get their turns in order. `cost` is the expected time of the
    /// rendering, and `open` is the number of open pages on this node.
    pub(super) async fn wait_for_turn(&self, cost: Duration, open: usize) {
        let open = u32::try_from(open).unwrap_or(u32::MAX).max(1);
        // The pause after this turn limits rendering to 1/SHARE of a core, but lets every open page get a turn within
        // TURN_WITHIN.
        let pause = (cost * SHARE).min(TURN_WITHIN / open);
        let mut free_at = self.0.lock().await;
        sleep_until(*free_at).await;
        *free_at = Instant::now() + pause;
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_costly_page_delays_the_next_one() {
        let pace = RenderThrottle::new();
        let started = Instant::now();
        pace.wait_for_turn(Duration::from_millis(5), 2).await;
        assert_eq!(started.elapsed(), Duration::ZERO, "nothing was rendered before");
        pace.wait_for_turn(Duration::ZERO, 2).await;
        assert!(started.elapsed() >= Duration::from_millis(200), "{:?}", started.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn every_page_gets_a_turn_in_time() {
        const OPEN: usize = 100;
        let pace = RenderThrottle::new();
        let started = Instant::now();
        join_all((0..OPEN).map(|_| pace.wait_for_turn(Duration::from_secs(1), OPEN))).await;
        assert!(started.elapsed() <= TURN_WITHIN, "{:?}", started.elapsed());
    }
}
