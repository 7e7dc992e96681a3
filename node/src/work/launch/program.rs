//! A user's program below a helper process. As below a keeper, it leads a session, a stop signals each process
//! once, and it dies with its parent.

use std::{
    env,
    ffi::OsString,
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::Path,
    process::Command,
    time::Instant,
};

use capstan_guardian::{
    STOP_WAIT,
    keeper::exec,
    memory_file, own_children,
    protocol::{End, StartFailure, StartStep},
    terminate_all,
};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        prctl,
        signal::{SigSet, Signal, kill, killpg},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::{Pid, setsid},
};
use rustix::process::{self, WaitOptions};

use super::{JobLaunch, Masks};

/// The signal that makes the helper kill the process group of its program.
pub(super) const KILL_GROUP: Signal = Signal::SIGPWR;
/// The index of standard output in the pipes and buffers of a [`Program`].
const STDOUT: usize = 0;

/// A running program that a launcher supervises.
pub(crate) struct Program {
    pub(crate) pid: Pid,
    signals: SignalFd,
    /// Standard output and standard error, if they are piped and have not ended.
    pipes: [Option<File>; 2],
    /// Of each, the bytes that may be the beginning of a secret.
    held: [Vec<u8>; 2],
    masks: Masks,
    /// The beginning of standard output without masks, up to `stdout_bytes_max`.
    pub(super) stdout: Vec<u8>,
    pub(super) stdout_bytes_max: usize,
    /// When it got its first SIGTERM.
    pub(super) stopped_at: Option<Instant>,
    /// Whether a stop reaches more than its process group, and waits for all. A container does that by itself.
    pub(super) stops_descendants: bool,
    end: Option<End>,
    has_descendants: bool,
}

impl Program {
    /// Starts the program in its own session. The caller must have only one thread, so that no other one gets its
    /// signals.
    #[expect(unsafe_code, reason = "`Command` can neither start a session nor unblock signals")]
    pub(crate) fn start(mut command: Command, masks: Masks) -> Result<Self, StartFailure> {
        let signals = handle_signals()?;
        let become_session_leader = || {
            setsid()?;
            // A terminal on standard input becomes the controlling terminal of the new session.
            if rustix::termios::isatty(rustix::stdio::stdin()) {
                process::ioctl_tiocsctty(rustix::stdio::stdin())?;
            }
            prctl::set_pdeathsig(Signal::SIGKILL)?;
            // The program must not inherit the signals that `handle_signals` has blocked.
            Ok(SigSet::empty().thread_set_mask()?)
        };
        // SAFETY: `become_session_leader` only makes system calls.
        let child = unsafe { command.pre_exec(become_session_leader) }.spawn();
        let mut child = child.map_err(|error| why_not_started(&error, &command))?;
        let pipes = [child.stdout.take().map(OwnedFd::from), child.stderr.take().map(OwnedFd::from)];
        Ok(Self::new(Pid::from_raw(child.id().cast_signed()), signals, pipes, masks))
    }

    /// As [`Program::start`], but without a fork, which costs as much as a short script. It ignores the streams of
    /// `command`. The node has refused null bytes, which `Command` would replace by a placeholder.
    pub(super) fn start_job(
        command: &Command,
        launch: &JobLaunch,
        masks: Masks,
        reads_stdout: bool,
    ) -> Result<Self, StartFailure> {
        let argv =
            Vec::from_iter([command.get_program()].into_iter().chain(command.get_args()).map(OsString::from));
        let command_env =
            command.get_envs().filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())));
        let environment = Vec::from_iter(launch.inherited.iter().cloned().chain(command_env));
        let directory = command.get_current_dir().unwrap_or(Path::new("."));

        let setup_failure = exec::failed_io(StartStep::Setup);
        let input = launch.stdin.as_bytes();
        let stdin = if input.is_empty() { File::open("/dev/null") } else { memory_file::with(input) };
        let stdin = stdin.map_err(&setup_failure)?;
        // Returns the read end and the write end. A stream that the launcher does not read gets no pipe.
        let pipe = |is_read: bool| -> Result<_, StartFailure> {
            if !is_read {
                return Ok((None, None));
            }
            let (reader, writer) = io::pipe().map_err(&setup_failure)?;
            Ok((Some(reader), Some(writer)))
        };
        let (stdout, stdout_writer) = pipe(reads_stdout || !masks.is_empty())?;
        let (stderr, stderr_writer) = pipe(!masks.is_empty())?;
        let streams = [
            stdin.as_fd(),
            stdout_writer.as_ref().map_or(rustix::stdio::stdout(), AsFd::as_fd),
            stderr_writer.as_ref().map_or(rustix::stdio::stderr(), AsFd::as_fd),
        ];
        let signals = handle_signals()?;
        let pid = exec::start_below_launcher(&argv, &environment, directory, streams)?;
        Ok(Self::new(pid, signals, [stdout, stderr].map(|pipe| pipe.map(OwnedFd::from)), masks))
    }

    fn new(pid: Pid, signals: SignalFd, pipes: [Option<OwnedFd>; 2], masks: Masks) -> Self {
        Self {
            pid,
            signals,
            pipes: pipes.map(|pipe| pipe.map(File::from)),
            held: Default::default(),
            masks,
            stdout: Vec::new(),
            stdout_bytes_max: 0,
            stopped_at: None,
            stops_descendants: false,
            end: None,
            has_descendants: true,
        }
    }

    /// Waits for the end of the program, but not for other processes that hold its pipes.
    pub(crate) fn wait(&mut self) -> io::Result<End> {
        loop {
            if let Some(end) = self.outcome() {
                return Ok(end);
            }
            // Once the program has ended, no event marks the end of the wait for its descendants.
            let timeout = if self.end.is_some() { PollTimeout::from(100_u8) } else { PollTimeout::NONE };
            self.poll(timeout)?;
        }
    }

    /// The end of the program; `None` while it runs. After a stop, also `None` while its descendants run, for up to
    /// `STOP_WAIT`: the tool below a script may need longer than its shell.
    fn outcome(&self) -> Option<End> {
        let is_within_stop_wait = self.stopped_at.is_some_and(|at| at.elapsed() < STOP_WAIT);
        let awaits_descendants = self.stops_descendants && is_within_stop_wait && self.has_descendants;
        if awaits_descendants { None } else { self.end }
    }

    /// Waits up to `timeout` for output or a signal, and handles it: copies the output, forwards a stop or a kill,
    /// and reaps children. Returns the end of the program, if it has ended.
    pub(super) fn poll(&mut self, timeout: PollTimeout) -> io::Result<Option<End>> {
        self.copy_output(timeout)?;
        while let Some(signal) = self.signals.read_signal()? {
            // Errors of `killpg` are ignored: it fails if the group has only processes of other users.
            match Signal::try_from(signal.ssi_signo.cast_signed())? {
                Signal::SIGTERM if self.end.is_none() => {
                    self.stopped_at.get_or_insert_with(Instant::now);
                    if self.stops_descendants {
                        terminate_all(self.pid);
                    } else {
                        _ = killpg(self.pid, Signal::SIGTERM);
                    }
                }
                KILL_GROUP if self.end.is_none() => _ = killpg(self.pid, Signal::SIGKILL),
                // SIGCHLD, or a signal for a program that has already ended.
                _ => self.reap()?,
            }
        }
        if self.end.is_some() {
            // The first round empties the pipes, and the second finds their ends.
            self.copy_output(PollTimeout::ZERO)?;
            self.copy_output(PollTimeout::ZERO)?;
        }
        Ok(self.outcome())
    }

    /// Copies the output of the daemons that the program has left, until the last one has ended.
    pub(super) fn wait_for_descendants(&mut self) -> io::Result<()> {
        while self.has_descendants {
            self.poll(PollTimeout::NONE)?;
        }
        self.flush()
    }

    /// Kills the processes that the ended program has left. This process is a subreaper, so the children of a killed
    /// process become its own, and the next round kills them.
    pub(super) fn kill_descendants(&mut self) -> io::Result<()> {
        while self.has_descendants {
            own_children()?.into_iter().try_for_each(|child| kill(child, Signal::SIGKILL))?;
            self.poll(PollTimeout::NONE)?;
        }
        Ok(())
    }

    /// Writes the bytes that were held back.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        let has_ended = true;
        (0..2).try_for_each(|stream| self.write(stream, has_ended))
    }

    /// Reaps all children that have exited, without blocking. Records the end of the program if it is among them,
    /// and whether any child is left.
    fn reap(&mut self) -> io::Result<()> {
        loop {
            match process::wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if self.end.is_none() && pid.as_raw_pid() == self.pid.as_raw() => {
                    let signalled = status.terminating_signal().map(End::Signalled);
                    self.end = status.exit_status().map(End::Exited).or(signalled);
                }
                // An orphan that this process has adopted.
                Ok(Some(_)) => {}
                // The remaining children still run.
                Ok(None) => return Ok(()),
                Err(rustix::io::Errno::CHILD) => {
                    self.has_descendants = false;
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits up to `timeout` for output or a signal. Copies all that the pipes hold to the streams of this process,
    /// with secrets masked, and keeps the beginning of standard output.
    fn copy_output(&mut self, timeout: PollTimeout) -> io::Result<()> {
        let files = self.pipes.iter().flatten().map(AsFd::as_fd).chain([self.signals.as_fd()]);
        let mut sources: Vec<_> = files.map(|file| PollFd::new(file, PollFlags::POLLIN)).collect();
        match poll(&mut sources, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }

        let mut are_ready =
            Vec::from_iter(sources.iter().map(|source| source.any() == Some(true))).into_iter();
        for stream in 0..2 {
            // Only the open pipes were polled, in this order.
            let Some(pipe) = self.pipes[stream].as_ref() else { continue };
            let is_ready = are_ready.next() == Some(true);
            if !is_ready {
                continue;
            }
            let held = &mut self.held[stream];
            // Reads only the bytes that are in the pipe, so that this does not block.
            let available = rustix::io::ioctl_fionread(pipe)?;
            let count = pipe.take(available).read_to_end(held)?;
            if stream == STDOUT {
                let room = self.stdout_bytes_max - self.stdout.len();
                let new_bytes = &held[held.len() - count..];
                self.stdout.extend(new_bytes.iter().take(room));
            }
            let has_ended = count == 0;
            if has_ended {
                self.pipes[stream] = None;
            }
            self.write(stream, has_ended)?;
        }
        Ok(())
    }

    /// Copies the buffered output of `stream` to this process's own stream, with secrets masked. Until the stream
    /// `has_ended`, bytes that may be the beginning of a secret stay buffered.
    fn write(&mut self, stream: usize, has_ended: bool) -> io::Result<()> {
        let to: &mut dyn Write = if stream == STDOUT { &mut io::stdout() } else { &mut io::stderr() };
        to.write_all(&self.masks.drain_masked(&mut self.held[stream], has_ended))?;
        to.flush()
    }
}

/// Blocks the signals that the launcher handles, and returns a descriptor that receives them. Also makes this
/// process the parent of all orphans below it.
fn handle_signals() -> Result<SignalFd, StartFailure> {
    let handled = Signal::SIGTERM | Signal::SIGCHLD | KILL_GROUP;
    prctl::set_child_subreaper(true)
        .and_then(|()| handled.thread_block())
        .and_then(|()| SignalFd::with_flags(&handled, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK))
        .map_err(|errno| StartFailure { step: StartStep::Setup, errno: errno as i32 })
}

/// The exit code that a shell would report.
pub(crate) fn exit_code(end: End) -> u8 {
    let code = match end {
        End::Exited(code) => code,
        End::Signalled(signal) => 128 + signal,
        End::NotStarted(failure) if failure.errno == Errno::ENOENT as i32 => 127,
        End::NotStarted(_) => 126,
    };
    u8::try_from(code).unwrap_or(u8::MAX)
}

/// Converts the error of a spawn. The failure also says whether the program was looked up in `PATH`, and whether
/// its file exists.
fn why_not_started(error: &io::Error, command: &Command) -> StartFailure {
    let program = command.get_program();
    let own_path = command.get_envs().find(|(name, _)| *name == "PATH").and_then(|(_, value)| value);
    let path = own_path.map(ToOwned::to_owned).or_else(|| env::var_os("PATH")).unwrap_or_default();
    let is_searched = !program.as_encoded_bytes().contains(&b'/');
    let exists = match is_searched {
        true => env::split_paths(&path).any(|directory| directory.join(program).is_file()),
        false => Path::new(program).is_file(),
    };
    StartFailure::of_exec(error.raw_os_error().map_or(Errno::EINVAL, Errno::from_raw), is_searched, exists)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_that_the_search_cannot_find_is_missing() {
        for (program, code) in [("no-such", 127), ("passwd", 126), ("./no-such", 126)] {
            let failure = why_not_started(&Errno::EACCES.into(), Command::new(program).env("PATH", "/etc"));
            assert_eq!(exit_code(End::NotStarted(failure)), code, "{program}");
        }
    }
}
