//! A launcher that is a fork of its keeper, and serves one try after the other (ADR 56).
//!
//! It has the user and the rights of a program, but its memory is a copy of the keeper's, and holds the secrets of
//! earlier tries. So it is not dumpable: no work can trace it, or read its memory and its open files. Work can still
//! change its priority and its limits, so it serves only one request.
//!
//! The keeper sends each try through a socket. The launcher sends one byte whenever it is idle: at its start, and after
//! each try that has exited with 0 and left no process. After any other try it exits, as an executed launcher does.

use std::{
    env,
    ffi::OsString,
    fs::{self, File},
    io::{self, Read, Write},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    process::{self, ExitCode},
};

use capstan_base::ids::RequestId;
use capstan_os::socket_files;
use nix::{
    sys::{
        prctl,
        signal::{SigSet, Signal, kill},
        wait::waitpid,
    },
    unistd::{ForkResult, Pid, setsid},
};

use super::{
    Files, ProgramPlan,
    exec::{self, failed, failed_io},
    rights::{self, Credentials},
};
use crate::{
    containers::DroppedRights,
    memory_file,
    processes::{self, has_ended},
    protocol::{StartFailure, StartSpec, StartStep, key::ProcessKey},
};

/// The arguments of this binary with which a node allows a forked launcher.
pub const FORKABLE: [&str; 2] = ["__launch", "--forkable"];

/// The environment variables of a process. Of two with the same name, the later one counts.
pub type Environment = Vec<(OsString, OsString)>;

/// The function that a forked launcher process calls to run one try of a job. The working directory and the standard
/// streams are those of the try, but the environment of the process is not.
pub type Launch = fn(Environment) -> ExitCode;

/// The handle that a keeper (a program's shim process) has of its forked launcher.
pub(super) struct Launcher {
    pub(super) pid: Pid,
    socket: UnixStream,
    user: Option<Credentials>,
    scope: Scope,
}

/// What all tries of one launcher have in common.
#[derive(PartialEq, Eq)]
struct Scope {
    request: RequestId,
    user: OsString,
    withheld: DroppedRights,
    open_files: (u64, u64),
}

/// The side of the fork on which the caller continues.
pub(super) enum ForkSide {
    InKeeper(Launcher),
    /// The caller must close all files of the keeper, and then call [`serve`].
    InLauncher(UnixStream),
}

/// Returns the request of a try if its program is a launcher that may be forked instead of executed.
pub(crate) fn request_of(spec: &StartSpec) -> Option<RequestId> {
    let ProcessKey::Try(key) = spec.key else { return None };
    let is_forkable = spec.program == "/proc/self/exe" && spec.args == FORKABLE;
    is_forkable.then_some(key.request)
}

impl Scope {
    fn of(plan: &ProgramPlan) -> Option<Self> {
        // A try with its own cgroup gets no forked launcher, which could not leave that cgroup afterwards.
        if !plan.cgroup_procs.is_empty() || !plan.directory.is_empty() {
            return None;
        }
        let request = plan.forkable_for?;
        Some(Self { request, user: plan.user.clone(), withheld: plan.withheld, open_files: plan.open_files })
    }
}

impl Launcher {
    /// Forks a launcher, and returns in both processes. `None` if the plan does not allow it, or after any failure. The
    /// keeper then executes the program, which works or reports the cause.
    pub(super) fn fork(plan: &ProgramPlan) -> Option<ForkSide> {
        let scope = Scope::of(plan)?;
        let user = Credentials::find(&plan.user).ok()?;
        // A process with several threads must not fork, and the lookup in NSS may have started one.
        if fs::read_dir("/proc/self/task").ok()?.count() != 1 {
            return None;
        }
        let (socket, launcher_socket) = UnixStream::pair().ok()?;
        let keeper = Pid::this();
        let ForkResult::Parent { child } = exec::fork_keeper().ok()? else {
            // This process is the new launcher.
            if confine(plan, user.as_ref(), keeper).is_err() {
                process::exit(1);
            }
            return Some(ForkSide::InLauncher(launcher_socket));
        };

        drop(launcher_socket);
        let launcher = Self { pid: child, socket, user, scope };
        if launcher.wait_until_idle() {
            return Some(ForkSide::InKeeper(launcher));
        }
        launcher.end();
        None
    }

    pub(super) fn can_serve(&self, plan: &ProgramPlan) -> bool {
        Scope::of(plan).is_some_and(|scope| scope == self.scope) && !has_ended(self.pid)
    }

    /// Makes the scratch directory, and gives a try to this idle launcher.
    pub(super) fn start(&self, plan: &ProgramPlan, files: &Files) -> Result<(), StartFailure> {
        plan.make_scratch(self.user.as_ref()).map_err(failed_io(StartStep::Scratch))?;
        if let Some(user) = &self.user {
            rights::chown_pipes(&files.streams, user.uid)?;
        }
        // Work may have sent it SIGSTOP.
        kill(self.pid, Signal::SIGCONT).map_err(failed(StartStep::Spawn))?;
        let message =
            postcard::to_stdvec(&(&plan.scratch, &plan.environment)).expect("plans are serialisable");
        let [stdin, stdout, stderr] = files.streams.each_ref().map(AsFd::as_fd);
        memory_file::with(&message)
            .and_then(|message| socket_files::send(&self.socket, &[message.as_fd(), stdin, stdout, stderr]))
            .map_err(failed_io(StartStep::Spawn))
    }

    /// Readable when [`Launcher::wait_until_idle`] would not wait.
    pub(super) fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Waits until the launcher reports that it is idle. Returns false if it exits instead.
    pub(super) fn wait_until_idle(&self) -> bool {
        (&self.socket).read_exact(&mut [0]).is_ok()
    }

    /// Kills and reaps a launcher that has no try.
    pub(super) fn end(self) {
        processes::kill_all(&[self.pid]);
        // nix fails for a real-time signal. The child is reaped all the same.
        let _ = waitpid(self.pid, None);
    }
}

/// Restricts a newly forked launcher to the rights that an executed one would have.
fn confine(plan: &ProgramPlan, user: Option<&Credentials>, keeper: Pid) -> Result<(), StartFailure> {
    let setup = failed(StartStep::Setup);
    setsid().map_err(&setup)?;
    rights::restrict(plan, user)?;
    // Its memory is a copy of the keeper's, and holds secrets, so no job may trace it.
    prctl::set_dumpable(false).and(prctl::set_name(c"step-launcher")).map_err(&setup)?;
    exec::die_with(keeper)
}

/// Runs the tries that the keeper sends, until one fails or leaves a process behind. Returns the exit code of the last
/// try.
pub(super) fn serve(socket: &UnixStream, launch: Launch) -> ExitCode {
    loop {
        match enter_next_try(socket).map(launch) {
            Ok(code) if code == ExitCode::SUCCESS && processes::has_no_children() => {}
            Ok(code) => return code,
            Err(error) => {
                // Nobody may be reading.
                let _ = writeln!(io::stderr(), "the launcher cannot begin the try: {error}");
                return ExitCode::FAILURE;
            }
        }
        if leave_try().is_err() {
            // The try has succeeded, but this launcher cannot serve another one.
            return ExitCode::SUCCESS;
        }
    }
}

/// Tells the keeper that this launcher is idle, and waits for the next try. Switches to the standard streams and the
/// scratch directory of that try, and returns its environment.
fn enter_next_try(mut socket: &UnixStream) -> io::Result<Environment> {
    socket.write_all(&[0])?;
    // From here a signal ends the launcher, and does not wait for the next try.
    SigSet::empty().thread_set_mask()?;
    let files = socket_files::receive(socket)?.and_then(|files| <[OwnedFd; 4]>::try_from(files).ok());
    let [message, streams @ ..] = files.ok_or(io::ErrorKind::UnexpectedEof)?;
    exec::set_streams(streams.each_ref().map(AsFd::as_fd))?;

    let mut bytes = Vec::new();
    File::from(message).read_to_end(&mut bytes)?;
    let (scratch, environment): (OsString, Environment) =
        postcard::from_bytes(&bytes).map_err(io::Error::other)?;
    env::set_current_dir(scratch)?;
    Ok(environment)
}

/// Detaches the launcher from a finished try: points its standard streams to `/dev/null`, because the guardian waits
/// for those pipes to close, and leaves the try's directory.
fn leave_try() -> io::Result<()> {
    io::stdout().flush()?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    exec::set_streams([null.as_fd(); 3])?;
    env::set_current_dir("/")
}
