//! Counts how often this node has lost its leadership without handing it over, for the doctor.
//!
//! Terms alone would also count planned changes of the leader, crashes, and the split votes of a bootstrap. A
//! leader that is replaced while it runs shows that its heartbeats are late, or that their responses are.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard},
};

use capstan_types::doctor::LOST_TERMS_WINDOW;
use tokio::time::Instant;

/// The recent terms of this node as the leader that have ended against its will.
#[derive(Default)]
pub(crate) struct LostTerms(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// The term in which this node leads.
    led: Option<u64>,
    /// The last term that it has offered to end.
    handed_over: Option<u64>,
    /// The times of the losses, oldest first.
    losses: VecDeque<Instant>,
}

impl LostTerms {
    /// Records a loss if a term that this node led has ended without a handover. `led` is the current term, if this
    /// node leads in it.
    pub(crate) fn observe(&self, led: Option<u64>) {
        let mut inner = self.lock();
        let before = std::mem::replace(&mut inner.led, led);
        let has_ended = before.is_some() && before != led;
        if has_ended && before != inner.handed_over {
            inner.losses.retain(is_recent);
            inner.losses.push_back(Instant::now());
        }
    }

    /// Marks the end of the current term as planned, so that it counts as no loss.
    pub(crate) fn note_handover(&self) {
        let mut inner = self.lock();
        inner.handed_over = inner.led;
    }

    /// The number of losses within [`LOST_TERMS_WINDOW`].
    pub(crate) fn count(&self) -> u64 {
        self.lock().losses.iter().filter(|at| is_recent(at)).count() as u64
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

fn is_recent(at: &Instant) -> bool {
    at.elapsed() < LOST_TERMS_WINDOW
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_recent_terms_that_end_without_a_handover_count() {
        let terms = LostTerms::default();
        for led in [None, Some(1), Some(1)] {
            terms.observe(led);
        }
        terms.note_handover();
        terms.observe(None);
        assert_eq!(terms.count(), 0);
        for led in [Some(3), None, None, Some(5), Some(7)] {
            terms.observe(led);
        }
        assert_eq!(terms.count(), 2);
        tokio::time::advance(LOST_TERMS_WINDOW).await;
        assert_eq!(terms.count(), 0);
    }
}
