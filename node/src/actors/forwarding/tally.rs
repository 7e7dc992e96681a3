//! Counts the lines that were sent and lost, and reports them to a server with the present failure.

use std::{
    fs, mem,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use capstan_guardian::forwarding::ForwardingDirectory;
use capstan_model::time::Timestamp;
use capstan_raft_store::ports::Clock;
use capstan_types::cluster::ForwardingHealth;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{ForwardingLink, blocking};
use crate::{
    net::gateway::forwarding::{ForwardingReport, LineCounts, REPORT_EVERY},
    os::clock::SystemClock,
};

/// A collector that restarts is not a problem.
const FAILURE_LASTS_MIN: Duration = Duration::from_secs(15);
/// The longest time from a pause to the result of the next attempt.
const ATTEMPT_MAX: Duration = Duration::from_secs(15);
/// Losses are a finding for this time after the last one, also across a restart.
const LOSSES_SHOWN_FOR: Duration = Duration::from_secs(60 * 60);
const LOSSES_FILE: &str = "losses.json";

pub(super) struct Tally {
    control: ForwardingDirectory,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    /// Since the last report.
    unreported: LineCounts,
    /// The collector's reason for its last refusal.
    refusal: String,
    failure: Option<Failure>,
}

struct Failure {
    reason: String,
    since: Instant,
    /// Without a further failure by then, nothing is left to send.
    until: Instant,
}

/// The recent losses, as a note on the disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Losses {
    health: ForwardingHealth,
    last_at: Timestamp,
}

impl Tally {
    pub(super) fn new(control: ForwardingDirectory) -> Self {
        Self { control, counts: Mutex::default() }
    }

    pub(super) fn note_sent(&self, taken: u64, refused: u64, message: String) {
        let mut counts = self.counts();
        if counts.failure.take().is_some() {
            info!("the log collector gets logs again");
        }
        counts.unreported.sent += taken;
        counts.unreported.refused += refused;
        if refused > 0 {
            counts.refusal = message;
        }
    }

    pub(super) fn note_gaps(&self, gaps: u64) {
        self.counts().unreported.gaps += gaps;
    }

    /// Records a failed attempt, and logs the first one of a series. The next attempt follows after `pause`.
    pub(super) fn note_failure(&self, reason: String, pause: Duration) {
        let now = Instant::now();
        let mut counts = self.counts();
        // A series ends if no attempt fails by `until`, which means that nothing was left to send.
        let earlier = counts.failure.take().filter(|failure| now < failure.until);
        if earlier.is_none() {
            warn!(reason, "cannot forward logs: trying again");
        }
        let since = earlier.map_or(now, |failure| failure.since);
        counts.failure = Some(Failure { reason, since, until: now + pause + ATTEMPT_MAX });
    }

    /// Reports the counts and the health at each interval, unless there is nothing to say. Never returns.
    pub(super) async fn report(&self, link: &dyn ForwardingLink) {
        let losses_file = self.control.note_path(LOSSES_FILE);
        let stored = blocking({
            let losses_file = losses_file.clone();
            move || Ok(serde_json::from_slice(&fs::read(losses_file)?)?)
        });
        let mut losses: Losses = stored.await.unwrap_or_default();
        let mut last_health = ForwardingHealth::default();
        loop {
            sleep(REPORT_EVERY).await;
            let control = self.control.clone();
            let mut new_counts = mem::take(&mut self.counts().unreported);
            new_counts.dropped = blocking(move || control.take_dropped()).await.unwrap_or(0);
            let refusal = self.counts().refusal.clone();
            let has_new_losses = losses.add(new_counts, refusal, SystemClock.wall());
            if has_new_losses {
                let losses_file = losses_file.clone();
                let stored = losses.clone();
                // If the write fails, a restart forgets these losses.
                let _ = blocking(move || fs::write(losses_file, serde_json::to_vec(&stored)?)).await;
            }
            let mut report = ForwardingReport { new: new_counts, health: losses.health.clone() };
            report.health.failure = self.lasting_failure();
            let has_content = report != ForwardingReport::default();
            let has_health_changed = last_health != report.health;
            if has_content || has_health_changed {
                last_health = report.health.clone();
                link.report(report).await;
            }
        }
    }

    /// Returns why sending fails, if it has failed for at least [`FAILURE_LASTS_MIN`] and is still being retried.
    fn lasting_failure(&self) -> Option<String> {
        let counts = self.counts();
        let failure = counts.failure.as_ref().filter(|failure| Instant::now() < failure.until)?;
        (failure.since.elapsed() >= FAILURE_LASTS_MIN).then(|| failure.reason.clone())
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().expect("no holder of this lock panics")
    }
}

impl Losses {
    /// Forgets expired losses, and adds those in `new`. Returns whether `new` has any.
    fn add(&mut self, new: LineCounts, refusal: String, now: Timestamp) -> bool {
        if now.since(self.last_at) >= LOSSES_SHOWN_FOR {
            *self = Self::default();
        }
        if new.dropped + new.gaps + new.refused == 0 {
            return false;
        }
        warn!(
            dropped_lines = new.dropped,
            gaps = new.gaps,
            refused_lines = new.refused,
            "the log collector lacks some logs"
        );
        self.last_at = now;
        self.health.dropped_lines += new.dropped;
        self.health.gaps += new.gaps;
        self.health.refused_lines += new.refused;
        if new.refused > 0 {
            self.health.refusal = refusal;
        }
        true
    }
}
