//! The binary from which a service was started. A package may put a newer binary at its path.

use std::{
    env,
    ffi::OsString,
    io,
    path::{self, Path},
};

use serde::{Deserialize, Serialize};

use crate::protocol::hello::ProgramId;

/// The command line that started the guardian (the process supervisor) as a service. Also stored for another version of
/// this binary (`state.rs`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuardianCommand {
    pub(super) program: OsString,
    /// With the name of the binary.
    pub(super) arguments: Vec<OsString>,
}

impl GuardianCommand {
    /// Returns the arguments of this process and the path of its binary. Prefers the path in `argv[0]`, if that leads
    /// to the running binary.
    pub(super) fn of_this_process() -> io::Result<Self> {
        let arguments: Vec<OsString> = env::args_os().collect();
        let running = ProgramId::running()?;
        // The path in the command may be a link, which a package changes. `current_exe` follows links.
        let has_directory = |path: &&Path| path.components().count() > 1;
        let invoked_path = arguments
            .first()
            .map(Path::new)
            .filter(has_directory)
            .and_then(|path| path::absolute(path).ok())
            .filter(|path| ProgramId::at(path).is_ok_and(|id| id == running));
        let program = invoked_path.map_or_else(env::current_exe, Ok)?.into();
        Ok(Self { program, arguments })
    }
}
