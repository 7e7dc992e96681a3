//! Waits for disk space before the node opens its store.

use std::time::Duration;

use capstan_raft_store::engine::{Disk, Space};
use tracing::{info, warn};

use crate::work::disk::DiskKeeper;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Looks between two warnings in the log.
const LOOKS_PER_WARNING: u32 = 30;

/// The free space that the node waits for. Opening the store writes to it, sometimes more than the reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Room {
    /// A multiple of the reserve.
    reserves: u64,
}

impl Room {
    pub(super) const RESERVE: Self = Self { reserves: 1 };

    /// The space for the next attempt.
    pub(super) fn doubled(self) -> Self {
        Self { reserves: self.reserves.saturating_mul(2) }
    }

    /// At most half of the disk, since more may never become free.
    fn bytes(self, space: Space) -> u64 {
        space.reserve().saturating_mul(self.reserves).min(space.total / 2)
    }

    /// Waits until the disk has this much free. Without the wait, a supervisor would restart the node again
    /// and again.
    pub(crate) async fn wait_for(self, disk: &dyn Disk, keeper: &DiskKeeper) {
        for look in 0_u32.. {
            match disk.space() {
                Ok(space) if space.free >= self.bytes(space) => {
                    if look > 0 {
                        info!(free_bytes = space.free, "the disk has space again");
                    }
                    return;
                }
                Ok(space) if look % LOOKS_PER_WARNING == 0 => {
                    warn!(
                        free_bytes = space.free,
                        wanted_bytes = self.bytes(space),
                        "the disk is nearly full: waiting for space before opening the store"
                    );
                    keeper.sweep_at_start().await;
                }
                Ok(_) => {}
                Err(error) => {
                    warn!(%error, "cannot read the free disk space");
                    if self == Self::RESERVE {
                        return;
                    }
                }
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wanted_space_doubles_up_to_half_of_the_disk() {
        let disk = Space { free: 0, total: 1_000 };
        let wanted = std::iter::successors(Some(Room::RESERVE), |room| Some(room.doubled()));
        let bytes: Vec<_> = wanted.take(6).map(|room| room.bytes(disk)).collect();
        assert_eq!(bytes, [50, 100, 200, 400, 500, 500]);
    }
}
