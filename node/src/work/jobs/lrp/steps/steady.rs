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

/// Returns how long the instances of an LRP must keep running to count as stable. The time `given` in the spec wins.
/// Otherwise it is zero for an LRP with a monitor. Without a monitor, an instance counts as running as soon as it
/// starts, so it must last for [`UNMONITORED`], but at most for half of `wait_max`.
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
    /// Records that all these `instances` are running, and returns for how long the same ones have been. The time
    /// restarts from zero when any of them changes.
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
