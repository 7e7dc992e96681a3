//! `capstan __keep`: a process with one thread and little memory, from which all keepers of a guardian are
//! forked.
//!
//! Executing this binary takes several times as long as a fork, and its dynamic linker writes 2 MiB of memory.
//! Forked keepers share those pages. The guardian itself cannot fork: it has threads, and the output and the
//! open files of all processes.
//!
//! For each keeper the guardian sends one end of a socket. The reply has four bytes: the process id, or the
//! negative error number.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    process::{Command, ExitCode, Stdio},
    time::Duration,
};

use capstan_os::socket_files;
use nix::{
    errno::Errno,
    libc,
    sys::{
        prctl,
        signal::{SigSet, Signal, kill},
    },
    unistd::{Pid, dup2_stdin},
};

use super::{
    Keeper,
    launcher::{self, Launch},
    supervise,
};
use crate::{defaults::ProcessDefaults, environment};

/// The exit code if the caller is not a guardian.
const USAGE: u8 = 64;
/// The longest wait for a reply, during which the guardian does nothing else. A fork takes a millisecond.
const REPLY_WAIT: Duration = Duration::from_secs(5);

/// The guardian's handle of the process from which all keepers are forked.
#[derive(Debug)]
pub(super) struct ForkServer {
    pub(super) pid: Pid,
    socket: UnixStream,
}

impl ForkServer {
    /// Spawns `capstan __keep`, with a socket as its standard input.
    /// Only the main thread may call this: keepers end their programs when the calling thread ends.
    pub(super) fn start(defaults: &ProcessDefaults) -> io::Result<Self> {
        let (socket, server_socket) = UnixStream::pair()?;
        socket.set_read_timeout(Some(REPLY_WAIT))?;
        let process = Command::new("/proc/self/exe")
            .arg0("capstan")
            .arg("__keep")
            .env_clear()
            // A forked launcher searches it to explain a failed start.
            .envs(defaults.environment.iter().filter(|(name, _)| name == "PATH").cloned())
            .env(environment::DIRECTORY, &defaults.directory_mark)
            .env(environment::KEEPER, "1")
            // A terminal sends its signals to the node's process group.
            .process_group(0)
            .stdin(OwnedFd::from(server_socket))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self { pid: Pid::from_raw(process.id().cast_signed()), socket })
    }

    /// Asks the fork server for a new keeper, which is a child of this process and waits for its task. After an error
    /// this server must not be used.
    pub(super) fn fork(&mut self) -> io::Result<Keeper> {
        let (socket, keeper_socket) = UnixStream::pair()?;
        // Work of the same user may have sent it SIGSTOP.
        kill(self.pid, Signal::SIGCONT)?;
        socket_files::send(&self.socket, &[keeper_socket.as_fd()])?;
        let mut reply = [0; 4];
        self.socket.read_exact(&mut reply)?;
        match i32::from_ne_bytes(reply) {
            pid @ 1.. => Ok(Keeper { pid: Pid::from_raw(pid), socket }),
            negative_errno => Err(io::Error::from_raw_os_error(-negative_errno)),
        }
    }
}

/// Runs `capstan __keep`. Returns in the fork server when the guardian closes its socket, and in each keeper
/// and forked launcher when its work is done.
pub fn main(launch: Launch) -> ExitCode {
    match serve() {
        Ok(None) => ExitCode::SUCCESS,
        // This process is a new keeper.
        Ok(Some(keeper_socket)) => match supervise::run(keeper_socket) {
            Ok(None) => ExitCode::SUCCESS,
            // This process is a launcher that the keeper has forked.
            Ok(Some(launcher_socket)) => launcher::serve(&launcher_socket, launch),
            // The guardian kills everything that was below the keeper.
            Err(_) => ExitCode::FAILURE,
        },
        Err(_) => {
            let _ = writeln!(io::stderr(), "capstan __keep is for capstan's own use");
            ExitCode::from(USAGE)
        }
    }
}

/// Forks a keeper for each socket that the guardian sends, and replies with its process id. Returns that socket in
/// each new keeper, and `None` in the fork server when the guardian hangs up.
fn serve() -> io::Result<Option<UnixStream>> {
    // Keepers inherit this, and so ignore every signal that is not an order.
    SigSet::all().thread_block()?;
    prctl::set_name(c"fork-server")?;
    let mut guardian = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    dup2_stdin(File::open("/dev/null")?)?;
    while let Some(mut files) = socket_files::receive(&guardian)? {
        let socket = files.pop().ok_or(io::ErrorKind::InvalidData)?;
        let pid_or_negative_errno = fork_sibling().unwrap_or_else(|errno| -(errno as i32));
        match pid_or_negative_errno {
            // This is the new keeper.
            0 => return Ok(Some(socket.into())),
            reply => guardian.write_all(&reply.to_ne_bytes())?,
        }
    }
    Ok(None)
}

/// As `fork`, but the new process is a child of the guardian. So the guardian reaps it, and it does not depend
/// on this process.
#[expect(unsafe_code, reason = "the C library has no fork with flags")]
fn fork_sibling() -> nix::Result<i32> {
    let flags = libc::c_long::from(libc::CLONE_PARENT | libc::SIGCHLD);
    let none = std::ptr::null::<u8>();
    // SAFETY: without a new stack and `CLONE_VM`, this is a fork. The process has one thread, so no lock is
    // held. The C library keeps the old thread id, which matters only to locks that several threads share.
    let pid = unsafe { libc::syscall(libc::SYS_clone, flags, none, none, none, none) };
    Errno::result(pid).map(|pid| pid as i32)
}
