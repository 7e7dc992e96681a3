//! Starts a guardian.

use std::{
    io,
    os::{
        fd::OwnedFd,
        unix::{net::UnixStream, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use nix::sys::signal::SigmaskHow;

use crate::{environment, signals};

/// A node's handle of its running guardian, the supervisor that starts all its processes. When the socket is dropped,
/// the guardian kills every process and exits. If it is a service, it kills only the jobs, and waits for the next node.
#[derive(Debug)]
pub struct Guardian {
    pub socket: UnixStream,
    /// `None` if the guardian is a service ([`Guardian::reach`]).
    pub process: Option<Child>,
    /// The data directory, canonical.
    pub data: PathBuf,
}

impl Guardian {
    /// Starts a guardian of this binary for a data directory. Call it before the runtime has threads: then
    /// the memory to copy is small, and no other thread has its signals blocked for the start.
    ///
    /// # Errors
    /// The directory is missing, or no process can be made.
    pub fn launch(data: &Path) -> io::Result<Self> {
        Self::launch_program(Path::new("/proc/self/exe"), data)
    }

    /// Starts `program` as the guardian of a data directory, for a caller that is another binary, such as a test.
    ///
    /// # Errors
    /// As [`Guardian::launch`].
    pub fn launch_program(program: &Path, data: &Path) -> io::Result<Self> {
        let data = data.canonicalize()?;
        let (socket, guardian_socket) = UnixStream::pair()?;
        let mut command = Command::new(program);
        command
            .arg0("capstan")
            .arg("__guardian")
            .arg(&data)
            .env_clear()
            .envs(environment::passed_on())
            .env(environment::DIRECTORY, environment::directory_mark(&data)?)
            .env(environment::GUARDIAN_OF, std::process::id().to_string())
            .current_dir("/")
            .stdin(OwnedFd::from(guardian_socket))
            .stdout(Stdio::null());

        // The guardian inherits the signal mask, so a ctrl-C cannot end it before it blocks these signals itself.
        let previous_mask = signals::blocked().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        let process = command.spawn();
        previous_mask.thread_set_mask()?;
        Ok(Self { socket, process: Some(process?), data })
    }
}
