//! Measures how long the same instances have run.

use std::time::Duration;

use capstan_client::receptor::{ActualLrp, DesiredLrp};
use tokio::time::Instant;

/// The time for which instances without a monitor must run. They are RUNNING as soon as they start, and an
/// instance that fails at once is started twice more within about a second.
const UNMONITORED: Duration = Duration::from_secs(5);

/// The instances that run, and the time since which they do.
#[derive(Debug, Default)]
pub(super) struct StabilityTimer {
    since: Option<(Instant, Vec<String>)>,
}

/// The time for which the instances of an LRP must run: `given` by the spec; else, without a monitor,
/// [`UNMONITORED`] or half of the time limit.
pub(super) fn required_stable_time(
    given: Option<Duration>,
    desired: &DesiredLrp,
    wait_max: Duration,
) -> Duration {
    let unmonitored =
        || if desired.manifest.monitor.is_none() { UNMONITORED.min(wait_max / 2) } else { Duration::ZERO };
    given.unwrap_or_else(unmonitored)
}

impl StabilityTimer {
    /// Returns the time for which these instances have run. All of them run now.
    pub(super) fn observe(&mut self, instances: &[ActualLrp]) -> Duration {
        let guids: Vec<_> = instances.iter().map(|instance| instance.instance_guid.clone()).collect();
        match &self.since {
            Some((since, earlier_guids)) if *earlier_guids == guids => since.elapsed(),
            _ => {
                self.since = Some((Instant::now(), guids));
                Duration::ZERO
            }
        }
    }

    /// Starts again, because an instance does not run.
    pub(super) fn reset(&mut self) {
        self.since = None;
    }
}
