//! The directories of a cell.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use capstan_guardian::{forwarding::ForwardingDirectory, output, protocol::instance::InstanceId};

use super::{downloads, output_name, resumable::ResumableInstance};
use crate::os::files::create_unlistable_directory;

/// The directory of a container, in the directory of its instance.
pub(super) const CONTAINER: &str = "container";

/// The directories of a cell. All paths are absolute.
#[derive(Debug, Clone)]
pub struct CellDirectories {
    /// Has a directory for each instance. If instances run as other users, these must be able to reach it.
    pub instances: PathBuf,
    /// Has a directory for the output of each index of each LRP.
    pub outputs: PathBuf,
    /// Fetched archives.
    pub downloads: PathBuf,
    /// Counts the output that expires before it was forwarded.
    pub forwarding: ForwardingDirectory,
}

impl CellDirectories {
    /// The directories in a data directory, whose path is absolute.
    pub fn of(data: &Path) -> Self {
        let cell = data.join("cell");
        let below = |name| cell.join(name);
        Self {
            instances: below("instances"),
            outputs: below("outputs"),
            downloads: below("downloads"),
            forwarding: ForwardingDirectory::of(data),
        }
    }

    /// The same with the files of instances in a work directory. Their output stays with the node.
    pub fn with_work_in(&self, work: &Path) -> Self {
        Self { instances: work.join("instances"), downloads: work.join("downloads"), ..self.clone() }
    }

    /// The directory for the output of an index of an LRP, which may not exist. [`output::read_from`] reads it.
    pub fn output_of(&self, process_guid: &str, index: u32) -> PathBuf {
        self.outputs.join(output_name(process_guid, index))
    }

    /// Removes the files of all instances but the `kept` ones. No others may run. Cached archives stay, and
    /// so does output with lines younger than `output_age_max`. `remove` removes the directory of an instance.
    /// Blocks.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn clean_up(
        &self,
        output_age_max: Duration,
        kept: &[ResumableInstance],
        remove: impl Fn(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let ids: BTreeSet<String> = kept.iter().map(|kept| kept.id.to_string()).collect();
        for directory in entries(&self.instances)? {
            let is_kept = directory.file_name().is_some_and(|name| ids.contains(&*name.to_string_lossy()));
            if !is_kept {
                remove(&directory)?;
            }
        }
        downloads::remove_uncached(&self.downloads, &ids)?;
        self.expire_output(output_age_max, kept.iter().map(|kept| &*kept.output))
    }

    /// Removes the output of each instance that has written nothing within `age_max`. The outputs in `running` are
    /// touched first, so that they stay. Blocks.
    pub(crate) fn expire_output<'a>(
        &self,
        age_max: Duration,
        mut running: impl Iterator<Item = &'a Path>,
    ) -> io::Result<()> {
        running.try_for_each(|output| touch_newest_file(&self.outputs.join(output)))?;
        output::remove_old(&self.outputs, age_max, &self.forwarding)
    }

    /// The archives with a cache key, and their validators.
    pub(crate) fn cached_downloads(&self) -> impl Iterator<Item = PathBuf> + use<> {
        let is_cached = |path: &PathBuf| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(downloads::CACHED))
        };
        entries(&self.downloads).into_iter().flatten().filter(is_cached)
    }

    /// The directory of an instance.
    pub(crate) fn instance(&self, id: InstanceId) -> PathBuf {
        self.instances.join(id.to_string())
    }

    /// Makes the directories that are missing.
    pub(crate) fn make(&self) -> io::Result<()> {
        for directory in [&self.instances, &self.outputs, &self.downloads] {
            create_unlistable_directory(directory)?;
        }
        Ok(())
    }
}

/// Updates the modification time of the newest file in `output`, so that the output of a running but quiet instance
/// does not expire.
fn touch_newest_file(output: &Path) -> io::Result<()> {
    let Some(newest) = entries(output)?.into_iter().max() else { return Ok(()) };
    match File::open(newest) {
        // The guardian may remove old files meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        file => file?.set_modified(SystemTime::now()),
    }
}

/// The paths in a directory, which may be missing.
pub(super) fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work::instance::processes::PrivatePorts;

    #[test]
    fn files_of_kept_instances_stay() {
        const AGE_MAX: Duration = Duration::from_secs(60);
        let data = tempfile::tempdir().unwrap();
        let directories = CellDirectories::of(data.path());
        let kept = InstanceId(1);
        let gone = InstanceId(2);
        let outputs = ["kept/0", "gone/0"].map(|output| directories.outputs.join(output));
        for directory in [directories.instance(kept), directories.instance(gone)].iter().chain(&outputs) {
            fs::create_dir_all(directory).unwrap();
        }
        // Neither has written anything for long.
        let long_ago = SystemTime::now() - 2 * AGE_MAX;
        for output in &outputs {
            File::create(output.join("0000000001.log")).unwrap().set_modified(long_ago).unwrap();
        }
        let note = ResumableInstance {
            id: kept,
            output: "kept/0".into(),
            ports: vec![],
            own_network: false,
            private: PrivatePorts::default(),
            last_number: 1,
            stop_rules: None,
            crash: None,
        };
        directories.clean_up(AGE_MAX, &[note], |directory| fs::remove_dir_all(directory)).unwrap();
        let left =
            [directories.instance(kept), directories.instance(gone)].map(|directory| directory.exists());
        assert_eq!(left, [true, false]);
        assert_eq!(outputs.map(|output| output.exists()), [true, false]);
    }
}
