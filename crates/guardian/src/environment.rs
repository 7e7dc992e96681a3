//! The variables that mark the processes of a node, and those that it passes on from its own environment.
//!
//! The environment of a process is small, and the same on every node. The `CAPSTAN_…` variables let a job
//! fence its effects, and let a guardian or a later incarnation recognise its processes.

use std::{ffi::OsString, fs, io, os::unix::fs::MetadataExt, path::Path};

/// The key of a process.
pub(crate) const KEY: &str = "CAPSTAN_KEY";
/// The instance that a process belongs to.
pub(crate) const INSTANCE: &str = "CAPSTAN_INSTANCE";
/// The data directory of the node that a process belongs to, as [`directory_mark`] writes it.
pub(crate) const DIRECTORY: &str = "CAPSTAN_NODE_DIR";
/// The process id of the node, in the environment of its guardian alone.
pub(crate) const GUARDIAN_OF: &str = "CAPSTAN_GUARDIAN_OF";
/// Marks keepers, which kill everything below them when their guardian is dead.
pub(crate) const KEEPER: &str = "CAPSTAN_KEEPER";
/// The directory in which programs look for the files of their user.
pub(crate) const HOME: &str = "HOME";

/// The variables that a node passes on, and their values if the node has none.
const PASSED_ON: [(&str, Option<&str>); 4] = [
    ("PATH", Some("/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")),
    (HOME, None),
    ("LANG", Some("C.UTF-8")),
    ("TZ", None),
];

/// Returns the value that marks the processes of a data directory in their environment: `DEVICE:INODE:PATH`, with the
/// canonical path. The path alone could be the same in two containers.
///
/// # Errors
/// The directory cannot be read.
pub(crate) fn directory_mark(data: &Path) -> io::Result<OsString> {
    let data = fs::canonicalize(data)?;
    let metadata = fs::metadata(&data)?;
    let mut mark = OsString::from(format!("{}:{}:", metadata.dev(), metadata.ino()));
    mark.push(data);
    Ok(mark)
}

/// The variables that a node passes on to its guardian.
pub(crate) fn passed_on() -> Vec<(OsString, OsString)> {
    let value = |name: &str, default: Option<&str>| std::env::var_os(name).or(default.map(OsString::from));
    PASSED_ON.iter().filter_map(|(name, default)| Some((name.into(), value(name, *default)?))).collect()
}

/// The variables that the guardian of a data directory passes on to processes. `HOME` is among them only if
/// it is a directory other than the data directory. A node that runs as a service has its data directory as
/// `HOME`, and jobs must not keep files there.
pub(crate) fn passed_on_to_processes(data: &Path) -> Vec<(OsString, OsString)> {
    let is_home = |value: &OsString| {
        let Ok(path) = fs::canonicalize(value) else { return false };
        path.is_dir() && fs::canonicalize(data).is_ok_and(|data| data != path)
    };
    passed_on().into_iter().filter(|(name, value)| name != HOME || is_home(value)).collect()
}
