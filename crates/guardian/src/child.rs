//! One job's process: its pipes, its signals and its end.

pub(crate) mod saved;

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Write, pipe},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    time::Duration,
};

use capstan_base::{ids::Incarnation, time::Timestamp};
use nix::{errno::Errno, poll::PollFlags, unistd::Pid};
use serde::{Deserialize, Serialize};

use crate::{
    captured::{CapturedOutput, Tail},
    cgroup::Cgroup,
    clock::{self, BootTime},
    defaults::ProcessDefaults,
    drain::{Drain, Sink, into_nonblocking},
    keeper::{
        self, Files, Isolation, Keeper, KeeperPool, KeeperReport, ProgramEnd, ProgramPlan, Survivors, Task,
    },
    logs::spool::Spool,
    output::Stream,
    processes::{self, has_ended},
    protocol::{
        End, EndReport, KillReason, OutputPiece, OutputPlace, StartFailure, StartSpec, StartStep,
        key::ProcessKey,
    },
    scratch,
    signals::KeeperOrder,
    timed::TimedTail,
};

/// The longest wait for the end of the output after the end of a process. Another program may hold the pipes.
const DRAIN_MAX: Duration = Duration::from_secs(1);
/// The longest wait for the death of everything that a process left. The guardian may lack the right to kill
/// it.
const DESCENDANTS_WAIT_MAX: Duration = Duration::from_secs(5);
/// The time for a keeper to react to the order to kill. It cannot while the start of its process hangs.
const KEEPER_KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// A started process, until its end is reported.
#[derive(Debug)]
pub(crate) struct Child {
    /// `None` once it is reaped.
    keeper: Option<Keeper>,
    stdin: Option<Input>,
    stdout: Drain<TimedTail>,
    stderr: Drain<TimedTail>,
    report: Drain<Tail>,
    started_at: Timestamp,
    /// Why the guardian ends the process; `None` until it begins to.
    kill_reason: Option<KillReason>,
    kill_at: Option<(BootTime, KillReason)>,
    /// When a keeper that has reported nothing is killed itself.
    kill_keeper_at: Option<BootTime>,
    exit: Option<Exit>,
    keeper_end: Option<KeeperEnd>,
    /// Whether a purge kills it, keeper included.
    pub(crate) is_being_purged: bool,
    /// Whether its keeper runs an earlier binary, and so cannot read another task.
    is_restored: bool,
    cgroup: Option<Cgroup>,
}

/// The end of a keeper's work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum KeeperEnd {
    /// Nothing was left below it.
    Done,
    /// It was killed. The processes below it come to the guardian.
    Killed,
}

/// One of the pipes to a job's process: a standard stream, or the status reports about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pipe {
    Stdin,
    Stdout,
    Stderr,
    Report,
}

/// The standard input that a process has not read yet.
#[derive(Debug)]
struct Input {
    pipe: File,
    bytes: Vec<u8>,
    written: usize,
}

/// The end of the process itself. Processes that it started may be alive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Exit {
    ending: ProgramEnd,
    seen_at: Timestamp,
    /// The same moment, to measure waits.
    seen_after_boot: BootTime,
}

impl Child {
    /// Gives the process to a keeper, which starts it and reports its end through a pipe.
    pub(crate) fn start(
        keepers: &mut KeeperPool,
        defaults: &ProcessDefaults,
        incarnation: &Incarnation,
        spec: StartSpec,
        cgroup: Option<&Cgroup>,
    ) -> io::Result<Self> {
        let (child_stdin, stdin) = match spec.stdin.is_empty() {
            true => (File::open("/dev/null")?.into(), None),
            false => pipe().map(|(reader, writer)| (reader.into(), Some(writer.into())))?,
        };
        let (stdout, child_stdout) = pipe()?;
        let (stderr, child_stderr) = pipe()?;
        let task = Task {
            survivors: Survivors::Kill,
            plan: ProgramPlan {
                cgroup_procs: cgroup.into_iter().flat_map(Cgroup::procs).map(OsString::from).collect(),
                ..plan(defaults, incarnation, &spec)
            },
            files: Files { streams: [child_stdin, child_stdout.into(), child_stderr.into()], network: None },
        };
        let (keeper, report) = keepers.start(defaults, &task)?;
        Ok(Self {
            keeper: Some(keeper),
            stdin: stdin.map(|pipe| Input { pipe: into_nonblocking(pipe), bytes: spec.stdin, written: 0 }),
            stdout: tail_of(stdout),
            stderr: tail_of(stderr),
            report: tail_of(report),
            started_at: clock::wall(),
            kill_reason: None,
            kill_at: spec.deadline.map(|wait| (BootTime::now().after(wait), KillReason::DeadlineOver)),
            kill_keeper_at: None,
            exit: None,
            keeper_end: None,
            is_being_purged: false,
            is_restored: false,
            cgroup: cgroup.cloned(),
        })
    }

    /// The process id of its keeper.
    pub(crate) fn pid(&self) -> Option<Pid> {
        self.keeper.as_ref().map(|keeper| keeper.pid)
    }

    fn signal_keeper(&self, order: KeeperOrder) {
        if let Some(keeper) = self.pid() {
            order.send(keeper);
        }
    }

    /// The open pipes, with the events to wait for.
    pub(crate) fn pipes(&self) -> impl Iterator<Item = (Pipe, BorrowedFd<'_>, PollFlags)> {
        let stdin = self.stdin.as_ref().map(|input| (Pipe::Stdin, input.pipe.as_fd(), PollFlags::POLLOUT));
        let streams = [
            (Pipe::Stdout, self.stdout.pipe()),
            (Pipe::Stderr, self.stderr.pipe()),
            (Pipe::Report, self.report.pipe()),
        ];
        let open = streams.into_iter().filter_map(|(pipe, open)| Some((pipe, open?, PollFlags::POLLIN)));
        stdin.into_iter().chain(open)
    }

    /// Reads from a pipe, or writes to it, without waiting.
    pub(crate) fn transfer(&mut self, pipe: Pipe, buffer: &mut [u8]) {
        match pipe {
            Pipe::Stdout => self.stdout.read(buffer),
            Pipe::Stderr => self.stderr.read(buffer),
            Pipe::Report => {
                self.report.read(buffer);
                let report = KeeperReport::read(self.report.sink().bytes());
                if let Some(ending) = report.ending {
                    self.note_exit(ending);
                }
                if report.is_idle {
                    self.keeper_end = Some(KeeperEnd::Done);
                }
            }
            Pipe::Stdin => {
                let Some(input) = &mut self.stdin else { return };
                let is_done = input.write();
                if is_done {
                    self.stdin = None;
                }
            }
        }
    }

    /// Returns the output of both streams after the offsets in `after`, in the order in which it was read.
    pub(crate) fn output(&self, after: OutputPlace) -> Vec<OutputPiece> {
        let mut pieces = self.stdout.sink().after(after.stdout, Stream::Stdout);
        pieces.extend(self.stderr.sink().after(after.stderr, Stream::Stderr));
        pieces.sort_by_key(|piece| piece.at);
        pieces
    }

    /// Whether the output is written to a log file. That begins when a stream outgrows its in-memory tail, or when
    /// standard error precedes some standard output. The archive shows standard output first, and would lose that
    /// order.
    pub(crate) fn has_log(&self) -> bool {
        let stdout = self.stdout.sink();
        let stderr = self.stderr.sink();
        stdout.has_log() || stderr.has_log() || stderr.begins_before_end_of(stdout)
    }

    /// Queues the new output for the log, if the process has a log or its output is forwarded.
    pub(crate) fn write_log(&mut self, key: ProcessKey, spool: &Spool) {
        if self.has_log() || spool.forwards_output_of(key) {
            let mut pieces = self.stdout.sink_mut().take_unlogged(Stream::Stdout);
            pieces.extend(self.stderr.sink_mut().take_unlogged(Stream::Stderr));
            spool.append(key, pieces, self.stdout.sink().end() + self.stderr.sink().end());
        }
    }

    /// Whether `pipe` must stay unread until the log spool has room again. The output of an ended process is always
    /// read, so that a slow disk does not delay the report of its end.
    pub(crate) fn is_backpressured(&self, spool: &Spool, pipe: Pipe) -> bool {
        spool.is_full()
            && matches!(pipe, Pipe::Stdout | Pipe::Stderr)
            && self.has_log()
            && self.exit.is_none()
    }

    /// Sends SIGTERM now, and SIGKILL after `grace`. A second call can only bring the SIGKILL nearer.
    pub(crate) fn stop(&mut self, now: BootTime, grace: Duration) {
        if self.exit.is_some() {
            return;
        }
        if self.kill_reason.is_none() {
            self.kill_reason = Some(KillReason::Stopped);
            self.signal_keeper(KeeperOrder::Stop);
        }
        let wanted = (now.after(grace), KillReason::Killed);
        self.kill_at = Some(self.kill_at.map_or(wanted, |known| known.min(wanted)));
    }

    /// When [`Child::tick`] has something to do.
    pub(crate) fn due_at(&self) -> Option<BootTime> {
        match &self.exit {
            Some(exit) => Some(self.report_deadline(exit)),
            None => self.kill_at.map(|(at, _)| at).into_iter().chain(self.kill_keeper_at).min(),
        }
    }

    /// Kills the process if its grace or its deadline is over.
    pub(crate) fn tick(&mut self, now: BootTime) {
        if let Some((at, reason)) = self.kill_at
            && at <= now
            && self.exit.is_none()
        {
            self.kill(reason);
        }
        let is_keeper_overdue = self.kill_keeper_at.take_if(|at| *at <= now).is_some();
        let has_keeper_reported = !self.report.sink().bytes().is_empty();
        // A keeper cannot follow the order to kill while the start of its process hangs, so it is killed itself.
        if is_keeper_overdue && !has_keeper_reported {
            processes::kill_all(self.pid().as_slice());
        }
    }

    /// Kills the process and everything that it started.
    pub(crate) fn kill(&mut self, reason: KillReason) {
        if self.exit.is_none() {
            // Of several reasons, the one that `KillReason` declares last is reported.
            self.kill_reason = self.kill_reason.max(Some(reason));
            self.kill_at = None;
            // If the keeper has not reacted by then, it is killed too.
            self.kill_keeper_at.get_or_insert(BootTime::now().after(KEEPER_KILL_TIMEOUT));
            self.signal_keeper(KeeperOrder::EndAll);
        }
    }

    /// Kills the process, and leaves the rest to a purge.
    pub(crate) fn kill_for_purge(&mut self) {
        if !self.is_being_purged {
            self.is_being_purged = true;
            self.kill(KillReason::LeaseOver);
        }
    }

    /// Reaps the keeper if it has ended.
    ///
    /// # Errors
    /// Its exit status cannot be read.
    pub(crate) fn reap(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let Some(keeper) = self.keeper.take_if(|keeper| has_ended(keeper.pid)) else { return Ok(()) };
        processes::reap(keeper.pid)?;
        // By now the pipes have all output.
        for pipe in [Pipe::Stdout, Pipe::Stderr, Pipe::Report] {
            self.transfer(pipe, buffer);
        }
        self.keeper_end.get_or_insert(KeeperEnd::Killed);
        // No effect if the keeper has reported the end.
        self.note_exit(ProgramEnd { end: keeper::ENDED_WITH_KEEPER, got_sigterm: true });
        Ok(())
    }

    /// Whether processes may be left that were below its killed keeper.
    pub(crate) fn has_lost_keeper(&self) -> bool {
        self.keeper_end == Some(KeeperEnd::Killed)
    }

    /// Takes the keeper if it can serve another job. A keeper that was ordered to stop or kill cannot, because that
    /// signal may still be on its way. Nor can one that runs an earlier binary.
    pub(crate) fn take_idle_keeper(&mut self) -> Option<Keeper> {
        let is_reusable =
            self.keeper_end == Some(KeeperEnd::Done) && self.kill_reason.is_none() && !self.is_restored;
        if is_reusable { self.keeper.take() } else { None }
    }

    /// Whether the end of the process can be reported: all its descendants are gone and its output is read, or the wait
    /// for that has timed out. `has_orphans` says whether any process of a killed keeper is still alive.
    pub(crate) fn is_ready_to_report(&self, now: BootTime, has_orphans: bool) -> bool {
        let are_descendants_gone = match self.keeper_end {
            None => false,
            Some(KeeperEnd::Done) => true,
            Some(KeeperEnd::Killed) => !has_orphans,
        };
        let is_drained = !self.stdout.is_open() && !self.stderr.is_open();
        let is_overdue = self.exit.as_ref().is_some_and(|exit| self.report_deadline(exit) <= now);
        (are_descendants_gone && is_drained) || is_overdue
    }

    /// The latest moment to report its end.
    fn report_deadline(&self, exit: &Exit) -> BootTime {
        let wait = if self.keeper_end == Some(KeeperEnd::Done) { DRAIN_MAX } else { DESCENDANTS_WAIT_MAX };
        exit.seen_after_boot.after(wait)
    }

    /// Removes the process's cgroup, and returns the report of its end. Returns `None`, and removes nothing, while the
    /// process runs.
    pub(crate) fn into_report(self) -> Option<EndReport> {
        let Exit { ending, seen_at, .. } = self.exit?;
        let ran_out_of_memory = self.cgroup.as_ref().is_some_and(Cgroup::ran_out_of_memory);
        let ended_before_stop = self.kill_reason == Some(KillReason::Stopped) && !ending.got_sigterm;
        let kill_reason = match self.kill_reason {
            Some(reason) if !ended_before_stop => Some(reason),
            _ if ran_out_of_memory => Some(KillReason::OutOfMemory),
            _ => None,
        };
        if let Some(cgroup) = &self.cgroup {
            cgroup.remove();
        }
        Some(EndReport {
            end: ending.end,
            cut: kill_reason,
            started_at: self.started_at,
            finished_at: seen_at,
            is_scratch_removed: KeeperReport::read(self.report.sink().bytes()).is_scratch_removed,
            stdout: self.stdout.into_sink().finish(),
            stderr: self.stderr.into_sink().finish(),
        })
    }

    /// Notes the end of the process. Only the first call counts.
    fn note_exit(&mut self, ending: ProgramEnd) {
        if self.exit.is_none() {
            self.stdin = None;
            self.exit = Some(Exit { ending, seen_at: clock::wall(), seen_after_boot: BootTime::now() });
        }
    }
}

/// The report for a process that could not be made.
pub(crate) fn start_failure_report(step: StartStep, error: &io::Error) -> EndReport {
    let now = clock::wall();
    EndReport {
        end: End::NotStarted(StartFailure { step, errno: errno_of(error) }),
        cut: None,
        started_at: now,
        finished_at: now,
        is_scratch_removed: false,
        stdout: CapturedOutput::default(),
        stderr: CapturedOutput::default(),
    }
}

pub(crate) fn errno_of(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(Errno::EINVAL as i32)
}

/// Describes how a keeper runs a job's process: its command, user, directories, limits and environment. The caller adds
/// the cgroup.
fn plan(defaults: &ProcessDefaults, incarnation: &Incarnation, spec: &StartSpec) -> ProgramPlan {
    let user = defaults.user_of_job(spec);
    ProgramPlan {
        parent: Pid::this().as_raw(),
        open_files: spec.limits.open_files.map_or(defaults.open_files, |most| (most, most)),
        scratch: scratch::directory(defaults.jobs_in(), &spec.key).into(),
        // The directory of a call may hold a workspace.
        removes_scratch: matches!(spec.key, ProcessKey::Try(_)),
        directory: spec.directory.clone().unwrap_or_default().into(),
        user: user.unwrap_or_default().into(),
        isolation: if user.is_some() {
            Isolation::Job { status: defaults.status_file(spec).into() }
        } else {
            Isolation::None
        },
        withheld: defaults.withheld.unless(spec.serves_containers),
        cgroup_procs: Vec::new(),
        program: [&spec.program].into_iter().chain(&spec.args).map(OsString::from).collect(),
        is_launcher: false,
        forkable_for: keeper::launcher::request_of(spec),
        environment: defaults.environment_of_job(incarnation, spec),
    }
}

fn tail_of<S: Sink + Default>(pipe: impl Into<OwnedFd>) -> Drain<S> {
    Drain::new(pipe.into(), S::default())
}

impl Input {
    /// Writes as much as the pipe takes. Returns true when everything is written, or the process has closed
    /// its standard input.
    fn write(&mut self) -> bool {
        match self.pipe.write(&self.bytes[self.written..]) {
            Ok(count) => {
                self.written += count;
                self.written == self.bytes.len()
            }
            Err(error) => !matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted),
        }
    }
}
