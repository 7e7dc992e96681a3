//! Starts the process that becomes the program.
//!
//! The new process sets its session, limits, directories and signals, and then executes the program. It writes
//! failures to a pipe, which the system closes when it executes the program. So a missing program is never
//! confused with one that exits with 127.
//!
//! The process of a job borrows the memory of its keeper until then, as with vfork(2). A copy would cost about
//! as much as a short program. Meanwhile the keeper obeys no order, and if a disk hangs, the guardian has to kill
//! it. The keeper of an instance must outlive its program, so it forks.

use std::{
    convert::Infallible,
    env,
    ffi::{CString, OsString},
    fs::File,
    io::{self, PipeWriter, Read, Write},
    os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
    path::Path,
    process,
    sync::Mutex,
};

use nix::{
    errno::Errno,
    sched::{CloneFlags, clone},
    sys::{
        prctl,
        signal::{SigSet, Signal},
    },
    unistd::{ForkResult, Pid, chdir, dup2_stderr, dup2_stdin, dup2_stdout, fork, geteuid, setsid},
};
use rustix::io::{FdFlags, fcntl_setfd};

use super::{
    Isolation, ProgramPlan,
    command_line::{CommandLine, c_string},
    rights::{self, Credentials},
    task::Files,
};
use crate::{
    network,
    protocol::{StartFailure, StartStep},
};

/// The exit code of a process that could not execute its program. The failure itself is in the pipe.
const NOT_STARTED: i32 = 127;
/// Written to the pipe for failures right before the program is executed. A process that dies earlier never
/// became the program.
const EXECUTING: u8 = 0xff;

/// The stack of a process that borrows the memory of its keeper. Only its used pages take memory. For a script
/// without `#!`, the C library copies the array of arguments to it, which Linux limits to 6 MiB.
static STACK: Mutex<[u8; 8 << 20]> = Mutex::new([0; _]);

/// A program that can start without an allocation.
struct PreparedProgram<'a> {
    plan: &'a ProgramPlan,
    files: &'a Files,
    cgroups: Vec<File>,
    user: Option<Credentials>,
    directory: CString,
    command_line: CommandLine,
}

/// The pipe on which a launcher process reports that it could not start its program. Dropping it reports that the
/// launcher's program runs.
#[derive(Debug)]
pub struct StartReport(PipeWriter);

impl StartReport {
    /// Lets the next program inherit the pipe, and returns its last argument.
    pub(super) fn pass_on(pipe: &PipeWriter) -> Result<OsString, StartFailure> {
        fcntl_setfd(pipe, FdFlags::empty()).map_err(io::Error::from).map_err(failed_io(StartStep::Setup))?;
        Ok(pipe.as_raw_fd().to_string().into())
    }

    /// Takes the pipe that the last argument of this process names. Call it once, before opening any file.
    ///
    /// # Errors
    /// No keeper has started this process as a launcher.
    #[expect(unsafe_code, reason = "the launcher must close an inherited descriptor")]
    pub fn inherit() -> io::Result<Self> {
        let number = env::args().next_back().and_then(|last| last.parse().ok());
        let number = number.filter(|number| *number > 2).ok_or(io::ErrorKind::InvalidInput)?;
        // SAFETY: the keeper has left it open, and nothing else in this process knows its number.
        let pipe = unsafe { OwnedFd::from_raw_fd(number) };
        fcntl_setfd(&pipe, FdFlags::CLOEXEC)?;
        Ok(Self(pipe.into()))
    }

    pub fn fail(self, failure: StartFailure) {
        write_failure(failure, &self.0);
    }
}

/// Only a keeper with one thread may call this.
#[expect(unsafe_code, reason = "the new process has more to do than `Command` allows")]
pub(super) fn fork_keeper() -> Result<ForkResult, Errno> {
    // SAFETY: the keeper has one thread, so the new process may do everything that the keeper may.
    unsafe { fork() }
}

/// Starts the program of an instance with `fork`. That is safe, because the keeper of an instance is new, and has only
/// one thread.
pub(super) fn start_with_fork(
    plan: &ProgramPlan,
    files: &Files,
    failures: &PipeWriter,
) -> Result<Pid, StartFailure> {
    match fork_keeper().map_err(failed(StartStep::Spawn))? {
        ForkResult::Parent { child } => Ok(child),
        ForkResult::Child => {
            let Err(failure) =
                PreparedProgram::new(plan, files).and_then(|program| program.execute(failures));
            write_failure(failure, failures);
            process::exit(NOT_STARTED)
        }
    }
}

/// Starts the program of a job. Returns when it is executed, or its process has ended.
pub(super) fn start_with_vfork(
    plan: &ProgramPlan,
    files: &Files,
    failures: &PipeWriter,
) -> Result<Pid, StartFailure> {
    let program = PreparedProgram::new(plan, files)?;
    vfork(&|| program.execute(failures), failures)
}

/// Starts the program of a job below its launcher, whose user and limits it inherits. `words` are the program and
/// its arguments.
///
/// # Errors
/// The program cannot be executed.
pub fn start_below_launcher(
    words: &[OsString],
    environment: &[(OsString, OsString)],
    directory: &Path,
    streams: [BorrowedFd<'_>; 3],
) -> Result<Pid, StartFailure> {
    let command_line = CommandLine::new(words, environment).map_err(failed(StartStep::Exec))?;
    let directory = c_string(directory).map_err(failed(StartStep::Directory))?;
    let (mut failures, failures_end) = io::pipe().map_err(failed_io(StartStep::Setup))?;
    let launcher = Pid::this();
    let become_program = || {
        set_streams(streams).and(setsid()).map_err(failed(StartStep::Setup))?;
        chdir(&*directory).map_err(failed(StartStep::Directory))?;
        execute(&command_line, launcher, &failures_end)
    };
    let pid = vfork(&become_program, &failures_end)?;

    // The read below ends only when all write ends of the pipe are closed.
    drop(failures_end);
    let mut written = Vec::new();
    failures.read_to_end(&mut written).map_err(failed_io(StartStep::Setup))?;
    read_failure(&written).map_or(Ok(pid), Err)
}

/// Runs `become_program`, which may only make system calls, in a process that borrows the memory of this one.
#[expect(unsafe_code, reason = "`posix_spawn` can neither change the user nor tie a process to its parent")]
fn vfork(
    become_program: &dyn Fn() -> Result<Infallible, StartFailure>,
    failures: &PipeWriter,
) -> Result<Pid, StartFailure> {
    let mut stack = STACK.lock().expect("no holder panics");
    let run = Box::new(|| {
        let Err(failure) = become_program();
        write_failure(failure, failures);
        NOT_STARTED as isize
    });
    let flags = CloneFlags::CLONE_VM | CloneFlags::CLONE_VFORK;
    // SAFETY: this thread sleeps while the new process uses its memory. That process only makes system calls. It
    // neither allocates nor locks, so it leaves no memory half written if it is killed. It does not recurse.
    let child = unsafe { clone(run, &mut *stack, flags, Some(Signal::SIGCHLD as i32)) };
    child.map_err(failed(StartStep::Spawn))
}

fn write_failure(failure: StartFailure, mut failures: &PipeWriter) {
    if let Ok(bytes) = postcard::to_slice(&failure, &mut [0; 16]) {
        // It fails only if the keeper is dead.
        let _ = failures.write_all(bytes);
    }
}

/// Finds the failure among the bytes that a new process wrote to its pipe.
pub fn read_failure(written: &[u8]) -> Option<StartFailure> {
    postcard::from_bytes(written.strip_prefix(&[EXECUTING]).unwrap_or(written)).ok()
}

/// Whether the program was executed. `written` are all bytes that a new process wrote to its pipe.
pub(crate) fn was_executed(written: &[u8]) -> bool {
    written == [EXECUTING]
}

impl<'a> PreparedProgram<'a> {
    /// Does everything that allocates before the exec: opens the cgroup files, looks up the user, makes the scratch
    /// directory, and builds the command line.
    fn new(plan: &'a ProgramPlan, files: &'a Files) -> Result<Self, StartFailure> {
        let cgroups = plan.cgroup_procs.iter().map(|file| File::options().write(true).open(file));
        let cgroups = cgroups.collect::<io::Result<_>>().map_err(failed_io(StartStep::Limits))?;
        let user = Credentials::find(&plan.user)?;
        plan.make_scratch(user.as_ref()).map_err(failed_io(StartStep::Scratch))?;
        let directory =
            c_string(Path::new(&plan.scratch).join(&plan.directory)).map_err(failed(StartStep::Directory))?;
        let command_line =
            CommandLine::new(&plan.program, &plan.environment).map_err(failed(StartStep::Exec))?;
        Ok(Self { plan, files, cgroups, user, directory, command_line })
    }

    /// Turns this process into the program. Nothing below this function may allocate.
    fn execute(&self, failures: &PipeWriter) -> Result<Infallible, StartFailure> {
        let plan = self.plan;
        let Files { streams, network } = self.files;
        let setup_failed = failed(StartStep::Setup);
        set_streams(streams.each_ref().map(AsFd::as_fd)).map_err(&setup_failed)?;
        setsid().map_err(&setup_failed)?;
        for mut cgroup in &self.cgroups {
            // In `cgroup.procs`, 0 stands for the process that writes it.
            cgroup.write_all(b"0").map_err(failed_io(StartStep::Limits))?;
        }
        if let Some(network) = network {
            // Before the change of user: the new user may lack the right.
            network::join(network).map_err(failed(StartStep::Network))?;
        }

        let enter_directory = || chdir(&*self.directory).map_err(failed(StartStep::Directory));
        // Root enters before the change of user, who may lack access to the data directory above. Isolated work
        // enters with its own rights, or it could start inside the data directory.
        let is_unisolated_root = || plan.isolation == Isolation::None && geteuid().is_root();
        let enters_early = plan.directory.is_empty() || is_unisolated_root();
        if enters_early {
            enter_directory()?;
        }
        if let Some(user) = &self.user {
            rights::chown_pipes(streams, user.uid)?;
        }
        rights::restrict(plan, self.user.as_ref())?;
        if !enters_early {
            enter_directory()?;
        }
        execute(&self.command_line, Pid::from_raw(plan.parent), failures)
    }
}

pub(super) fn set_streams([stdin, stdout, stderr]: [BorrowedFd<'_>; 3]) -> Result<(), Errno> {
    dup2_stdin(stdin).and(dup2_stdout(stdout)).and(dup2_stderr(stderr))
}

/// Lets the kernel kill this process when its parent dies. A later change of user would undo this.
pub(super) fn die_with(parent: Pid) -> Result<(), StartFailure> {
    let setup = failed(StartStep::Setup);
    prctl::set_pdeathsig(Signal::SIGKILL).map_err(&setup)?;
    // It may have died before the line above took effect.
    if Pid::parent() == parent { Ok(()) } else { Err(setup(Errno::ESRCH)) }
}

/// Ties this process to the life of its parent, unblocks all signals, and executes the program.
fn execute(
    command_line: &CommandLine,
    parent: Pid,
    mut failures: &PipeWriter,
) -> Result<Infallible, StartFailure> {
    die_with(parent)?;
    // The program would inherit the signals that its parent blocks. This comes last: a SIGTERM that was sent
    // in the meantime ends the process here.
    SigSet::empty().thread_set_mask().map_err(failed(StartStep::Setup))?;
    failures.write_all(&[EXECUTING]).map_err(failed_io(StartStep::Setup))?;
    Err(command_line.execute())
}

/// Turns an error of the operating system into the failure of a step.
pub(crate) fn failed(step: StartStep) -> impl Fn(Errno) -> StartFailure {
    move |errno| StartFailure { step, errno: errno as i32 }
}

pub fn failed_io(step: StartStep) -> impl Fn(io::Error) -> StartFailure {
    move |error| StartFailure { step, errno: error.raw_os_error().unwrap_or(Errno::EINVAL as i32) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_was_executed_when_nothing_follows_the_attempt() {
        let failure = failed(StartStep::Interpreter)(Errno::ENOENT);
        let encoded = postcard::to_stdvec(&failure).unwrap();
        let cases = [
            (vec![], false, None),
            (vec![EXECUTING], true, None),
            (encoded.clone(), false, Some(failure)),
            ([vec![EXECUTING], encoded].concat(), false, Some(failure)),
        ];
        for (written, executed, failure) in cases {
            assert_eq!((was_executed(&written), read_failure(&written)), (executed, failure), "{written:?}");
        }
    }
}
