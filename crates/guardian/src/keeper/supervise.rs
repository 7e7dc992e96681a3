//! The life of a keeper: it starts a program, obeys orders, and reaps everything below it.

use std::{
    fs::File,
    io::{self, PipeReader, Read, Write, pipe},
    os::{
        fd::AsFd,
        unix::{net::UnixStream, process::ExitStatusExt},
    },
    process::ExitStatus,
    time::Instant,
};

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        prctl,
        signal::Signal,
        signalfd::{SfdFlags, SignalFd},
        wait::{WaitPidFlag, waitpid},
    },
    unistd::{Pid, setpgid},
};

use super::{
    Files, Message, ProgramEnd, ProgramPlan, Survivors, Task, exec,
    launcher::{ForkSide, Launcher},
};
use crate::{
    processes::{self, STOP_WAIT, has_ended},
    protocol::{End, StartFailure, StartStep},
    scratch,
    signals::{self, KeeperOrder},
};

/// Serves the tasks that arrive at a socket, one after the other. In each forked launcher it closes the files of
/// the keeper, and returns the socket of that launcher.
pub(super) fn run(socket: UnixStream) -> io::Result<Option<UnixStream>> {
    // Not "capstan…": a keeper has to survive `pkill -9 capstan`, and then kills everything below it.
    prctl::set_name(c"process-keeper")?;
    prctl::set_child_subreaper(true)?;
    prctl::set_pdeathsig(KeeperOrder::EndAll.signal())?;
    // A program that signals the group of its parent must not reach other keepers.
    setpgid(Pid::this(), Pid::this())?;
    let signals =
        SignalFd::with_flags(&signals::of_keeper(), SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;

    let mut launcher: Option<Launcher> = None;
    while let Some((Task { survivors, mut plan, files }, pipe)) = Task::receive(&socket)? {
        if let Some(unusable) = launcher.take_if(|launcher| !launcher.can_serve(&plan)) {
            unusable.end();
        }
        if launcher.is_none() {
            match Launcher::fork(&plan) {
                Some(ForkSide::InLauncher(socket)) => return Ok(Some(socket)),
                Some(ForkSide::InKeeper(forked)) => launcher = Some(forked),
                None => {}
            }
        }

        let mut report = ReportPipe { pipe, unsent: Vec::new() };
        let main = Main::start(&mut plan, files, survivors, &mut launcher, &mut report);
        supervise_program(main, survivors, &mut launcher, &mut report, &signals)?;
        // Report the end now, before the release of the scratch directory waits for the disk.
        report.flush();
        if survivors == Survivors::Keep {
            // The keeper of an instance is not reused.
            break;
        }

        // No signal of this job may reach the next one.
        while signals.read_signal()?.is_some() {}
        let _scratch = scratch::hold(plan.scratch.as_ref());
        let is_scratch_removed = plan.release_scratch();
        report.add(&Message::Idle { is_scratch_removed });
        report.flush();
    }
    Ok(None)
}

/// Supervises one program. Returns when nothing is left below this process, except an idle launcher.
fn supervise_program(
    main: Result<Main, StartFailure>,
    survivors: Survivors,
    launcher: &mut Option<Launcher>,
    report: &mut ReportPipe,
    signals: &SignalFd,
) -> io::Result<()> {
    let main = match main {
        Ok(main) => Some(main),
        Err(failure) => {
            report.add(&Message::Ended(ProgramEnd { end: End::NotStarted(failure), got_sigterm: false }));
            return Ok(());
        }
    };
    let mut tree = Tree { main, report, survivors, is_killing_all: false };
    loop {
        *launcher = tree.wait(signals)?;
        if launcher.is_some() {
            // A launcher becomes idle only after a try that has exited with 0 and left no process.
            let got_sigterm = tree.main.is_some_and(|main| main.got_sigterm);
            tree.report.add(&Message::Ended(ProgramEnd { end: End::Exited(0), got_sigterm }));
            return Ok(());
        }
        while let Some(signal) = signals.read_signal()? {
            if let Ok(signal) = Signal::try_from(signal.ssi_signo.cast_signed()) {
                tree.handle_signal(signal);
            }
        }
        let has_children = tree.reap()?;
        if !has_children {
            return Ok(());
        }
        tree.report.flush();
    }
}

/// The pipe to the guardian. Messages are sent together where possible, because each write wakes the guardian.
struct ReportPipe {
    pipe: File,
    unsent: Vec<u8>,
}

impl ReportPipe {
    fn add(&mut self, message: &Message) {
        self.unsent.extend(postcard::to_stdvec(message).expect("messages are serialisable"));
    }

    fn flush(&mut self) {
        // It fails if the guardian is dead. Then the kernel sends this keeper the signal of `KeeperOrder::EndAll`.
        let _ = self.pipe.write_all(&self.unsent);
        self.unsent.clear();
    }
}

/// The processes below a keeper.
struct Tree<'a> {
    /// The program, while it runs.
    main: Option<Main>,
    report: &'a mut ReportPipe,
    survivors: Survivors,
    is_killing_all: bool,
}

/// The process that becomes the program.
struct Main {
    pid: Pid,
    /// Open until the program is executed or has failed to start.
    failures: Option<PipeReader>,
    /// The bytes read from `failures`.
    written: Vec<u8>,
    got_sigterm: bool,
    /// Whether a stop signals all its descendants too. A helper of Capstan forwards the signal by itself.
    stops_descendants: bool,
    /// After a stop, its end is not reported before its descendants have ended, or this deadline has passed.
    descendants_deadline: Option<Instant>,
    /// Set if the process is a forked launcher, until it is idle or exits.
    launcher: Option<Launcher>,
}

impl Tree<'_> {
    /// Reaps children that have ended, and kills the others if everything has to end. Returns whether any are
    /// left.
    ///
    /// Only children have to be killed. When one dies, its own children come to this process, and SIGCHLD
    /// leads to the next call.
    fn reap(&mut self) -> io::Result<bool> {
        let is_waiting = self.is_waiting_for_others()?;
        if let Some(main) = self.main.take_if(|main| !is_waiting && has_ended(main.pid)) {
            self.report_end(main)?;
            self.is_killing_all |= self.survivors == Survivors::Kill;
        }
        if processes::has_no_children() {
            return Ok(false);
        }
        self.reap_others()?;
        Ok(!processes::has_no_children())
    }

    /// Reaps the ended children other than the program. First kills every child if everything has to end.
    fn reap_others(&self) -> io::Result<()> {
        let main_pid = self.main.as_ref().map(|main| main.pid);
        for child in processes::own_children()? {
            if self.is_killing_all {
                processes::kill_all(&[child]);
            }
            if Some(child) != main_pid {
                // nix fails for a real-time signal. The child is reaped all the same.
                let _ = waitpid(child, Some(WaitPidFlag::WNOHANG));
            }
        }
        Ok(())
    }

    /// Whether the report of the program's end must wait for its descendants. After a stop, a tool that a script has
    /// started may need longer to exit than the shell.
    fn is_waiting_for_others(&mut self) -> io::Result<bool> {
        let Some(main) = &mut self.main else { return Ok(false) };
        main.descendants_deadline.take_if(|until| self.is_killing_all || *until <= Instant::now());
        if main.descendants_deadline.is_none() {
            return Ok(false);
        }
        // Check the program first: by the time it counts as ended, its children have been reparented to this keeper.
        let is_running = !has_ended(main.pid);
        self.reap_others()?;
        Ok(is_running || processes::own_children()?.iter().any(|child| !has_ended(*child)))
    }

    /// Reaps the program, which has ended, and reports its end.
    fn report_end(&mut self, mut main: Main) -> io::Result<()> {
        main.read_all_failures(self.report);
        let status = processes::reap(main.pid)?;
        let end = match exec::read_failure(&main.written) {
            Some(failure) => End::NotStarted(failure),
            None => end_of(status),
        };
        self.report.add(&Message::Ended(ProgramEnd { end, got_sigterm: main.got_sigterm }));
        Ok(())
    }

    /// Waits for a signal, for the program to be executed, or for its launcher. Returns the launcher if it is idle.
    fn wait(&mut self, signals: &SignalFd) -> io::Result<Option<Launcher>> {
        let failures = self.main.as_ref().and_then(|main| main.failures.as_ref()).map(AsFd::as_fd);
        let launcher = self.main.as_ref().and_then(|main| main.launcher.as_ref()).map(Launcher::socket);
        let mut sources = vec![PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
        sources.extend(failures.or(launcher).map(|file| PollFd::new(file, PollFlags::POLLIN)));
        let time_left = self.main.as_ref().and_then(|main| Some(main.descendants_deadline? - Instant::now()));
        let timeout = time_left.and_then(|time_left| time_left.try_into().ok()).unwrap_or(PollTimeout::NONE);
        match poll(&mut sources, timeout) {
            Ok(_) => {}
            Err(Errno::EINTR) => return Ok(None),
            Err(errno) => return Err(errno.into()),
        }

        // The second source is the pipe for failures, or the socket of the launcher.
        let is_readable = sources.get(1).is_some_and(|source| source.any().unwrap_or(true));
        if !is_readable {
            return Ok(None);
        }
        let Some(main) = &mut self.main else { return Ok(None) };
        if main.failures.is_some() {
            main.read_failures(self.report);
        }
        let Some(launcher) = main.launcher.take() else { return Ok(None) };
        let is_idle = launcher.wait_until_idle();
        Ok(is_idle.then_some(launcher))
    }

    /// Carries out the order that a signal stands for.
    fn handle_signal(&mut self, signal: Signal) {
        if signal == KeeperOrder::EndAll.signal() {
            self.is_killing_all = true;
        }
        // A program that has ended by now was not stopped.
        let Some(main) = self.main.as_mut().filter(|main| !has_ended(main.pid)) else { return };
        // A restarted node repeats its order, and many programs give up their cleanup at a second SIGTERM.
        if signal == KeeperOrder::Stop.signal() && !main.got_sigterm {
            main.got_sigterm = true;
            if main.stops_descendants {
                main.descendants_deadline = Some(Instant::now() + STOP_WAIT);
                processes::terminate_all(main.pid);
            } else {
                processes::signal_group(main.pid, Signal::SIGTERM);
            }
        } else if signal == KeeperOrder::Kill.signal() {
            processes::signal_group(main.pid, Signal::SIGKILL);
        }
    }
}

impl Main {
    fn new(pid: Pid) -> Self {
        Self {
            pid,
            failures: None,
            written: Vec::new(),
            got_sigterm: false,
            stops_descendants: false,
            descendants_deadline: None,
            launcher: None,
        }
    }

    /// Starts the program, or gives it to an idle launcher. Closes the keeper's copies of the streams: a reader must
    /// see their end when the program closes them.
    fn start(
        plan: &mut ProgramPlan,
        files: Files,
        survivors: Survivors,
        launcher: &mut Option<Launcher>,
        report: &mut ReportPipe,
    ) -> Result<Self, StartFailure> {
        if Pid::parent().as_raw() != plan.parent {
            // The guardian is dead, and its signal may have been missed.
            return Err(exec::failed(StartStep::Setup)(Errno::ESRCH));
        }
        if let Some(idle) = launcher {
            idle.start(plan, &files)?;
            report.add(&Message::Executed);
            let pid = idle.pid;
            return Ok(Self { launcher: launcher.take(), ..Self::new(pid) });
        }

        plan.parent = Pid::this().as_raw();
        let (failures, failures_end) = pipe().map_err(exec::failed_io(StartStep::Setup))?;
        if plan.is_launcher {
            plan.program.push(exec::StartReport::pass_on(&failures_end)?);
        }
        let is_job = survivors == Survivors::Kill;
        let start = if is_job { exec::start_with_vfork } else { exec::start_with_fork };
        let was_dumpable = prctl::get_dumpable();
        let pid = start(plan, &files, &failures_end)?;
        drop(failures_end);

        // A helper of Capstan (this binary) forwards a stop to its descendants by itself.
        let stops_descendants =
            is_job && plan.program.first().is_some_and(|program| program != "/proc/self/exe");
        let mut main = Self { failures: Some(failures), stops_descendants, ..Self::new(pid) };
        if is_job {
            main.read_all_failures(report);
            // The change of user in the vforked child has made this keeper undumpable, which hides its environment from
            // a node that looks for marked processes. Undo that only after the exec, because until then the work user
            // could have read the shared memory through the child.
            if was_dumpable == Ok(true) {
                let _ = prctl::set_dumpable(true);
            }
        }
        Ok(main)
    }

    /// Reads the pipe for failures to its end. Call this only when the program is executed, or its process has ended.
    fn read_all_failures(&mut self, report: &mut ReportPipe) {
        while self.failures.is_some() {
            self.read_failures(report);
        }
    }

    /// Reads the bytes from the new process. Once the pipe is closed, reports whether the program
    /// was executed.
    fn read_failures(&mut self, report: &mut ReportPipe) {
        let mut buffer = [0; 64];
        match self.failures.as_mut().map(|pipe| pipe.read(&mut buffer)) {
            Some(Ok(count)) if count > 0 => self.written.extend(&buffer[..count]),
            _ => {
                self.failures = None;
                if exec::was_executed(&self.written) {
                    report.add(&Message::Executed);
                }
            }
        }
    }
}

fn end_of(status: ExitStatus) -> End {
    match (status.code(), status.signal()) {
        (Some(code), _) => End::Exited(code),
        (None, signal) => End::Signalled(signal.expect("a process without exit code was ended by a signal")),
    }
}
