//! Lets work gather, so that it travels together. An entry or a round costs much more than a command or a
//! read in it.

use std::time::Duration;

use capstan_model::{buggify, sometimes};
use tokio::sync::Notify;

/// With more work than this, the CPUs have enough to do, and waiting would only delay it.
const HIGH_LOAD: usize = 32;
/// The longest time between two pieces of work that belong together. Timers of tokio are not finer.
const ARRIVAL_GAP_MAX: Duration = Duration::from_millis(1);
/// After this many useless waits in a row, the number of skipped waits grows no more.
const USELESS_WAITS_MAX: u32 = 6;
/// Polls in a row that find nothing new. After one, work often came late: 64 clients wrote 7 % less.
const QUIET_POLLS: u32 = 2;
/// The most polls, in case new work never ends.
const POLLS_MAX: u32 = 64;

/// An adaptive batching delay, which waits for commands or reads that are likely to come. Clients that got their
/// responses together often call again together.
#[derive(Default)]
pub(crate) struct BatchDelay {
    expected: usize,
    backoff: WaitBackoff,
}

/// Skips waits that are unlikely to pay off: two after a useless wait, and up to 64 if that happens again and again.
#[derive(Default)]
pub(crate) struct WaitBackoff {
    /// Consecutive waits in which the expected work did not come.
    useless_waits: u32,
    skips_left: u32,
}

impl WaitBackoff {
    /// Returns whether the backoff skips the next wait. If so, uses up one of the remaining skips.
    pub(crate) fn skips_wait(&mut self) -> bool {
        let skips = self.skips_left > 0;
        if skips {
            self.skips_left -= 1;
        }
        skips
    }

    /// Records the result of a wait. Each useless one in a row doubles the number of waits to skip.
    pub(crate) fn record(&mut self, was_useful: bool) {
        self.useless_waits = if was_useful { 0 } else { (self.useless_waits + 1).min(USELESS_WAITS_MAX) };
        self.skips_left = if was_useful { 0 } else { 1 << self.useless_waits };
    }
}

impl BatchDelay {
    /// Sets the number of pieces that are likely to come: those that just got their responses, and all others on
    /// their way.
    pub(crate) fn expect(&mut self, pieces: usize) {
        self.expected = pieces;
    }

    /// Whether so much work is expected that waiting for it would only delay it.
    pub(crate) fn is_load_high(&self) -> bool {
        self.expected > HIGH_LOAD
    }

    /// Waits until the expected work is queued, or does not come soon. `ready` is notified of new work.
    pub(crate) async fn wait(&mut self, queued: impl Fn() -> usize, ready: &Notify) {
        if buggify!("buggify: work leaves before it gathers") || queued() >= self.expected {
            return;
        }
        if self.backoff.skips_wait() || self.is_load_high() {
            return yield_while_queue_grows(queued).await;
        }
        while queued() < self.expected {
            let has_timed_out = tokio::time::timeout(ARRIVAL_GAP_MAX, ready.notified()).await.is_err();
            if has_timed_out {
                sometimes!("expected work does not come");
                return self.backoff.record(false);
            }
        }
        self.backoff.record(true);
    }
}

/// Lets other tasks run until they add nothing more to a queue. tokio runs a task that was woken before the
/// tasks that were ready already. So without this, the first of many commands would travel alone.
async fn yield_while_queue_grows(queued: impl Fn() -> usize) {
    let mut previous_len = queued();
    let mut quiet_polls = 0;
    for _ in 0..POLLS_MAX {
        tokio::task::yield_now().await;
        let len = queued();
        quiet_polls = if len > previous_len { 0 } else { quiet_polls + 1 };
        if quiet_polls == QUIET_POLLS {
            return;
        }
        previous_len = len;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::{Instant, sleep};

    use super::*;

    /// The time before the next piece of work.
    const SOON: Duration = Duration::ZERO;
    const LATE: Duration = ARRIVAL_GAP_MAX.saturating_mul(3);

    /// Waits with one piece of work, while others come. Returns their number and the time.
    async fn wait(gathering: &mut BatchDelay, pauses: &[Duration]) -> (usize, Duration) {
        let queued = Cell::new(1);
        let ready = Notify::new();
        let began = Instant::now();
        let work = async {
            for pause in pauses {
                tokio::task::yield_now().await;
                sleep(*pause).await;
                queued.set(queued.get() + 1);
                ready.notify_one();
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = gathering.wait(|| queued.get(), &ready) => {}
            () = work => {}
        }
        (queued.get(), began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn expected_work_is_waited_for() {
        let mut gathering = BatchDelay::default();
        assert_eq!(wait(&mut gathering, &[SOON; 9]).await.0, 1, "nothing more was expected");
        gathering.expect(4);
        assert_eq!(wait(&mut gathering, &[SOON; 9]).await.0, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_vain_wait_the_next_ones_are_skipped() {
        let mut gathering = BatchDelay::default();
        gathering.expect(4);
        for skipped in [2, 4, 8] {
            let (gathered, took) = wait(&mut gathering, &[SOON, LATE, SOON]).await;
            assert_eq!(gathered, 2);
            assert!(took < LATE);
            for _ in 0..skipped {
                assert_eq!(wait(&mut gathering, &[LATE; 9]).await, (1, Duration::ZERO));
            }
        }
        assert_eq!(wait(&mut gathering, &[SOON; 9]).await.0, 4);
    }

    #[tokio::test]
    async fn a_crowd_waits_for_tasks_that_are_ready() {
        let mut gathering = BatchDelay::default();
        gathering.expect(HIGH_LOAD + 1);
        let queued = Cell::new(0);
        let ready = Notify::new();
        let work = async {
            for _ in 0..10 {
                queued.set(queued.get() + 1);
                tokio::task::yield_now().await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = gathering.wait(|| queued.get(), &ready) => {}
            () = work => {}
        }
        assert_eq!(queued.get(), 10);
    }

    #[tokio::test]
    async fn endless_work_does_not_hold_it_up() {
        let queued = Cell::new(0);
        yield_while_queue_grows(|| queued.replace(queued.get() + 1)).await;
        assert_eq!(queued.get(), POLLS_MAX as usize + 1);
    }
}
