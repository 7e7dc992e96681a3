//! The caches that a machine keeps for steps (ADR 57).
//!
//! Each copy of a cache is a directory named `BOOT_TIME_BYTES_CONDITION_KEY`. A try takes one by renaming it, and returns it
//! in the same way. So no two tries have the same copy, and that of a killed try is deleted with its other files. The
//! condition may end with `-REQUEST`.

use std::{
    cmp::Reverse,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use capstan_guardian::{BootTime, scratch};
use capstan_model::{
    ids::{RequestId, hex},
    machine::sha256,
    requests::steps::CacheUser,
};
use capstan_os::{Space, boot_id};
use serde::{Deserialize, Serialize};

/// The most copies of all caches of a machine.
const COPIES_MAX: usize = 1_000;

/// The directory in which a machine keeps the caches of pipeline steps between runs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CacheStore {
    /// On the file system of the scratch directories.
    pub(crate) directory: PathBuf,
    pub(crate) bytes_max: u64,
}

/// Whether the copy of a cache may be corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyCondition {
    Sound = 0,
    /// A signal has interrupted its last try, perhaps in the middle of a write.
    Suspect = 1,
}

struct CacheCopy {
    path: PathBuf,
    /// `None` before the last boot. Nothing syncs a copy, so a power loss may have damaged it.
    returned_at: Option<BootTime>,
    returned_by: Option<RequestId>,
    bytes: u64,
    condition: CopyCondition,
    key: String,
}

impl CacheStore {
    /// Moves the newest copy of a cache that `user` may take to `destination`, and returns its condition. `None`
    /// if there is no such copy.
    pub(super) fn take(
        &self,
        name: &str,
        user: Option<CacheUser>,
        destination: &Path,
    ) -> io::Result<Option<CopyCondition>> {
        let may_take = |copy: &CacheCopy| {
            let Some(returned_at) = copy.returned_at else { return false };
            user.is_none_or(|user| user.may_take(copy.returned_by, returned_at.on_wall_clock()))
        };
        let key = key(name);
        for copy in self.copies()? {
            if copy.key != key || !may_take(&copy) {
                continue;
            }
            // Another try may have taken it.
            if fs::rename(&copy.path, destination).is_ok() {
                return Ok(Some(copy.condition));
            }
        }
        Ok(None)
    }

    /// Moves the directory `from` into the store, as the newest copy of a cache. Its new name encodes its metadata:
    /// `BOOT_TIME_BYTES_CONDITION[-REQUEST]_KEY`.
    pub(super) fn put(
        &self,
        name: &str,
        request: Option<RequestId>,
        from: &Path,
        bytes: u64,
        condition: CopyCondition,
    ) -> io::Result<()> {
        let request = request.map(|request| format!("-{request}")).unwrap_or_default();
        let file = format!(
            "{}_{}_{bytes}_{}{request}_{}",
            boot_id()?,
            BootTime::now().0,
            condition as u8,
            key(name)
        );
        fs::rename(from, self.directory.join(file))
    }

    /// Moves the oldest copies into `trash`, until the rest fits the budget and the disk is not nearly full.
    pub(super) fn evict(&self, trash: &Path) -> io::Result<()> {
        let copies = self.copies()?;
        // The disk should have twice its reserve free.
        let bytes_to_free =
            Space::at(&self.directory).map_or(0, |space| (2 * space.reserve()).saturating_sub(space.free));
        let total_bytes = copies.iter().fold(0, |sum, copy| copy.bytes.saturating_add(sum));
        let budget = self.bytes_max.min(total_bytes.saturating_sub(bytes_to_free));
        // `None` from the first copy on that exceeds the budget.
        let mut budget_left = Some(budget);
        for (number, copy) in copies.iter().enumerate() {
            budget_left = budget_left.and_then(|budget_left| budget_left.checked_sub(copy.bytes));
            let is_of_earlier_boot = copy.returned_at.is_none();
            if budget_left.is_none() || is_of_earlier_boot || number >= COPIES_MAX {
                // Another try may have taken it.
                let _ = fs::rename(&copy.path, trash.join(format!("evicted-{number}")));
            }
        }
        Ok(())
    }

    /// Deletes copies of caches, the oldest first, for as long as `lacks_room` returns true. Only one process at a
    /// time may call it.
    pub(super) fn free(&self, lacks_room: impl Fn() -> bool) -> io::Result<()> {
        let trash = self.directory.join("trash");
        scratch::remove_tree(&trash)?;
        for copy in self.copies()?.iter().rev().take_while(|_| lacks_room()) {
            // The rename fails if a try has taken this copy in the meantime.
            if fs::rename(&copy.path, &trash).is_ok() {
                scratch::remove_tree(&trash)?;
            }
        }
        Ok(())
    }

    /// Lists the copies of all caches, the newest first, and those of earlier boots last. Creates the directory if
    /// needed, and ignores entries whose names do not have the format of [`Self::put`].
    fn copies(&self) -> io::Result<Vec<CacheCopy>> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let this_boot = boot_id()?;
        let parse = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let [boot, time, bytes, condition, key] = name.to_str()?.split('_').collect::<Vec<_>>()[..]
            else {
                return None;
            };
            let returned_at = if boot == this_boot { time.parse().ok().map(BootTime) } else { None };
            let (condition, request) = condition.split_once('-').unwrap_or((condition, ""));
            Some(CacheCopy {
                path: entry.path(),
                returned_at,
                returned_by: request.parse().ok(),
                bytes: bytes.parse().ok()?,
                condition: if condition == "0" { CopyCondition::Sound } else { CopyCondition::Suspect },
                key: key.to_owned(),
            })
        };
        let mut copies: Vec<_> = fs::read_dir(&self.directory)?.flatten().filter_map(parse).collect();
        copies.sort_by_key(|copy| Reverse(copy.returned_at));
        Ok(copies)
    }
}

fn key(name: &str) -> String {
    hex(sha256::of(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_try_gets_the_newest_free_copy_and_the_oldest_are_evicted() {
        let top = tempfile::tempdir().unwrap();
        let store = CacheStore { directory: top.path().join("caches"), bytes_max: 30 };
        let own = top.path().join("own");
        let take = |name| store.take(name, None, &own).unwrap().map(|_| fs::read_to_string(&own).unwrap());
        let of_another_boot = store.directory.join(format!("0_1_0_0_{}", key("a")));
        assert_eq!(take("a"), None);
        fs::write(&of_another_boot, "damaged").unwrap();
        assert_eq!(take("a"), None);

        for (name, content) in [("a", "first"), ("b", "other"), ("a", "second"), ("a", "third")] {
            fs::write(&own, content).unwrap();
            store.put(name, None, &own, 10, CopyCondition::Sound).unwrap();
        }
        store.evict(top.path()).unwrap();
        assert_eq!(
            ["a", "a", "a", "b"].map(|name| take(name).unwrap_or_default()),
            ["third", "second", "", "other"]
        );
        assert!(!of_another_boot.exists());
    }
}
