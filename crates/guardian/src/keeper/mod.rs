//! `capstan __keep`: the keeper of one program. It stands between the guardian and the program.
//!
//! A keeper forks, and the new process becomes the program ([`exec`]). Every process below a keeper
//! that loses its parent becomes a child of the keeper, because the keeper is their subreaper. This holds for
//! daemons too, with any session, name and environment. So the process tree alone shows which
//! program a process belongs to.
//!
//! The guardian sends orders as signals ([`signals::Order`]), and reads the end of the program from a pipe
//! ([`Report`]). A keeper exits when nothing is left below it. If the guardian dies, its keepers kill
//! everything below them. If a keeper is killed, the guardian kills the processes that were below it.
//!
//! A keeper does not get the environment of its program: a library in `LD_PRELOAD` could start threads in it,
//! and a process with several threads must not fork.

pub mod exec;

use std::{
    ffi::OsString,
    fs::{File, OpenOptions},
    io::{self, PipeReader, Read, Write, pipe},
    os::{
        fd::{AsFd, AsRawFd},
        unix::process::{CommandExt, ExitStatusExt},
    },
    path::PathBuf,
    process::{Child, Command, ExitCode, ExitStatus},
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, FdFlag, fcntl},
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        prctl,
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
        wait::{WaitPidFlag, waitpid},
    },
    unistd::{ForkResult, Pid, close, dup2_stderr, dup2_stdin, dup2_stdout, fork},
};
use serde::{Deserialize, Serialize};

use self::exec::{Isolation, Plan};
use crate::{
    defaults::ProcessDefaults,
    environment, memory_file,
    processes::{self, has_ended},
    protocol::{End, StartFailure, StartStep},
    signals::{self, Order},
};

/// The exit code if the caller is not a guardian.
const USAGE: u8 = 64;
/// The end of a program if its keeper ended without a report: the kernel then kills the program.
pub(crate) const ENDED_WITH_KEEPER: End = End::Signalled(Signal::SIGKILL as i32);

/// The fate of processes that outlive the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Survivors {
    /// The keeper kills them: nothing outlives a job.
    Kill,
    /// They run until [`Order::EndAll`]: a program of an instance may become a daemon.
    Keep,
}

/// The end of a program, as its keeper reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ending {
    /// The exit code or signal, or the reason that the program never ran.
    pub(crate) end: End,
    /// Whether the program got SIGTERM while it ran.
    pub(crate) got_sigterm: bool,
}

/// The messages of a keeper so far.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Report {
    /// Whether the program was executed.
    pub(crate) was_executed: bool,
    /// `None` while the program runs.
    pub(crate) ending: Option<Ending>,
}

/// One message in the pipe to the guardian, which may run a later program than its keeper. So a released
/// variant never changes, and new ones go at the end.
#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Executed,
    Ended(Ending),
}

impl Report {
    /// Reads everything that a keeper has written so far.
    pub(crate) fn read(mut written: &[u8]) -> Self {
        let mut report = Self::default();
        while let Ok((message, rest)) = postcard::take_from_bytes(written) {
            match message {
                Message::Executed => report.was_executed = true,
                Message::Ended(ending) => report.ending = Some(ending),
            }
            written = rest;
        }
        report
    }
}

/// Starts a keeper, which starts the program. `network` is that of the program, unless it uses that of the
/// guardian. `set_streams` sets the standard streams of the program. Returns the keeper and the pipe to which
/// it writes its [`Report`].
///
/// Only one thread of the caller may start processes: some descriptors can be inherited for a moment.
///
/// # Errors
/// No process can be made.
pub(crate) fn start(
    defaults: &ProcessDefaults,
    survivors: Survivors,
    plan: &Plan,
    network: Option<File>,
    set_streams: impl FnOnce(&mut Command),
) -> io::Result<(Child, PipeReader)> {
    // A file, not arguments: a job that searches the list of processes for its program must not find its
    // keeper.
    let task = memory_file::with(&postcard::to_stdvec(&(survivors, plan)).expect("plans are serialisable"))?;
    let (report, report_end) = pipe()?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0("capstan").arg("__keep");
    // This function closes all of them, so no other keeper inherits them.
    let inherited = [Some(task.as_fd()), Some(report_end.as_fd()), network.as_ref().map(AsFd::as_fd)];
    for descriptor in inherited.into_iter().flatten() {
        fcntl(descriptor, FcntlArg::F_SETFD(FdFlag::empty()))?;
        command.arg(descriptor.as_raw_fd().to_string());
    }
    command
        .env_clear()
        .env(environment::DIRECTORY, &defaults.directory_mark)
        .env(environment::KEEPER, "1")
        // A terminal sends its signals to the node's process group.
        .process_group(0);
    set_streams(&mut command);
    Ok((command.spawn()?, report))
}

/// Runs `capstan __keep` with the arguments after that word. Returns when nothing is left below this process.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let descriptors: Vec<i32> = args.filter_map(|arg| arg.to_str()?.parse().ok()).collect();
    let (task, report, network) = match descriptors[..] {
        [task, report] => (task, report, None),
        [task, report, network] => (task, report, Some(network)),
        _ => {
            let _ = writeln!(io::stderr(), "capstan __keep is for capstan's own use");
            return ExitCode::from(USAGE);
        }
    };
    match keep(task, report, network) {
        Ok(()) => ExitCode::SUCCESS,
        // The guardian kills the rest.
        Err(_) => ExitCode::FAILURE,
    }
}

fn keep(task: i32, report: i32, network: Option<i32>) -> io::Result<()> {
    // The keeper ignores every signal that is not an order.
    SigSet::all().thread_block()?;
    let mut report = take_over(report, OpenOptions::new().write(true))?;
    let (main, survivors, signals) = match begin(task, network) {
        Ok(begun) => begun,
        Err(failure) => {
            let ending = Ending { end: End::NotStarted(failure), got_sigterm: false };
            send(&mut report, &Message::Ended(ending));
            return Ok(());
        }
    };
    release_streams();
    let lent = main.lent.clone();
    let mut keeper = Keeper { main: Some(main), report, survivors, ends_all: false };
    while keeper.reap()? {
        keeper.wait(&signals)?;
        while let Some(signal) = signals.read_signal()? {
            if let Ok(signal) = Signal::try_from(signal.ssi_signo.cast_signed()) {
                keeper.obey(signal);
            }
        }
    }
    if let Some(folder) = lent {
        // Most jobs write no result. The node reports one that it cannot read.
        let _ = exec::hand_back(&folder);
    }
    Ok(())
}

/// Reads the task and starts its program.
fn begin(task: i32, network: Option<i32>) -> Result<(Main, Survivors, SignalFd), StartFailure> {
    let setup = exec::failed(StartStep::Setup);
    let network = network.map(|network| take_over(network, OpenOptions::new().read(true))).transpose();
    let network = network.map_err(|error| exec::failed(StartStep::Network)(exec::errno_of(&error)))?;
    let (survivors, plan) = read_task(task).map_err(|error| setup(exec::errno_of(&error)))?;
    let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    let signals = SignalFd::with_flags(&signals::of_keeper(), flags).map_err(&setup)?;
    Ok((Main::start(plan, network)?, survivors, signals))
}

fn read_task(task: i32) -> io::Result<(Survivors, Plan)> {
    let mut written = Vec::new();
    take_over(task, OpenOptions::new().read(true))?.read_to_end(&mut written)?;
    postcard::from_bytes(&written).map_err(io::Error::other)
}

/// Opens an inherited descriptor again. The program does not inherit the new one.
fn take_over(descriptor: i32, options: &OpenOptions) -> io::Result<File> {
    let file = options.open(format!("/proc/self/fd/{descriptor}"))?;
    close(descriptor)?;
    Ok(file)
}

/// A keeper at work.
struct Keeper {
    /// The program, while it runs.
    main: Option<Main>,
    report: File,
    survivors: Survivors,
    ends_all: bool,
}

/// The process that becomes the program.
struct Main {
    pid: Pid,
    /// Open until the program is executed or has failed to start.
    failures: Option<PipeReader>,
    /// The bytes read from `failures`.
    written: Vec<u8>,
    got_sigterm: bool,
    /// The scratch folder of an isolated job, which goes back to the node at the end.
    lent: Option<PathBuf>,
}

impl Keeper {
    /// Reaps children that have ended, and kills the others if everything has to end. Returns whether any are
    /// left.
    ///
    /// Only children have to be killed. When one dies, its own children come to this process, and SIGCHLD
    /// leads to the next call.
    fn reap(&mut self) -> io::Result<bool> {
        if let Some(main) = self.main.take_if(|main| has_ended(main.pid)) {
            self.report_end(main)?;
            self.ends_all |= self.survivors == Survivors::Kill;
        }
        let main = self.main.as_ref().map(|main| main.pid);
        for child in processes::own_children()? {
            if self.ends_all {
                processes::kill_all(&[child]);
            }
            if Some(child) != main {
                // nix fails for a real-time signal. The child is reaped all the same.
                let _ = waitpid(child, Some(WaitPidFlag::WNOHANG));
            }
        }
        Ok(!processes::has_no_children())
    }

    /// Reaps the program, which has ended, and reports its end.
    fn report_end(&mut self, mut main: Main) -> io::Result<()> {
        // The pipe was closed when its process ended.
        while main.failures.is_some() {
            main.read_failures(&mut self.report);
        }
        let status = processes::reap(main.pid)?;
        let end = exec::read_failure(&main.written).map_or_else(|| end_of(status), End::NotStarted);
        send(&mut self.report, &Message::Ended(Ending { end, got_sigterm: main.got_sigterm }));
        Ok(())
    }

    /// Waits for a signal, or for the program to be executed.
    fn wait(&mut self, signals: &SignalFd) -> io::Result<()> {
        let failures = self.main.as_ref().and_then(|main| main.failures.as_ref());
        let mut sources = vec![PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
        sources.extend(failures.map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN)));
        match poll(&mut sources, PollTimeout::NONE) {
            Ok(_) => {}
            Err(Errno::EINTR) => return Ok(()),
            Err(errno) => return Err(errno.into()),
        }
        let is_readable = sources.get(1).is_some_and(|source| source.any().unwrap_or(true));
        if let Some(main) = self.main.as_mut().filter(|_| is_readable) {
            main.read_failures(&mut self.report);
        }
        Ok(())
    }

    /// Carries out the order that a signal stands for.
    fn obey(&mut self, signal: Signal) {
        if signal == Order::EndAll.signal() {
            self.ends_all = true;
        }
        // A program that has ended by now was not stopped.
        let Some(main) = self.main.as_mut().filter(|main| !has_ended(main.pid)) else { return };
        if signal == Order::Stop.signal() {
            main.got_sigterm = true;
            processes::signal_group(main.pid, Signal::SIGTERM);
        } else if signal == Order::Kill.signal() {
            processes::signal_group(main.pid, Signal::SIGKILL);
        }
    }
}

impl Main {
    fn start(mut plan: Plan, network: Option<File>) -> Result<Self, StartFailure> {
        let setup = exec::failed(StartStep::Setup);
        // Not "capstan…": a keeper has to survive `pkill -9 capstan`, and then kills everything below it.
        prctl::set_name(c"process-keeper").map_err(&setup)?;
        prctl::set_child_subreaper(true).map_err(&setup)?;
        prctl::set_pdeathsig(Order::EndAll.signal()).map_err(&setup)?;
        if Pid::parent().as_raw() != plan.parent {
            // The guardian died before the line above took effect.
            return Err(setup(Errno::ESRCH));
        }
        let (failures, failures_end) = pipe().map_err(|error| setup(exec::errno_of(&error)))?;
        plan.parent = Pid::this().as_raw();
        match fork_alone().map_err(exec::failed(StartStep::Spawn))? {
            ForkResult::Child => exec::become_program(&plan, network.as_ref(), failures_end),
            ForkResult::Parent { child } => {
                let lent = (plan.isolation == Isolation::Job).then(|| plan.scratch.into());
                Ok(Self {
                    pid: child,
                    failures: Some(failures),
                    written: Vec::new(),
                    got_sigterm: false,
                    lent,
                })
            }
        }
    }

    /// Reads the bytes from [`exec::become_program`]. Once the pipe is closed, reports whether the program
    /// was executed.
    fn read_failures(&mut self, report: &mut File) {
        let mut buffer = [0; 64];
        match self.failures.as_mut().map(|pipe| pipe.read(&mut buffer)) {
            Some(Ok(count)) if count > 0 => self.written.extend(&buffer[..count]),
            _ => {
                self.failures = None;
                if exec::was_executed(&self.written) {
                    send(report, &Message::Executed);
                }
            }
        }
    }
}

#[expect(unsafe_code, reason = "executing this large program once more takes several times as long")]
fn fork_alone() -> nix::Result<ForkResult> {
    // SAFETY: a keeper has one thread, so the new process may do everything that the keeper may do.
    unsafe { fork() }
}

fn end_of(status: ExitStatus) -> End {
    match (status.code(), status.signal()) {
        (Some(code), _) => End::Exited(code),
        (None, signal) => End::Signalled(signal.expect("a process without exit code was ended by a signal")),
    }
}

/// Sends a message to the guardian.
fn send(report: &mut File, message: &Message) {
    let message = postcard::to_stdvec(message).expect("messages are serialisable");
    // It fails if the guardian is dead. Then SIGPWR follows.
    let _ = report.write_all(&message);
}

/// Closes the keeper's copies of the program's streams: a reader must see their end when the program closes
/// them.
fn release_streams() {
    if let Ok(null) = OpenOptions::new().read(true).write(true).open("/dev/null") {
        let _ = (dup2_stdin(&null), dup2_stdout(&null), dup2_stderr(&null));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_read_while_it_is_written() {
        let ending = Ending { end: End::Exited(3), got_sigterm: true };
        let written: Vec<u8> = [Message::Executed, Message::Ended(ending)]
            .iter()
            .flat_map(|message| postcard::to_stdvec(message).unwrap())
            .collect();
        assert_eq!(written, [0, 1, 0, 6, 1], "later guardians read these bytes");
        let executed = Report { was_executed: true, ending: None };
        assert_eq!(Report::read(&[]), Report::default());
        for count in 1..written.len() {
            assert_eq!(Report::read(&written[..count]), executed, "{count} bytes");
        }
        assert_eq!(Report::read(&written), Report { ending: Some(ending), ..executed });
    }
}
