//! Deletes unused files when a disk fills: first what can be fetched or built again, and only then old output.
//!
//! Levels are in tenths of [the reserve](Space::reserve). Uploads and the logs of tries stop at 20.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use capstan_guardian::{LOCK_FILE, logs::LogDirectory, output::Bounds, scratch};
use capstan_os::Space;
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, interval_at, sleep},
};

use super::{DiskKeeper, device, entries, helper::DiskTask, sizes::size_of};
use crate::work::{cell::Drivers, executor::local::space_at};

const BEGINS_AT: u64 = 30;
const URGENT_AT: u64 = 25;
const ENDS_AT: u64 = 40;
const POLL_EVERY: Duration = Duration::from_secs(2);
/// The wait between two sweeps that do not help doubles up to this time.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A file that was in use a moment ago may be needed again, by an update or after a crash.
const UNUSED_MIN: Duration = Duration::from_secs(20 * 60);
const URGENT_UNUSED_MIN: Duration = Duration::from_secs(3);
/// After a reboot no image is in use, until the cluster has placed the instances of this cell again.
const PLACEMENT_WAIT: Duration = Duration::from_secs(10);
/// Newer output may explain why the disk is full.
const OUTPUT_AGE_MIN: Duration = Duration::from_secs(60 * 60);
/// When the files of killed pulls are deleted: after the start of the node, and from then on.
const GARBAGE_AFTER: Duration = Duration::from_secs(60);
const GARBAGE_EVERY: Duration = Duration::from_secs(60 * 60);

/// The need of one file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SpaceShortage {
    /// The free space at which the sweep ends.
    free_bytes: u64,
    /// The same for files that are worth more; `None` if they can stay.
    urgent_bytes: Option<u64>,
}

impl SpaceShortage {
    /// Returns the shortage of a disk, or `None` if it has enough space. `lacking` is the number of bytes that a
    /// refused write was short of, or 0. Levels are in tenths of the reserve.
    fn of(space: Space, lacking: u64) -> Option<Self> {
        let level = |tenths| space.reserve() / 10 * tenths;
        let free_bytes_for_write = space.free.saturating_add(lacking);
        let can_meet_demand = lacking > 0 && free_bytes_for_write < space.total;
        let needed_for_write = if can_meet_demand { free_bytes_for_write + level(5) } else { 0 };
        let urgent_below = needed_for_write.max(level(URGENT_AT));
        if space.free >= urgent_below.max(level(BEGINS_AT)) {
            return None;
        }
        let urgent_bytes = (space.free < urgent_below).then_some(urgent_below);
        Some(Self { free_bytes: urgent_below.max(level(ENDS_AT)), urgent_bytes })
    }
}

impl DiskKeeper {
    /// Polls the data and work disks, deletes unused files, and expires old output once an hour. The pause between
    /// sweeps doubles until the free space of a disk changes by a tenth of its reserve, or a blob is `refused`. Never
    /// returns.
    pub(super) async fn keep_sweeping(
        &self,
        is_cell: impl Fn() -> bool,
        drivers: Option<&Arc<dyn Drivers>>,
        mut refused: Option<watch::Receiver<u64>>,
    ) {
        let mut cell_since = None::<Instant>;
        let mut expired_at = SystemTime::now();
        let mut swept_at = Instant::now();
        let mut pause = Duration::ZERO;
        let mut levels = [None; 2];
        loop {
            let lacking_bytes = tokio::select! {
                Some(bytes) = next_refusal(refused.as_mut()) => bytes,
                () = sleep(POLL_EVERY) => 0,
            };

            let has_expired_lately = expired_at.elapsed().is_ok_and(|passed| passed < OUTPUT_AGE_MIN);
            if !has_expired_lately {
                expired_at = SystemTime::now();
                log_failure(expire_output(drivers, Bounds::default().age_max).await);
            }

            let spaces = [space_at(self.data.clone()).await, space_at(self.work.clone()).await];
            let level_of = |space: Space| space.free.checked_div(space.reserve() / 10);
            let new_levels = spaces.map(|space| space.and_then(level_of));
            if new_levels != levels || lacking_bytes > 0 {
                pause = Duration::ZERO;
            }
            levels = new_levels;

            // After a reboot, no image is in use until the cluster has placed the instances again.
            if cell_since.is_none() && is_cell() {
                cell_since = Some(Instant::now());
            }
            let knows_needed_images =
                drivers.is_none() || cell_since.is_some_and(|at| at.elapsed() > PLACEMENT_WAIT);
            if swept_at.elapsed() >= pause && (knows_needed_images || lacking_bytes > 0) {
                self.sweep(drivers, lacking_bytes, SpaceShortage::of).await;
                swept_at = Instant::now();
                pause = (pause * 2).clamp(POLL_EVERY, PAUSE_MAX);
            }
        }
    }

    /// Deletes the files of killed pulls every hour. Each pull does that too, but a machine may never pull again.
    pub(super) async fn keep_deleting_garbage(&self) {
        let Some(images) = &self.images else { return };
        let mut due = interval_at(Instant::now() + GARBAGE_AFTER, GARBAGE_EVERY);
        loop {
            due.tick().await;
            log_failure(self.run_in_helper(DiskTask::DeleteGarbage(images.clone())).await.map(drop));
        }
    }

    /// Frees space on a low disk before the node begins its incarnation. Deletes the files of instances that a crash
    /// or a power cut has ended. The node does not know yet which images it needs, so the sweep stops at `wanted`
    /// free bytes.
    pub(crate) async fn sweep_at_start(&self, wanted: impl Fn(Space) -> u64) {
        // Another process may run this node, and its guardian then holds the lock.
        let is_only_node_process = self.executor.has_inheritance()
            || File::open(self.data.join(LOCK_FILE)).is_ok_and(|lock| lock.try_lock().is_ok());
        if !is_only_node_process || !self.is_low() {
            return;
        }

        let guardian = self.executor.instances();
        let Ok(kept) = guardian.kept().await else { return };
        let ended = entries(&self.directories.instances)
            .filter(|path| !kept.iter().any(|instance| self.directories.instance(instance.id) == *path));
        for directory in Vec::from_iter(ended) {
            log_failure(self.remove_at_start(directory).await);
        }

        let shortage = |space: Space, _| {
            let bytes = wanted(space);
            (space.free < bytes).then_some(SpaceShortage { free_bytes: bytes, urgent_bytes: Some(bytes) })
        };
        self.sweep(None, 0, shortage).await;
    }

    async fn remove_at_start(&self, directory: PathBuf) -> io::Result<()> {
        let guardian = self.executor.instances();
        spawn_blocking(move || guardian.remove(&directory)).await?
    }

    /// Whether the disk of the data directory or of the work directory has less than its reserve.
    pub(crate) fn is_low(&self) -> bool {
        [&self.data, &self.work].iter().any(|path| Space::at(path).is_ok_and(Space::is_low))
    }

    /// Frees space on each disk that has a `shortage`. On the work disk it deletes downloads, unused images and
    /// caches. On the data disk it deletes old output, but only if the shortage is urgent. `lacking` is the number of
    /// bytes that a refused blob was short of there.
    async fn sweep(
        &self,
        drivers: Option<&Arc<dyn Drivers>>,
        lacking: u64,
        shortage: impl Fn(Space, u64) -> Option<SpaceShortage>,
    ) {
        let data_shortage = space_at(self.data.clone()).await.and_then(|space| shortage(space, lacking));
        let work_shortage = if device(&self.data) == device(&self.work) {
            data_shortage
        } else {
            space_at(self.work.clone()).await.and_then(|space| shortage(space, 0))
        };

        if let Some(SpaceShortage { free_bytes, urgent_bytes }) = work_shortage {
            let unused_for = if urgent_bytes.is_some() { URGENT_UNUSED_MIN } else { UNUSED_MIN };
            log_failure(delete_oldest(self.directories.cached_downloads(), UNUSED_MIN, free_bytes).await);
            let images = self.images.clone();
            let caches = self.caches.clone();
            let needed = drivers.map(|drivers| drivers.needed_images()).unwrap_or_default();
            let task = DiskTask::Free { images, needed, unused_for, caches, free_bytes };
            log_failure(self.run_in_helper(task).await.map(drop));
        }
        if let Some(free_bytes) = data_shortage.and_then(|shortage| shortage.urgent_bytes) {
            log_failure(self.delete_output(drivers, free_bytes).await);
        }
    }

    /// Deletes old job logs and old output of instances if the data disk has less than `free_bytes`. Skips a
    /// directory that is smaller than a tenth of the reserve, or too small to make room for a refused blob.
    async fn delete_output(&self, drivers: Option<&Arc<dyn Drivers>>, free_bytes: u64) -> io::Result<()> {
        let is_worth_deleting = async |directory: &Path| {
            let directory = directory.to_owned();
            let is_large_enough = move |space: Space| {
                if space.free >= free_bytes {
                    return false;
                }
                let tenth = space.reserve() / 10;
                let missing_for_blob = free_bytes.saturating_sub(space.free + tenth * URGENT_AT);
                size_of(&directory, POLL_EVERY).bytes > tenth.max(missing_for_blob)
            };
            let space = space_at(self.data.clone()).await;
            spawn_blocking(move || space.is_some_and(is_large_enough)).await
        };

        let logs = LogDirectory::of(&self.data);
        if is_worth_deleting(logs.path()).await? {
            let running: Vec<_> = self
                .executor
                .running_tries()
                .iter()
                .map(|key| logs.path_of((key.request, key.job, key.try_no)))
                .collect();
            delete_oldest(
                entries(logs.path()).filter(move |log| !running.contains(log)),
                OUTPUT_AGE_MIN,
                free_bytes,
            )
            .await?;
        }
        if is_worth_deleting(&self.directories.outputs).await? {
            expire_output(drivers, OUTPUT_AGE_MIN).await?;
        }
        Ok(())
    }
}

async fn next_refusal(refused: Option<&mut watch::Receiver<u64>>) -> Option<u64> {
    let refused = refused?;
    refused.changed().await.ok()?;
    Some(*refused.borrow_and_update())
}

async fn expire_output(drivers: Option<&Arc<dyn Drivers>>, age_max: Duration) -> io::Result<()> {
    let Some(drivers) = drivers.cloned() else { return Ok(()) };
    spawn_blocking(move || drivers.expire_output(age_max)).await?
}

/// Deletes files or directories of at least this age, until their disk has `free_bytes`.
async fn delete_oldest(
    paths: impl Iterator<Item = PathBuf> + Send + 'static,
    age_min: Duration,
    free_bytes: u64,
) -> io::Result<()> {
    spawn_blocking(move || {
        let with_age = |path: PathBuf| {
            let modified = path.symlink_metadata().ok()?.modified().ok()?;
            Some((modified.elapsed().ok()?, path))
        };
        let mut old: Vec<_> = paths.filter_map(with_age).filter(|(age, _)| *age >= age_min).collect();
        old.sort();
        for (_, path) in old.iter().rev() {
            let lacks_space = Space::at(path).is_ok_and(|space| space.free < free_bytes);
            if !lacks_space {
                break;
            }
            scratch::remove_tree(path)?;
        }
        Ok(())
    })
    .await?
}

/// Logs an error. The failure of one store must not keep the others from making room.
fn log_failure(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(%error, "cannot delete unused files");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_begins_before_any_store_refuses_and_makes_room_for_a_refused_blob() {
        let of = |free, lacking| {
            SpaceShortage::of(Space { free, total: 2_000 }, lacking)
                .map(|it| (it.free_bytes, it.urgent_bytes))
        };
        assert_eq!(of(300, 0), None);
        assert_eq!(of(299, 0), Some((400, None)));
        assert_eq!(of(249, 0), Some((400, Some(250))));
        assert_eq!(of(600, 100), Some((750, Some(750))));
        assert_eq!(of(600, 1_500), None, "no sweep makes room for more than the disk");
    }
}
