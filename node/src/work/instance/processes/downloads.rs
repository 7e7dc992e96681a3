//! The archives that a cell has fetched. Those with a cache key stay for other instances while the cache has
//! room.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use capstan_guardian::protocol::instance::InstanceId;
use capstan_os::DraftFile;

use super::directories::entries;

/// The size of the cache.
pub(super) const BYTES_MAX: u64 = 10 * 1024 * 1024 * 1024;

/// The prefix in the names of archives with a cache key.
pub(super) const CACHED: &str = "cache-";

/// The place of an archive. Without a cache key it belongs to its instance, and is removed with it.
pub(super) fn path(directory: &Path, cache_key: &str, instance: InstanceId) -> PathBuf {
    match cache_key {
        "" => directory.join(instance.to_string()),
        key => directory.join(format!("{CACHED}{:032x}", xxhash_rust::xxh3::xxh3_128(key.as_bytes()))),
    }
}

/// The place of one of an instance's archives without a cache key. `source` tells it from the others.
pub(super) fn uncached(directory: &Path, source: &str, instance: InstanceId) -> PathBuf {
    directory.join(format!("{instance}-{:032x}", xxhash_rust::xxh3::xxh3_128(source.as_bytes())))
}

/// The place of an archive while it is fetched. Each download of an instance has its own number.
pub(super) fn part(directory: &Path, instance: InstanceId, number: u64) -> PathBuf {
    directory.join(format!("{instance}-{number}.part"))
}

/// The file beside an archive with the validators from its server.
pub(super) fn validators(archive: &Path) -> PathBuf {
    archive.with_extension("validators")
}

/// Creates a file with its whole content, unless it exists.
pub(super) fn create_once(file: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    if file.exists() {
        return Ok(());
    }
    DraftFile::create(file.with_extension("part"), mode, content)?.ignore_umask()?.rename(file)
}

/// Removes the archives and other files of one instance.
pub(super) fn remove_instance_files(directory: &Path, instance: InstanceId) -> io::Result<()> {
    let prefix = instance.to_string();
    remove_files(directory, |name| name.starts_with(&prefix))
}

/// Removes all archives without a cache key, except those of `kept` instances.
pub(super) fn remove_uncached(directory: &Path, kept: &BTreeSet<String>) -> io::Result<()> {
    let is_kept = |name: &str| name.starts_with(CACHED) || kept.iter().any(|id| name.starts_with(id));
    remove_files(directory, |name| !is_kept(name))
}

fn remove_files(directory: &Path, is_removed: impl Fn(&str) -> bool) -> io::Result<()> {
    for path in entries(directory)? {
        if is_removed(&path.file_name().unwrap_or_default().to_string_lossy()) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Removes the oldest archives of the cache until it has at most `bytes_max`, but never `spared`.
pub(super) fn trim(directory: &Path, bytes_max: u64, spared: &Path) -> io::Result<()> {
    let mut archives: Vec<(SystemTime, u64, PathBuf)> = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        // The files with an extension hold the validators of an archive.
        let is_archive =
            entry.file_name().to_string_lossy().starts_with(CACHED) && entry.path().extension().is_none();
        if is_archive {
            let metadata = entry.metadata()?;
            archives.push((metadata.modified()?, metadata.len(), entry.path()));
        }
    }

    archives.sort(); // Oldest first.
    let mut total_bytes: u64 = archives.iter().map(|(_, length, _)| length).sum();
    for (_, length, path) in archives {
        if total_bytes <= bytes_max {
            break;
        }
        if path != spared {
            fs::remove_file(&path)?;
            total_bytes -= length;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const INSTANCE: InstanceId = InstanceId(7);

    #[test]
    fn the_oldest_archives_go_first() {
        let directory = tempfile::tempdir().unwrap();
        let archives = ["a", "b", "c"].map(|key| path(directory.path(), key, INSTANCE));
        for (age, archive) in [3, 2, 1].into_iter().zip(&archives) {
            fs::write(archive, [0; 100]).unwrap();
            let written = SystemTime::now() - Duration::from_secs(age * 60);
            fs::File::options().append(true).open(archive).unwrap().set_modified(written).unwrap();
        }
        let left = || archives.iter().map(|archive| archive.exists()).collect::<Vec<_>>();
        trim(directory.path(), 300, &archives[2]).unwrap();
        assert_eq!(left(), [true, true, true]);
        trim(directory.path(), 250, &archives[0]).unwrap();
        assert_eq!(left(), [true, false, true]);
    }

    #[test]
    fn an_uncached_archive_is_removed_with_its_instance() {
        let directory = tempfile::tempdir().unwrap();
        let own = path(directory.path(), "", INSTANCE);
        let cached = path(directory.path(), "a", INSTANCE);
        let part = part(directory.path(), INSTANCE, 3);
        let other = path(directory.path(), "", InstanceId(8));
        for file in [&own, &cached, &part, &other] {
            fs::write(file, "").unwrap();
        }
        remove_instance_files(directory.path(), INSTANCE).unwrap();
        assert_eq!([&own, &cached, &part, &other].map(|file| file.exists()), [false, true, false, true]);
        remove_uncached(directory.path(), &BTreeSet::from([InstanceId(8).to_string()])).unwrap();
        assert_eq!([&cached, &other].map(|file| file.exists()), [true, true]);
        remove_uncached(directory.path(), &BTreeSet::new()).unwrap();
        assert_eq!([&cached, &other].map(|file| file.exists()), [true, false]);
        remove_uncached(&directory.path().join("missing"), &BTreeSet::new()).unwrap();
    }
}
