//! Continues with another binary in this process. The process id, the children and the open files stay.

use std::{
    convert::Infallible,
    ffi::{CString, OsString},
    fs::File,
    io,
    os::{
        fd::AsFd,
        unix::{ffi::OsStringExt, net::UnixStream, process::CommandExt},
    },
    process::{Command, ExitStatus, Stdio},
};

use capstan_os::path_of;
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::resource::{Resource, setrlimit},
    unistd::{dup2_stdin, execv},
};

use super::{
    handover::{InheritedFiles, OutgoingFiles},
    state::State,
};
use crate::{capabilities, memory_file};

/// The argument of `__guardian` with which the new binary takes over.
pub(crate) const RESUME: &str = "--resume";
/// The argument of `__guardian` with which a program checks whether it could take over.
pub(crate) const CAN_READ: &str = "--can-read";
/// The argument of `__guardian` with which a program confirms that its keepers drop the capabilities.
pub(crate) const DROPS_CAPABILITIES: &str = "--drops-capabilities";
/// The time for a response to [`CAN_READ`], in milliseconds. It takes a few.
const ANSWER_MS: u16 = 10_000;

/// The reason that another binary has not taken over.
#[derive(Debug)]
pub(crate) enum UpgradeError {
    /// The other program does not understand the state.
    Unreadable,
    System(io::Error),
}

impl From<io::Error> for UpgradeError {
    fn from(error: io::Error) -> Self {
        Self::System(error)
    }
}

/// Replaces the binary of this process. Returns only if that fails, and has changed nothing then.
///
/// Only the main thread may call it: the kernel ends the other threads, and signals the children of an ended
/// thread. The new binary gets the pending signals, and the mask that blocks them.
pub(crate) fn replace(
    program: &File,
    state: &State,
    files: &OutgoingFiles<'_>,
) -> Result<Infallible, UpgradeError> {
    let state = memory_file::with(&state.encode())?;
    if capabilities::are_inheritable() && !probe_binary(program, DROPS_CAPABILITIES, &state)? {
        // After a downgrade, every job would inherit the capabilities. A later failure does not restore them.
        capabilities::drop_user_switching().map_err(io::Error::from)?;
    }
    if !probe_binary(program, CAN_READ, &state)? {
        return Err(UpgradeError::Unreadable);
    }

    // The new binary reads all descriptors from a socket at its standard input. The state comes last.
    let mut state_file = OutgoingFiles::default();
    state_file.add(state.as_fd());
    let (sender, receiver) = UnixStream::pair()?;
    files.send(&sender)?;
    state_file.send(&sender)?;
    drop(sender);
    dup2_stdin(&receiver).map_err(io::Error::from)?;
    let error = execute(program, &[c"capstan".to_owned(), c"__guardian".to_owned(), c_string(RESUME.into())]);
    release_stdin()?;
    Err(error.into())
}

/// Takes over from a program that has called [`replace`].
pub(crate) fn take_over() -> io::Result<(State, InheritedFiles)> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut files = InheritedFiles::of(&socket)?;
    release_stdin()?;
    let state = files.take_last().ok_or_else(|| io::Error::other("no state was handed over"))?;
    Ok((State::read(File::from(state))?, files))
}

/// Checks for another binary whether this one could take over the state in standard input.
pub(crate) fn check_state() -> io::Result<()> {
    State::read(File::from(io::stdin().as_fd().try_clone_to_owned()?)).map(drop)
}

/// Runs `program` with the flag `question` and the state as its standard input. Returns whether it exits with 0, or
/// an error if it does not exit in time.
fn probe_binary(program: &File, question: &str, state: &File) -> io::Result<bool> {
    let mut command = Command::new(path_of(program));
    command.arg0("capstan").args(["__guardian", question]).env_clear();
    let mut child = command.stdin(state.try_clone()?).stdout(Stdio::piped()).spawn()?;
    // The pipe closes when the process exits, so polling it is a wait with a timeout.
    let stdout = child.stdout.take().expect("stdout is piped");
    let polled = poll(&mut [PollFd::new(stdout.as_fd(), PollFlags::POLLIN)], PollTimeout::from(ANSWER_MS));
    let has_exited = polled.is_ok_and(|count| count > 0);
    if !has_exited {
        child.kill()?;
        child.wait()?;
        return Err(io::Error::new(io::ErrorKind::TimedOut, "the new binary does not respond"));
    }
    probe_result(child.wait()?)
}

/// The response of a program to [`CAN_READ`]. A program that a signal ended has given none: the machine may be
/// out of memory. Instances end only if the binary itself refuses their state.
fn probe_result(status: ExitStatus) -> io::Result<bool> {
    let no_response = || io::Error::other(format!("the new binary did not respond: {status}"));
    status.code().map(|code| code == 0).ok_or_else(no_response)
}

/// A pending re-exec of the guardian service with another binary, which starts without the present state.
#[derive(Debug)]
pub(crate) struct Restart {
    pub(super) program: File,
    pub(super) arguments: Vec<OsString>,
    /// The limits with which this process began.
    pub(super) open_files: (u64, u64),
}

impl Restart {
    /// Restarts the service with the new binary and the original limit of open files. Call it only after all of the
    /// guardian's processes have ended. Returns only if it fails.
    pub(crate) fn execute(self) -> io::Error {
        let Self { program, arguments, open_files: (soft, hard) } = self;
        if let Err(errno) = setrlimit(Resource::RLIMIT_NOFILE, soft, hard) {
            return errno.into();
        }
        execute(&program, &arguments.into_iter().map(c_string).collect::<Vec<_>>())
    }
}

/// Executes a program in place of this one, with the same environment. Unlike `Command::exec`, it changes
/// nothing before.
fn execute(program: &File, arguments: &[CString]) -> io::Error {
    let Err(errno) = execv(&c_string(path_of(program).into()), arguments);
    errno.into()
}

fn c_string(text: OsString) -> CString {
    CString::new(text.into_vec()).expect("arguments and paths have no zero bytes")
}

/// Closes the file at standard input, which nothing else reads.
fn release_stdin() -> io::Result<()> {
    Ok(dup2_stdin(File::open("/dev/null")?)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn only_an_exit_code_is_an_answer() {
        let response = |status| probe_result(ExitStatus::from_raw(status)).ok();
        assert_eq!([0, 70 << 8, 9].map(response), [Some(true), Some(false), None]);
    }
}
