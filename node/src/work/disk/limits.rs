//! Ends the instances and tasks whose own files exceed their `disk_mb`. A quota, with which the write would fail, needs
//! root.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::DiskKeeper;
use crate::work::cell::Drivers;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const MEASURE_MAX: Duration = Duration::from_secs(30);
/// The pause after a measurement is at least this many times as long, so that many files cost little CPU time.
const PAUSE_FACTOR: u32 = 10;

impl DiskKeeper {
    /// Keeps ending the instances and tasks that exceed their `disk_mb`. Never returns on a cell.
    pub(super) async fn enforce_limits(&self, drivers: Option<&dyn Drivers>) {
        let Some(drivers) = drivers else { return };
        loop {
            let begun = Instant::now();
            self.end_oversized(drivers).await;
            // Pause longer after a slow measurement, so that measuring many files takes little of the CPU time.
            sleep(POLL_INTERVAL.max(PAUSE_FACTOR * begun.elapsed())).await;
        }
    }

    async fn end_oversized(&self, drivers: &dyn Drivers) {
        let (directories, limits): (Vec<_>, Vec<_>) = drivers.disk_limits().into_iter().unzip();
        if directories.is_empty() {
            return;
        }
        let sizes = match self.measure_with_deleted(&directories, MEASURE_MAX).await {
            Ok(sizes) => sizes,
            Err(error) => return tracing::warn!(%error, "cannot measure the files of instances with disk_mb"),
        };
        for ((directory, disk_mb), size) in directories.iter().zip(limits).zip(sizes) {
            let used_mb = size.bytes.div_ceil(1 << 20);
            let reason = format!("its files take {used_mb} MiB, and disk_mb is {disk_mb}");
            if used_mb > disk_mb.into() && drivers.evict(directory, &reason) {
                tracing::warn!(reason, "ending an instance or a task");
            }
        }
    }
}
