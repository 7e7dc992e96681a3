//! Launches a process of an instance or a task.
//!
//! A program may exit and leave a daemon, which still needs its files and its output. So the launcher forks. The first
//! process stands in for the program: it gets the keeper's signals, and exits with the program's status. The second is
//! the program's parent, and stays until all its descendants have ended.

use std::{
    env, fs,
    io::{self, PipeReader, PipeWriter, Read, Write},
    path::PathBuf,
    process::{self, Command, ExitCode, Stdio},
    thread,
};

use capstan_container::EXIT_NOT_FOUND;
use capstan_guardian::{
    keeper::exec::{StartReport, failed_io},
    memory_file,
    protocol::{End, StartStep},
};
use nix::{
    sys::{
        prctl,
        signal::{SigSet, Signal, kill},
    },
    unistd::{ForkResult, Pid, fork, setsid},
};
use serde::{Deserialize, Serialize};

use super::{
    SecretValues,
    program::{KILL_GROUP, Program, exit_code},
    secrets::SECRETS_DIRECTORY,
};
use crate::work::helper;

/// With the id of a process, the name of the directory with its secret files.
const SECRETS_PREFIX: &str = ".secrets-";

/// The request to the launcher (`capstan __launch`) to start a process of an instance or a task.
#[derive(Serialize, Deserialize)]
pub struct InstanceLaunch {
    pub program: String,
    pub args: Vec<String>,
    /// The request, if the program is a helper too.
    pub stdin: Option<String>,
    /// The working directory; empty for that of the instance.
    pub directory: String,
    /// Empty if a restarted node cannot decrypt them.
    pub secrets: SecretValues,
    pub is_container: bool,
}

pub(super) fn main(launch: &InstanceLaunch) -> ExitCode {
    fork_supervisor(launch).unwrap_or_else(|error| helper::fail(EXIT_NOT_FOUND, error)).into()
}

/// Forks. The parent stands in for the program towards the keeper. The child supervises the program, and sends its
/// exit code to the parent through a pipe. Returns the exit code of whichever process this is.
#[expect(unsafe_code, reason = "the second process needs the request, and the pipe of the keeper")]
fn fork_supervisor(launch: &InstanceLaunch) -> io::Result<u8> {
    let start_report = StartReport::inherit()?;
    let (status_reader, status_writer) = io::pipe()?;
    SigSet::from(Signal::SIGTERM).thread_block()?;
    // SAFETY: the launcher has one thread.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => {
            drop((start_report, status_writer));
            run_stand_in(child, status_reader)
        }
        ForkResult::Child => {
            if let Err(error) = supervise(launch, start_report, &status_writer) {
                let code = helper::fail(EXIT_NOT_FOUND, error);
                (&status_writer).write_all(&[code])?;
            }
            Ok(0)
        }
    }
}

/// The oldest directory with secret files that this process can read.
fn oldest_secrets_directory() -> Option<PathBuf> {
    let is_of_secrets =
        |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(SECRETS_PREFIX);
    let is_usable = |entry: &fs::DirEntry| {
        let Ok(links) = fs::read_dir(entry.path()) else { return false };
        links.flatten().any(|link| link.path().exists())
    };
    let modified_at = |entry: &fs::DirEntry| entry.metadata().ok()?.modified().ok();
    let entries = fs::read_dir(env::current_dir().ok()?).ok()?;
    let oldest = entries.flatten().filter(is_of_secrets).filter(is_usable).min_by_key(modified_at)?;
    Some(oldest.path())
}

/// Forwards SIGTERM to the supervisor, and returns the exit code that it writes to `status`.
fn run_stand_in(supervisor: Pid, mut status: PipeReader) -> io::Result<u8> {
    let forward = move || SigSet::from(Signal::SIGTERM).wait().and_then(|signal| kill(supervisor, signal));
    thread::Builder::new().spawn(move || while forward().is_ok() {})?;
    // If the supervisor dies, the kernel kills the program. Nothing is read then, so the code of SIGKILL stays.
    let mut code = [exit_code(End::Signalled(Signal::SIGKILL as i32))];
    status.read(&mut code).map(|_| code[0])
}

/// Runs the program with its secrets, writes its exit code to `status`, and waits for all its descendants.
fn supervise(launch: &InstanceLaunch, start: StartReport, mut status: &PipeWriter) -> io::Result<()> {
    // In this order, so that a SIGKILL to the group of the first process always has its effect.
    prctl::set_pdeathsig(KILL_GROUP)?;
    setsid()?;
    if launch.secrets.is_empty() {
        return Err(io::Error::other("the node cannot read the secrets of this process"));
    }

    let mut command = Command::new(&launch.program);
    let stdin = launch.stdin.as_ref().map(|request| memory_file::with(request.as_bytes())).transpose()?;
    command.stdin(stdin.map_or_else(Stdio::null, Stdio::from));
    command.args(&launch.args).stdout(Stdio::piped()).stderr(Stdio::piped());

    let secrets_dir = env::current_dir()?.join(format!("{SECRETS_PREFIX}{}", process::id()));
    // A killed process with the same id may have left its links. A failed removal is ignored, because the directory of
    // the instance is removed in the end.
    let remove_links = || drop(fs::remove_dir_all(&secrets_dir));
    remove_links();
    let _files =
        launch.secrets.provide(&mut command, &secrets_dir, launch.is_container).or_else(|error| {
            // On a full disk, a health check or a command of `capstan exec` uses the files of the instance's first
            // process.
            remove_links();
            command.env(SECRETS_DIRECTORY, oldest_secrets_directory().ok_or(error)?);
            io::Result::Ok(Vec::new())
        })?;

    let entered = if launch.directory.is_empty() { Ok(()) } else { env::set_current_dir(&launch.directory) };
    let entered = entered.map_err(failed_io(StartStep::Directory));
    match entered.and_then(|()| Program::start(command, launch.secrets.masks())) {
        Ok(mut program) => {
            // Closing the pipe of the report tells the keeper that the program has started.
            drop(start);
            status.write_all(&[exit_code(program.wait()?)])?;
            program.wait_for_descendants()?;
        }
        Err(failure) => start.fail(failure),
    }
    remove_links();
    Ok(())
}
