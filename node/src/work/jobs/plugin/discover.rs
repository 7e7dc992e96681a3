//! Finds the plugins in the jobs directory.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use capstan_guardian::client::start_failure;

use super::{Caller, Plugin};
use crate::work::{
    executor::Executor,
    jobs::{JobTypes, container},
};

/// The most plugins of a node. Each report to the leader has their names.
const PLUGINS_MAX: usize = 256;
/// The beginning of the names of built-in types that take no slot.
const RESERVED: &str = "lrp/";
/// The most directories between the jobs directory and a plugin.
const DEPTH_MAX: usize = 4;

/// Why the job plugins in the jobs directory cannot be discovered.
#[derive(Debug, thiserror::Error)]
pub enum DiscoverError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} cannot be a job type: {reason}", path.display())]
    Unusable { path: PathBuf, reason: &'static str },
    #[error(
        "{} has more than {PLUGINS_MAX} executables: set jobs.directory to a directory of job plugins",
        path.display()
    )]
    TooMany { path: PathBuf },
}

/// Adds every executable below `directory` to `types`. Its name is its path within the directory, such as
/// `host/stop`. Skips names that begin with a dot, and links to directories. A link to a file must not lead out
/// of the directory. Notes files that are not executable, for errors about a type of their name.
///
/// # Errors
/// A file cannot be read, or an executable cannot be a plugin. The node must not start then.
pub fn discover(
    directory: &Path,
    executor: &Arc<dyn Executor>,
    types: &mut JobTypes,
) -> Result<(), DiscoverError> {
    let caller = Caller::new(Arc::clone(executor));
    for (name, program) in find(directory, types)? {
        types.add(Arc::new(Plugin::new(name.into(), program, caller.clone())));
    }
    Ok(())
}

/// The names and the files of the plugins that [`discover`] would add.
pub(crate) fn find(directory: &Path, types: &mut JobTypes) -> Result<Vec<(String, PathBuf)>, DiscoverError> {
    let failed = |source| DiscoverError::Read { path: directory.to_owned(), source };
    let root = directory.canonicalize().map_err(failed)?;
    let mut plugins = Vec::new();
    collect(&root, &root, 0, &mut plugins, types)?;
    plugins.sort();
    // A plugin may replace the type `container`, but no other.
    let is_taken = |name: &str| name != container::NAME && types.get(name).is_some();
    if let Some((_, program)) = plugins.iter().find(|(name, _)| is_taken(name)) {
        return Err(DiscoverError::Unusable {
            path: program.clone(),
            reason: "a built-in type has the same name",
        });
    }
    Ok(plugins)
}

/// Adds the name and the resolved path of each executable below `directory` to `plugins`, recursively. Skips hidden
/// entries, and notes files that are not executable in `types`. `depth` counts the levels below `root`.
fn collect(
    root: &Path,
    directory: &Path,
    depth: usize,
    plugins: &mut Vec<(String, PathBuf)>,
    types: &mut JobTypes,
) -> Result<(), DiscoverError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| DiscoverError::Read { path, source }
    };
    for entry in fs::read_dir(directory).map_err(failed(directory))? {
        let entry = entry.map_err(failed(directory))?;
        let path = entry.path();
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }
        if entry.file_type().map_err(failed(&path))?.is_dir() {
            if depth < DEPTH_MAX {
                collect(root, &path, depth + 1, plugins, types)?;
            }
            continue;
        }

        let metadata = fs::metadata(&path).map_err(failed(&path))?;
        if !metadata.is_file() {
            continue;
        }
        let name = path.strip_prefix(root).expect("it was found below the root").to_str();
        let is_executable = metadata.permissions().mode() & 0o111 != 0;
        if !is_executable {
            note_unusable(name.unwrap_or_default(), &path, types);
            continue;
        }

        let program = path.canonicalize().map_err(failed(&path))?;
        let unusable = |reason| DiscoverError::Unusable { path: path.clone(), reason };
        if !program.starts_with(root) {
            return Err(unusable("it is a link that leads out of the jobs directory"));
        }
        let (Some(name), Some(_)) = (name, program.to_str()) else {
            return Err(unusable("its name is not UTF-8"));
        };
        if name.starts_with(RESERVED) {
            return Err(unusable("names that begin with lrp/ are reserved for built-in types"));
        }
        plugins.push((name.to_owned(), program));
        if plugins.len() > PLUGINS_MAX {
            return Err(DiscoverError::TooMany { path: root.to_owned() });
        }
    }
    Ok(())
}

/// Notes a file that is not executable. A script among them was probably meant to be a plugin.
fn note_unusable(name: &str, path: &Path, types: &mut JobTypes) {
    let reason = start_failure::not_executable(path);
    if start_failure::is_script(path) {
        tracing::warn!("ignoring the job plugin {name}: {reason}");
    }
    types.add_unusable(name.into(), reason);
}
