//! Looks for the program that catatonit is to start, as execvp(3) will.
//!
//! crun checks only process 1. catatonit exits with 1 after any failure, and does not name the program.

use std::{
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
};

use capstan_os::path_of;
use nix::unistd::Pid;
use rustix::fs::OFlags;
use serde_json::Value;

use super::{INIT, mounts::open_in_root};
use crate::{
    failure::{EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND, report},
    userns::CONTAINER_ROOT,
};

/// Searches a created container for the program of its `process`, as execvp(3) will. If that is certain to fail, this
/// reports why, and returns the exit code. Returns `None` if it may succeed, or if the check is not possible.
pub(super) fn predict_exec_failure(container: Pid, process: &Value) -> Option<u8> {
    let starts_through_init = process["args"][0] == INIT && process["args"][1] == "--";
    if !starts_through_init {
        return None;
    }
    let program = process["args"][2].as_str()?;
    let path =
        process["env"].as_array()?.iter().find_map(|variable| variable.as_str()?.strip_prefix("PATH="))?;
    let cwd = Path::new(process["cwd"].as_str()?);
    let user = process["user"]["uid"].as_u64()?;
    let root = File::open(format!("/proc/{container}/root")).ok()?;

    let mut code = EXIT_NOT_FOUND;
    let mut reason = format!("executable file `{program}` not found");
    let search_path = if program.contains('/') { "" } else { path };
    for dir in search_path.split(':') {
        let Some(file) = open(&root, &cwd.join(dir).join(program)).ok()? else { continue };
        let metadata = file.metadata().ok()?;
        let is_owner = user == 0 || u64::from(metadata.uid()) == user + u64::from(CONTAINER_ROOT);
        let execute_bits = if is_owner { 0o111 } else { 0o011 };
        let is_executable = metadata.is_file() && metadata.mode() & execute_bits != 0;
        if !is_executable {
            code = EXIT_NOT_EXECUTABLE;
            reason = format!("`{program}` is not executable");
        } else {
            let interpreter = interpreter(&file)?;
            let is_missing = matches!(open(&root, &cwd.join(&interpreter)), Ok(None));
            if !is_missing {
                return None;
            }
            reason = format!("the interpreter `{}` of `{program}` was not found", interpreter.escape_debug());
        }
    }
    report(reason);
    Some(code)
}

fn open(root: &File, path: &Path) -> io::Result<Option<File>> {
    match open_in_root(root, &path.to_string_lossy(), OFlags::PATH) {
        Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(None),
        opened => opened,
    }
}

/// The word after `#!`.
fn interpreter(script: &File) -> Option<String> {
    let mut head = [0; 256];
    let bytes = File::open(path_of(script)).ok()?.read_at(&mut head, 0).ok()?;
    let line = head[..bytes].strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    str::from_utf8(line).ok()?.split([' ', '\t']).find(|word| !word.is_empty()).map(str::to_owned)
}
