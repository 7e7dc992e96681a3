//! Waits for disk space while the node starts. Its instances keep running meanwhile.

use std::{convert::Infallible, io, time::Duration};

use capstan_os::Space;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::work::disk::DiskKeeper;

const POLL_EVERY: Duration = Duration::from_secs(1);
/// Polls between two attempts to make room, each with a warning in the log.
const POLLS_PER_SWEEP: u32 = 30;
const FEW_FILES_BYTES: u64 = 1 << 20;

/// The free space that the node waits for. Opening the store writes to it, sometimes more than the reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequiredSpace {
    /// A multiple of the reserve.
    reserves: u64,
}

/// Waits until the data and work directories have room for the few files that each start writes, such as those of the
/// trial container. That is enough for a worker to start, after which it can be told to delete a volume.
pub(crate) async fn wait_while_full(keeper: &DiskKeeper) {
    for directory in [&keeper.data, &keeper.work] {
        RequiredSpace::FEW_FILES.wait_for(|| Space::at(directory), keeper).await;
    }
}

impl RequiredSpace {
    const FEW_FILES: Self = Self { reserves: 0 };
    pub(super) const RESERVE: Self = Self { reserves: 1 };

    /// The space for the next attempt.
    pub(super) fn doubled(self) -> Self {
        Self { reserves: self.reserves.saturating_mul(2) }
    }

    /// Returns how many bytes must be free on this disk. The result is at most half of the disk, since more may never
    /// become free.
    fn bytes(self, space: Space) -> u64 {
        let wanted = match self.reserves {
            0 => FEW_FILES_BYTES,
            reserves => space.reserve().saturating_mul(reserves),
        };
        wanted.min(space.total / 2)
    }

    /// Waits until the disk has this much free. Without the wait, a supervisor would restart the node again
    /// and again, and the guardian would end the instances.
    pub(super) async fn wait_for(self, space: impl Fn() -> io::Result<Space>, keeper: &DiskKeeper) {
        // `biased` polls `make_room` first. If there is room, it returns before `keep_instances` runs. So a node that
        // keeps failing for another reason does not extend the guardian's wait.
        tokio::select! {
            biased;
            () = self.make_room(space, keeper) => {}
            never = keep_instances(keeper) => match never {},
        }
    }

    /// Polls the disk until it has the required space. Every [`POLLS_PER_SWEEP`] polls it evicts work and deletes
    /// files. If the free space cannot be read, it returns, unless an earlier attempt has run out of space and
    /// [`Self::doubled`] the requirement.
    async fn make_room(self, space: impl Fn() -> io::Result<Space>, keeper: &DiskKeeper) {
        for poll in 0_u32.. {
            match space() {
                Ok(space) if space.free >= self.bytes(space) => {
                    if poll > 0 {
                        info!(free_bytes = space.free, "the disk has space again");
                    }
                    return;
                }
                Ok(space) if poll % POLLS_PER_SWEEP == 0 => {
                    warn!(
                        free_bytes = space.free,
                        wanted_bytes = self.bytes(space),
                        "the disk is nearly full: waiting for space before the node starts"
                    );
                    if let Err(error) = keeper.evict_at_start().await {
                        warn!(%error, "cannot measure the files of running work");
                    }
                    keeper.sweep_at_start(|space| self.bytes(space)).await;
                }
                Ok(_) => {}
                Err(error) => {
                    warn!(%error, "cannot read the free disk space");
                    let is_first_attempt = self.reserves <= Self::RESERVE.reserves;
                    if is_first_attempt {
                        return;
                    }
                }
            }
            sleep(POLL_EVERY).await;
        }
    }
}

/// Keeps extending the time for which the guardian waits for this node before it ends the instances.
async fn keep_instances(keeper: &DiskKeeper) -> Infallible {
    loop {
        keeper.executor.guardian_client().extend_wait();
        sleep(POLL_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wanted_space_doubles_up_to_half_of_the_disk() {
        let disk = Space { free: 0, total: 1_000 };
        let wanted = std::iter::successors(Some(RequiredSpace::RESERVE), |room| Some(room.doubled()));
        let bytes: Vec<_> = wanted.take(6).map(|room| room.bytes(disk)).collect();
        assert_eq!(bytes, [50, 100, 200, 400, 500, 500]);
    }
}
