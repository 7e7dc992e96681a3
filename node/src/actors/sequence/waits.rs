//! The waits of a sequence: whole runs of jobs that only wait, and the times before retries.
//!
//! An actor polls each of its timers whenever it wakes up. So one timer serves all waits: there may be ten
//! thousand.

use std::{collections::BTreeSet, time::Duration};

use actix::{AsyncContext, Context, SpawnHandle};
use capstan_model::requests::command::TryEnd;
use tokio::time::Instant;

use super::{Sequence, Stage, StartedTry};
use crate::work::executor::{Outcome, TryKey};

/// The most waits that end in one turn of the actor. Their reports leave before the next turn.
const ENDS_MAX: usize = 256;

/// What a timer of a job is for: a try that only sleeps, or the delay before a retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    /// The run of this try.
    Try(TryKey),
    /// The time before the retry of this try.
    Retry(TryKey),
}

/// The pending sleep and retry timers of the actor that runs a group of jobs (a sequence).
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// Ordered by their ends.
    open: BTreeSet<(Instant, Wait)>,
    /// The timer of the actor, and the moment at which it rings.
    timer: Option<(Instant, SpawnHandle)>,
}

impl Waits {
    /// Returns the end of the wait. The caller then calls [`Sequence::fire_timers`], which sets the timer.
    pub(super) fn begin(&mut self, duration: Duration, wait: Wait) -> Instant {
        let end = Instant::now() + duration;
        self.open.insert((end, wait));
        end
    }

    pub(super) fn cancel(&mut self, end: Instant, wait: Wait) {
        self.open.remove(&(end, wait));
    }

    /// Removes the first wait that is over.
    fn pop(&mut self, now: Instant) -> Option<Wait> {
        let is_over = self.open.first().is_some_and(|(end, _)| *end <= now);
        if is_over { self.open.pop_first().map(|(_, wait)| wait) } else { None }
    }
}

impl Sequence {
    /// Ends the waits that are over, and sets the timer for the next one.
    pub(super) fn fire_timers(&mut self, ctx: &mut Context<Self>) {
        let now = Instant::now();
        // End only a batch in each turn of the actor, so that its reports are sent before the next turn.
        for _ in 0..ENDS_MAX {
            match self.waits.pop(now) {
                Some(Wait::Try(key)) => self.wait_ended(key, ctx),
                Some(Wait::Retry(key)) => self.propose_retry(key, ctx),
                None => break,
            }
        }
        let Some((end, _)) = self.waits.open.first().copied() else { return };
        if self.waits.timer.is_some_and(|(rings_at, _)| rings_at <= end) {
            return;
        }
        if let Some((_, timer)) = self.waits.timer.take() {
            ctx.cancel_future(timer);
        }
        let timer = ctx.run_later(end.saturating_duration_since(now), |sequence, ctx| {
            sequence.waits.timer = None;
            sequence.fire_timers(ctx);
        });
        self.waits.timer = Some((end, timer));
    }

    fn wait_ended(&mut self, key: TryKey, ctx: &mut Context<Self>) {
        if let Some(StartedTry { stage: Stage::Timer { began, .. }, .. }) = self.held.get(&key) {
            let outcome = Outcome::plain(TryEnd::Complete, *began, self.tools.host.clock.wall());
            self.report_end(key, outcome, ctx);
        }
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::{Epoch, JobId, RequestId, TryNo};

    use super::*;

    fn wait(job: u8) -> Wait {
        let request = RequestId([1; 12]);
        let job = JobId([job; 4]);
        Wait::Try(TryKey { request, job, try_no: TryNo(1), epoch: Epoch(1) })
    }

    #[tokio::test(start_paused = true)]
    async fn waits_end_in_the_order_of_their_ends() {
        let secs = Duration::from_secs;
        let mut waits = Waits::default();
        let start = Instant::now();
        waits.begin(secs(3), wait(1));
        let cancelled = waits.begin(secs(1), wait(2));
        waits.begin(secs(2), wait(3));
        waits.cancel(cancelled, wait(2));
        let mut ended = |after| std::iter::from_fn(|| waits.pop(start + secs(after))).collect::<Vec<_>>();
        assert_eq!(ended(1), []);
        assert_eq!(ended(3), [wait(3), wait(1)]);
        assert_eq!(ended(9), []);
    }
}
