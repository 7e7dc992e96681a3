//! Shares compiled seccomp filters between containers. Compiling the profile takes a quarter of a start.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_os::{DraftFile, boot_id};
use serde_json::{Value, json};

use crate::image::sha256;

/// Each set of capabilities has its own filter. With more, the cache starts anew.
const FILTERS_MAX: usize = 32;

/// The cache location for a seccomp filter that is not compiled yet.
pub(super) struct MissingFilter {
    directory: PathBuf,
    name: String,
}

/// Adds the compiled form of its profile to a container's configuration, if the cache has it. Otherwise
/// returns the place at which to store the filter once crun has compiled it.
pub(super) fn add_cached_filter(config: &mut Value, directory: &Path) -> io::Result<Option<MissingFilter>> {
    // A filter depends on the kernel too. And no file needs a sync, since none is read after a power cut.
    let boot = boot_id()?;
    let name = sha256(format!("{boot}{}", config["linux"]["seccomp"]).as_bytes());
    let Some(filter) = fs::read(directory.join(&name)).ok().filter(|filter| !filter.is_empty()) else {
        return Ok(Some(MissingFilter { directory: directory.to_owned(), name }));
    };
    config["annotations"] = json!({"run.oci.seccomp_bpf_data": STANDARD.encode(filter)});
    Ok(None)
}

impl MissingFilter {
    /// Copies the compiled filter into the cache, under a lock. Empties the cache first if it is full.
    pub(super) fn store(self, compiled: &Path) -> io::Result<()> {
        let Self { directory, name } = self;
        fs::create_dir_all(&directory)?;
        let lock = File::open(&directory)?;
        lock.lock()?;
        if fs::read_dir(&directory)?.count() >= FILTERS_MAX {
            fs::read_dir(&directory)?.try_for_each(|old| fs::remove_file(old?.path()))?;
        }
        DraftFile::create(directory.join("new"), 0o666, &fs::read(compiled)?)?.rename(&directory.join(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_profile_gets_its_own_filter_and_the_cache_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let cache = dir.path().join("cache");
        let compiled = dir.path().join("compiled");
        for number in 0..2 * FILTERS_MAX {
            let mut config = json!({"linux": {"seccomp": number}});
            fs::write(&compiled, number.to_string()).unwrap();
            add_cached_filter(&mut config, &cache).unwrap().unwrap().store(&compiled).unwrap();
            assert!(add_cached_filter(&mut config, &cache).unwrap().is_none());
            assert_eq!(
                config["annotations"]["run.oci.seccomp_bpf_data"],
                STANDARD.encode(number.to_string())
            );
            assert!(fs::read_dir(&cache).unwrap().count() <= FILTERS_MAX);
        }
    }
}
