//! Ends the instance or the try whose own files take the reserve of the disk. Of volumes, only deleted files count.

use std::{collections::BTreeMap, io, path::PathBuf, time::Duration};

use capstan_guardian::{protocol::Holder, scratch};
use capstan_os::{Space, bytes_per_scarce_inode};
use capstan_types::words;
use nix::sys::statvfs::statvfs;
use tokio::time::{Instant, sleep};

use super::{DiskKeeper, entries, sizes::TreeSize};
use crate::work::{cell::Drivers, executor::local::space_at, instance::processes::ResumableInstance};

/// The next poll comes before a writer of this speed could reach the reserve.
const WRITE_BYTES_PER_MS: u64 = 2 << 20;
const POLL_MS: (u64, u64) = (50, 5_000);
/// While the disk has room, its files are measured at most this often.
const MEASURE_EVERY: Duration = Duration::from_secs(10);
const NEAR_RESERVES: u64 = 4;
const MEASURE_MAX: Duration = Duration::from_secs(2);
/// For more files than a quick measurement can count, as on a disk without inodes.
const COUNT_MAX: Duration = Duration::from_secs(30);

/// The directories of running work at one moment. `None` stands for an unknown size.
struct Measurement {
    space: Space,
    free_inodes: u64,
    sizes: BTreeMap<PathBuf, Option<TreeSize>>,
}

impl Measurement {
    /// Returns the directories whose work should be evicted, with their sizes, by their growth since `before`,
    /// largest first. Returns none if other files, such as those of a volume, have taken most of the space. Each file
    /// counts as at least `inode_bytes`, which is 0 unless inodes are scarce.
    fn culprits(&self, before: &Self, inode_bytes: u64) -> Vec<(&PathBuf, TreeSize)> {
        let are_inodes_scarce = inode_bytes > 0;
        let weight = |size: TreeSize| size.weight(inode_bytes);
        // A tree that was too large to count is the first suspect when inodes run out.
        let is_known = |size: &TreeSize| !size.is_partial || are_inodes_scarce;
        let grown = self.sizes.iter().filter_map(|(path, size)| {
            let size = (*size)?;
            let earlier_weight = match before.sizes.get(path) {
                Some(earlier) => weight(earlier.filter(is_known)?),
                None => 0,
            };
            let growth = weight(size).saturating_sub(earlier_weight);
            Some((growth, path, size))
        });
        let mut grown: Vec<_> = grown.collect();
        grown.sort_by_key(|(growth, ..)| std::cmp::Reverse(*growth));

        let total_growth: u64 = grown.iter().map(|(growth, ..)| growth).sum();
        // The earlier free space ignores inodes if they were not scarce yet.
        let free_by_inodes =
            if are_inodes_scarce { before.free_inodes.saturating_mul(inode_bytes) } else { u64::MAX };
        let space_consumed = before.space.free.min(free_by_inodes).saturating_sub(self.space.free);
        let is_work_the_cause = total_growth >= space_consumed.max(self.space.reserve() / 20) / 2;
        if !is_work_the_cause {
            return Vec::new();
        }

        let largest_growth = grown.first().map_or(0, |(growth, ..)| *growth);
        // Spare those that have grown much less than the first, and those too small to make a difference.
        grown.retain(|(growth, _, size)| {
            *growth > largest_growth / 2 && weight(*size) >= self.space.reserve() / 10
        });
        grown.into_iter().map(|(_, path, size)| (path, size)).collect()
    }
}

/// Returns the time until the next check of the disk: the time in which a fast writer could fill it up to the
/// reserve, within the bounds of [`POLL_MS`].
fn poll_wait(space: Space) -> Duration {
    let wait_ms = space.free.saturating_sub(space.reserve()) / WRITE_BYTES_PER_MS;
    let (shortest_ms, longest_ms) = POLL_MS;
    Duration::from_millis(wait_ms.clamp(shortest_ms, longest_ms))
}

impl DiskKeeper {
    /// Polls the disk, measures running work when the free space has moved, and ends work that takes the reserve. Never
    /// returns.
    pub(super) async fn guard_reserve(&self, drivers: Option<&dyn Drivers>) {
        let mut last_measurement = None::<Measurement>;
        let mut measured_at = None::<Instant>;
        let mut most_free_since_measured = 0;
        loop {
            let Some(space) = space_at(self.work.clone()).await else {
                sleep(MEASURE_EVERY).await;
                continue;
            };
            let unknown_sizes = || self.running_directories().into_iter().map(|path| (path, None)).collect();
            let before = last_measurement.get_or_insert_with(|| Measurement {
                space,
                free_inodes: self.free_inodes(),
                sizes: unknown_sizes(),
            });

            most_free_since_measured = space.free.max(most_free_since_measured);
            let is_due = if space.is_low() {
                let consumed = most_free_since_measured - space.free;
                let tolerance = space.reserve() / 20;
                let was_never_measured = measured_at.is_none();
                consumed > tolerance || was_never_measured
            } else {
                let is_near_reserve = space.free < NEAR_RESERVES * space.reserve();
                let tolerance = if is_near_reserve { space.reserve() / 10 } else { space.reserve() };
                let has_moved = before.space.free.abs_diff(space.free) > tolerance;
                // Growth needs an earlier size. Without one, old files would count as new.
                let has_unknown_size = before.sizes.values().any(Option::is_none);
                (has_moved || has_unknown_size) && measured_at.is_none_or(|at| at.elapsed() > MEASURE_EVERY)
            };

            if is_due && let Some(measurement) = self.measure_and_evict(space, before, drivers).await {
                *before = measurement;
                measured_at = Some(Instant::now());
                most_free_since_measured = space.free;
            }
            sleep(poll_wait(space)).await;
        }
    }

    /// Measures running work, and ends a culprit if the disk is low. Returns the new measurement; `None` if the disk
    /// has reached its reserve meanwhile.
    async fn measure_and_evict(
        &self,
        space: Space,
        before: &Measurement,
        drivers: Option<&dyn Drivers>,
    ) -> Option<Measurement> {
        if !space.is_low() {
            // There is no hurry, so count all files: a partial size is no baseline for later growth.
            return tokio::select! {
                measurement = self.measure_work(space, COUNT_MAX) => Some(measurement),
                () = self.await_shortage() => None,
            };
        }
        let inode_bytes = bytes_per_scarce_inode(&self.work);
        let are_inodes_scarce = inode_bytes > 0;
        let evict = |measurement: &_| self.evict(measurement, before, drivers);
        let time_limit = if are_inodes_scarce { COUNT_MAX } else { MEASURE_MAX };
        let mut measurement = self.measure_work(space, time_limit).await;
        let mut evicted_directory = evict(&measurement);

        // A quick measurement that ran out of time may have missed the culprit, so repeat it with more time.
        let was_cut_short =
            !are_inodes_scarce && measurement.sizes.values().flatten().any(|size| size.is_partial);
        if evicted_directory.is_none() && was_cut_short {
            measurement = self.measure_work(space, COUNT_MAX).await;
            evicted_directory = evict(&measurement);
        }
        if let Some(evicted_directory) = evicted_directory {
            // Forget its size, because a restart in place would use the same directory.
            measurement.sizes.remove(&evicted_directory);
            self.await_room().await;
        }
        Some(measurement)
    }

    async fn await_shortage(&self) {
        loop {
            match space_at(self.work.clone()).await {
                Some(space) if space.is_low() => return,
                space => sleep(space.map_or(MEASURE_EVERY, poll_wait)).await,
            }
        }
    }

    /// Ends the largest kept instance or task, if the disk is low and its files alone exceed the reserve. This is for
    /// a node that waits for space to start, and so has no earlier measurement to compare with.
    pub(crate) async fn evict_at_start(&self) -> io::Result<()> {
        let space = Space::at(&self.work)?;
        let guardian = self.executor.instances();
        if !space.is_low() {
            return Ok(());
        }

        let kept = guardian.kept().await.map_err(io::Error::other)?;
        let kept = Vec::from_iter(
            kept.iter().filter_map(ResumableInstance::read).filter(|instance| !instance.is_irreplaceable()),
        );
        let directories = Vec::from_iter(kept.iter().map(|instance| self.directories.instance(instance.id)));
        let sizes = self.measure_with_deleted(&directories, COUNT_MAX).await?;
        let inode_bytes = bytes_per_scarce_inode(&self.work);
        let largest = kept.iter().zip(sizes).max_by_key(|(_, size)| size.weight(inode_bytes));
        if let Some((kept, size)) = largest.filter(|(_, size)| size.weight(inode_bytes) >= space.reserve()) {
            let TreeSize { bytes, files, .. } = size;
            tracing::warn!(instance = %kept.output.display(), bytes, files, "ending work that fills the disk");
            guardian.end(kept.id).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn running_directories(&self) -> Vec<PathBuf> {
        entries(&self.directories.instances).chain(entries(&scratch::root(&self.work))).collect()
    }

    fn free_inodes(&self) -> u64 {
        statvfs(&self.work).map_or(u64::MAX, |disk| disk.files_available())
    }

    /// Measures `directories` within a time limit. Adds the deleted files that a workload still has open to the size
    /// of its directory.
    pub(super) async fn measure_with_deleted(
        &self,
        directories: &[PathBuf],
        within: Duration,
    ) -> io::Result<Vec<TreeSize>> {
        let mut sizes = self.measure(directories, within).await?;
        let disk_bytes = space_at(self.work.clone()).await.map_or(0, |space| space.total);
        for deleted in self.executor.instances().deleted_files(disk_bytes).await.map_err(io::Error::other)? {
            let directory = match deleted.holder {
                Holder::Instance(id) => self.directories.instance(id),
                Holder::Process(key) => scratch::root(&self.work).join(key.to_string()),
            };
            if let Some((_, size)) = directories.iter().zip(&mut sizes).find(|(path, _)| **path == directory)
            {
                size.bytes += deleted.bytes;
                size.files += deleted.files;
            }
        }
        Ok(sizes)
    }

    async fn measure_work(&self, space: Space, within: Duration) -> Measurement {
        let running_directories = self.running_directories();
        let free_inodes = self.free_inodes();
        let sizes = self.measure_with_deleted(&running_directories, within).await;
        let sizes =
            sizes.inspect_err(|error| tracing::warn!(%error, "cannot measure the files of running work"));
        // After an error, all sizes are unknown.
        let mut sizes = sizes.unwrap_or_default().into_iter();
        Measurement {
            space,
            free_inodes,
            sizes: running_directories.into_iter().map(|path| (path, sizes.next())).collect(),
        }
    }

    /// Ends one instance, task or try that fills the disk, and returns its directory. It tries those whose files have
    /// grown most since `before` first.
    fn evict(
        &self,
        after: &Measurement,
        before: &Measurement,
        drivers: Option<&dyn Drivers>,
    ) -> Option<PathBuf> {
        for (path, TreeSize { bytes, files, .. }) in
            after.culprits(before, bytes_per_scarce_inode(&self.work))
        {
            let reason = format!(
                "ended to save the disk of its machine: it kept writing outside its volumes \
                 (size: {}, files: {files})",
                words::size(bytes)
            );
            let is_evicted = drivers.is_some_and(|drivers| drivers.evict(path, &reason))
                || self.executor.evict(path, &reason);
            if is_evicted {
                tracing::warn!(directory = %path.display(), bytes, files, "ending work that fills the disk");
                return Some(path.clone());
            }
        }
        None
    }

    /// Waits up to [`MEASURE_MAX`] for the space of evicted work to become free, so that one shortage evicts only
    /// once.
    async fn await_room(&self) {
        let began = Instant::now();
        while began.elapsed() < MEASURE_MAX && space_at(self.work.clone()).await.is_some_and(Space::is_low) {
            sleep(Duration::from_millis(POLL_MS.0)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On a disk with a reserve of 1,000 bytes.
    fn measured(free: u64, sizes: &[(&str, u64)]) -> Measurement {
        let sizes = sizes
            .iter()
            .map(|&(name, bytes)| (name.into(), Some(TreeSize { bytes, files: 1, is_partial: false })));
        Measurement { space: Space { free, total: 20_000 }, free_inodes: 500, sizes: sizes.collect() }
    }

    fn first(after: &Measurement, before: &Measurement) -> Option<String> {
        after.culprits(before, 0).first().map(|(path, _)| path.display().to_string())
    }

    #[test]
    fn the_fastest_writer_ends_and_not_the_largest() {
        let before = measured(2_000, &[("large", 9_000), ("log", 0)]);
        assert_eq!(first(&measured(900, &[("large", 9_100), ("log", 1_000)]), &before).unwrap(), "log");
        assert_eq!(first(&measured(900, &[("large", 9_000), ("new", 1_100)]), &before).unwrap(), "new");
    }

    #[test]
    fn nothing_ends_if_that_would_not_help() {
        let mut before = measured(2_000, &[("app", 5_000)]);
        assert_eq!(first(&measured(900, &[("app", 5_200)]), &before), None, "a volume has taken most");
        assert_eq!(first(&measured(990, &[("small", 60)]), &measured(1_050, &[])), None);
        before.sizes.insert("app".into(), None);
        assert_eq!(first(&measured(900, &[("app", 5_000)]), &before), None, "its growth is unknown");
    }

    #[test]
    fn empty_files_count_when_inodes_are_scarce() {
        let mut after = measured(900, &[]);
        let before = measured(2_000, &[]);
        after.sizes.insert("sessions".into(), Some(TreeSize { bytes: 0, files: 110, is_partial: false }));
        assert_eq!((after.culprits(&before, 0).len(), after.culprits(&before, 10).len()), (0, 1));
    }

    #[test]
    fn a_writer_of_files_is_found_although_bytes_were_plentiful_and_its_count_was_partial() {
        let mut after = measured(0, &[]);
        let mut before = measured(18_000, &[]);
        before.sizes.insert("sessions".into(), Some(TreeSize { bytes: 0, files: 1_400, is_partial: true }));
        after.sizes.insert("sessions".into(), Some(TreeSize { bytes: 0, files: 1_950, is_partial: false }));
        assert_eq!(after.culprits(&before, 10).len(), 1);
    }
}
