//! One instance: its processes, their keepers, and the steps that they belong to.
//!
//! * [`streams`]: the pipes of the processes;
//! * [`steps`]: the ends of steps, which the guardian reports again to a restarted node;
//! * [`saved`]: an instance for another version of this binary.

mod saved;
mod steps;
mod streams;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::File,
    io::{self, pipe},
    os::fd::BorrowedFd,
    path::PathBuf,
};

use capstan_base::ids::Incarnation;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use self::streams::{InstanceStreams, PipeSink};
pub(crate) use self::{
    saved::SavedInstance,
    steps::{StepEnd, Steps},
    streams::Slot,
};
use crate::{
    captured::Tail,
    cgroup::{Cgroup, Cgroups},
    clock::BootTime,
    defaults::ProcessDefaults,
    keeper::{self, Files, Isolation, KeeperPool, ProgramPlan, Survivors, Task},
    output::Stream,
    processes::{self, has_ended},
    protocol::{
        End, QuestionId,
        instance::{
            InstanceEnd, InstanceId, InstanceSignal, InstanceSpec, KeptInstance, Output, ProcessPlacement,
            Resources, StepId, Usage,
        },
    },
    recorder::Recorder,
    signals::KeeperOrder,
    usage::{self, ProcessTable},
};

/// Everything that runs for one instance.
#[derive(Debug, Default)]
pub(crate) struct Instance {
    /// The node's own data about it.
    note: Vec<u8>,
    /// By number. A process stays here until nothing below its keeper is left.
    processes: BTreeMap<u32, Main>,
    /// The highest number started.
    last_number: u32,
    steps: Steps,
    streams: InstanceStreams,
    /// The directories of the outputs that its processes write to.
    outputs: BTreeSet<PathBuf>,
    cgroup: Option<Cgroup>,
    /// Its own network. Its path may vanish with the node, so the guardian keeps the network open.
    network: Option<File>,
    /// The CPU time of its processes whose keepers have ended.
    ended_cpu_ms: u64,
    /// Whether a keeper was killed, and processes that were below it may be left. Their parent is the
    /// guardian now.
    lost_keeper: bool,
    /// The queries to respond to when nothing is left; `None` until the node asks to end the instance.
    end_requests: Option<Vec<QuestionId>>,
    /// When its processes get SIGKILL, while they have time to end after SIGTERM.
    kill_at: Option<BootTime>,
}

/// A process of an instance, and its keeper. Also stored for another version of this binary
/// (`service/state.rs`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Main {
    /// The process id of its keeper.
    keeper: i32,
    step: Option<StepId>,
    was_executed: bool,
    /// Whether the limits of the instance apply to the process.
    is_inside: bool,
    /// Whether the process itself runs. Its children may outlive it.
    runs: bool,
    /// The pipes for its output.
    slots: Vec<Slot>,
    /// The pipe for the report of its keeper.
    report: Slot,
}

impl Main {
    fn keeper(&self) -> Pid {
        Pid::from_raw(self.keeper)
    }

    /// The CPU time of everything that its keeper has reaped, if that belongs to the instance. Call
    /// this before the guardian reaps the keeper itself.
    fn reaped_ms(&self) -> u64 {
        let keeper = if self.is_inside { processes::stat(self.keeper()) } else { None };
        keeper.map_or(0, |keeper| usage::ticks_ms(keeper.reaped_ticks))
    }
}

/// Something that happened to a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    /// Its program was executed.
    Executed,
    Ended(InstanceEnd),
}

impl Instance {
    pub(crate) fn set_note(&mut self, note: Vec<u8>) {
        self.note = note;
    }

    /// Describes the instance for the next incarnation of the node. Returns `None` if the instance is being ended.
    pub(crate) fn kept(&self, id: InstanceId) -> Option<KeptInstance> {
        if self.end_requests.is_some() {
            return None;
        }
        Some(KeptInstance { id, note: self.note.clone(), last_number: self.last_number })
    }

    /// Whether a process with this number may start.
    pub(crate) fn may_start(&self, number: u32) -> bool {
        number > self.last_number && self.end_requests.is_none()
    }

    pub(crate) fn is_running(&self, number: u32) -> bool {
        self.processes.get(&number).is_some_and(|main| main.runs)
    }

    pub(crate) fn steps_mut(&mut self) -> &mut Steps {
        &mut self.steps
    }

    /// If a step has a process already, gives it this number, and returns all its events so far.
    pub(crate) fn replay(&mut self, step: StepId, number: u32) -> Option<Vec<Event>> {
        let old_number =
            self.processes.iter().find(|(_, main)| main.step == Some(step)).map(|(number, _)| *number);
        let process = old_number.and_then(|old_number| self.processes.remove(&old_number));
        let step_end = self.steps.end_of(step);
        let was_executed = match (&process, step_end) {
            (_, Some(step_end)) => step_end.was_executed,
            (Some(main), None) => main.was_executed,
            (None, None) => return None,
        };

        let mut events = Vec::new();
        if was_executed {
            events.push(Event::Executed);
        }
        if let Some(step_end) = step_end {
            events.push(Event::Ended(step_end.end.clone()));
        }

        self.last_number = number;
        if let Some(main) = process {
            self.processes.insert(number, main);
        }
        Some(events)
    }

    /// Makes the cgroup before the first process.
    ///
    /// # Errors
    /// A limit cannot be set.
    pub(crate) fn create_cgroup_once(
        &mut self,
        id: InstanceId,
        groups: &Cgroups,
        limits: &Resources,
    ) -> io::Result<()> {
        if !self.has_started() {
            self.cgroup = groups.make_freezable(&id.to_string(), limits)?;
        }
        Ok(())
    }

    pub(crate) fn has_started(&self) -> bool {
        self.last_number > 0
    }

    pub(crate) fn cgroup(&self) -> Option<&Cgroup> {
        self.cgroup.as_ref()
    }

    /// Returns the network namespace for a process, or `None` if it uses the machine's network. The namespace is opened
    /// only once and kept open, because its path may vanish with the node.
    ///
    /// # Errors
    /// The namespace is not open yet, and its path cannot be opened.
    pub(crate) fn open_network(&mut self, place: &ProcessPlacement) -> io::Result<Option<File>> {
        let ProcessPlacement::Inside { network: Some(path) } = place else { return Ok(None) };
        if self.network.is_none() {
            self.network = Some(File::open(path)?);
        }
        self.network.as_ref().map(File::try_clone).transpose()
    }

    /// Starts a keeper for a process. The keeper starts the process and reports its end through a pipe.
    ///
    /// # Errors
    /// No process can be made.
    pub(crate) fn spawn(
        &mut self,
        keepers: &mut KeeperPool,
        defaults: &ProcessDefaults,
        incarnation: &Incarnation,
        spec: &InstanceSpec,
        network: Option<File>,
        recorder: &mut Recorder,
    ) -> io::Result<()> {
        self.last_number = spec.process.number;
        let (stdout, stdout_writer) = pipe()?;
        let (stderr, stderr_writer) = match &spec.output {
            Output::Files(_) => {
                let (stderr, writer) = pipe()?;
                (Some(stderr), writer)
            }
            // One pipe for both keeps their order.
            Output::Held => (None, stdout_writer.try_clone()?),
        };
        let stdin = match spec.launch.as_deref() {
            Some(launch) => crate::memory_file::with(launch)?,
            None => File::open("/dev/null")?,
        };

        let task = Task {
            survivors: Survivors::Keep,
            plan: self.plan(defaults, incarnation, spec),
            files: Files { streams: [stdin.into(), stdout_writer.into(), stderr_writer.into()], network },
        };
        let (keeper, report) = keepers.start(defaults, &task)?;

        let mut slots = Vec::new();
        let output_pipes = [(Some(stdout), Stream::Stdout), (stderr, Stream::Stderr)];
        for (pipe, stream) in output_pipes {
            let Some(pipe) = pipe else { continue };
            let sink = match &spec.output {
                Output::Held => PipeSink::Tail(Tail::default()),
                Output::Files(destination) => {
                    self.outputs.insert(destination.directory.clone());
                    PipeSink::Files(recorder.feed(destination.clone(), stream))
                }
            };
            slots.push(self.streams.add(pipe.into(), sink));
        }

        let report_slot = self.streams.add(report.into(), PipeSink::Tail(Tail::default()));
        let main = Main {
            keeper: keeper.pid.as_raw(),
            step: spec.step,
            was_executed: false,
            is_inside: matches!(spec.place, ProcessPlacement::Inside { .. }),
            runs: true,
            slots,
            report: report_slot,
        };
        self.processes.insert(spec.process.number, main);
        Ok(())
    }

    pub(crate) fn pipes(&self) -> impl Iterator<Item = (Slot, BorrowedFd<'_>)> {
        self.streams.pipes()
    }

    /// Reads from a pipe without waiting. Returns whether that may have been the report of a keeper.
    pub(crate) fn read(&mut self, slot: Slot, buffer: &mut [u8]) -> bool {
        self.streams.read(slot, buffer)
    }

    /// Signals a process and its group.
    pub(crate) fn signal(&self, number: u32, signal: InstanceSignal) {
        let order = match signal {
            InstanceSignal::Terminate => KeeperOrder::Stop,
            InstanceSignal::Kill => KeeperOrder::Kill,
        };
        if let Some(main) = self.processes.get(&number) {
            order.send(main.keeper());
        }
    }

    /// Reaps the keepers that have exited, and forgets their processes. Returns the events that the keepers have
    /// reported since the last call, each with the number of its process.
    ///
    /// # Errors
    /// An exit status cannot be read.
    pub(crate) fn reap(&mut self, buffer: &mut [u8]) -> io::Result<Vec<(u32, Event)>> {
        let mut events = Vec::new();
        for (number, mut main) in std::mem::take(&mut self.processes) {
            let keeper_exit = if has_ended(main.keeper()) {
                self.ended_cpu_ms += main.reaped_ms();
                Some(processes::reap(main.keeper())?)
            } else {
                None
            };
            self.lost_keeper |= keeper_exit.is_some_and(|status| !status.success());
            if main.runs && keeper_exit.is_some() {
                // The last report of the keeper may still be in the pipe.
                self.read(main.report, buffer);
            }

            let report = self.streams.report(main.report);
            if report.was_executed && !main.was_executed {
                main.was_executed = true;
                events.push((number, Event::Executed));
            }

            let end = match report.ending {
                Some(ending) => Some(ending.end),
                None if keeper_exit.is_some() => Some(keeper::ENDED_WITH_KEEPER),
                None => None,
            };
            if let Some(end) = end
                && main.runs
            {
                main.runs = false;
                let end = self.collect_end(&main, end, buffer);
                if let Some(step) = main.step {
                    self.steps.note_end(step, StepEnd { was_executed: main.was_executed, end: end.clone() });
                }
                events.push((number, Event::Ended(end)));
            }

            if keeper_exit.is_none() {
                self.processes.insert(number, main);
            }
        }
        Ok(events)
    }

    /// The keepers of its processes. Everything of the instance is below them.
    pub(crate) fn keepers(&self) -> impl Iterator<Item = Pid> {
        self.processes.values().map(Main::keeper)
    }

    /// The keepers of processes that another incarnation of the node may continue.
    pub(crate) fn resumable_keepers(&self) -> impl Iterator<Item = Pid> {
        let is_ending = self.end_requests.is_some();
        self.processes.values().filter(move |main| main.step.is_some() && !is_ending).map(Main::keeper)
    }

    /// The resources that the instance uses. `process_table` is for numbers that its cgroup does not have.
    /// `None` if they are not known yet.
    pub(crate) fn usage(&self, process_table: &mut ProcessTable) -> Option<Usage> {
        let memory_bytes = self.cgroup.as_ref().and_then(Cgroup::memory_bytes);
        let cpu_ms = self.cgroup.as_ref().and_then(Cgroup::cpu_ms);
        if let (Some(memory_bytes), Some(cpu_ms)) = (memory_bytes, cpu_ms) {
            return Some(Usage { memory_bytes, cpu_ms });
        }

        let keepers = self.processes.values().filter(|main| main.is_inside).map(Main::keeper);
        process_table.refresh().ok()?;
        let from_table = process_table.below(Pid::this(), &keepers.collect())?;
        Some(Usage {
            memory_bytes: memory_bytes.unwrap_or(from_table.memory_bytes),
            cpu_ms: cpu_ms.unwrap_or(self.ended_cpu_ms + from_table.cpu_ms),
        })
    }

    /// Begins to kill everything. `question` is answered when nothing is left.
    pub(crate) fn end(&mut self, question: QuestionId) {
        self.end_requests.get_or_insert_default().push(question);
        self.kill();
    }

    /// Sends SIGTERM to the instance's own processes, and schedules the kill for `kill_at`. Helpers such as its relay
    /// get no SIGTERM, because the last callers still need them. `question` is answered when nothing is left.
    pub(crate) fn stop(&mut self, question: QuestionId, kill_at: BootTime) {
        if self.end_requests.is_none() {
            self.kill_at = Some(kill_at);
            for keeper in self.running_inside() {
                KeeperOrder::Stop.send(keeper);
            }
        }
        self.end_requests.get_or_insert_default().push(question);
    }

    pub(crate) fn kill_at(&self) -> Option<BootTime> {
        self.kill_at
    }

    /// After [`Instance::stop`], kills all remaining processes once the instance's own processes have ended, or the
    /// grace period is over.
    pub(crate) fn tick(&mut self, now: BootTime) {
        let is_over = |at: BootTime| at <= now || self.running_inside().next().is_none();
        if self.kill_at.is_some_and(is_over) {
            self.kill();
        }
    }

    fn kill(&mut self) {
        self.kill_at = None;
        for keeper in self.keepers() {
            KeeperOrder::EndAll.send(keeper);
        }
    }

    /// The keepers of its own processes that run.
    fn running_inside(&self) -> impl Iterator<Item = Pid> {
        self.processes.values().filter(|main| main.is_inside && main.runs).map(Main::keeper)
    }

    /// Drops the pending requests to end the instance, because the node that sent them is gone. The instance still
    /// ends.
    pub(crate) fn cancel_pending_responses(&mut self) {
        if let Some(questions) = &mut self.end_requests {
            questions.clear();
        }
    }

    /// Whether processes may be left that were below a killed keeper of this instance.
    pub(crate) fn has_lost_keeper(&self) -> bool {
        self.lost_keeper
    }

    /// Notes that no process is left that was below any killed keeper.
    pub(crate) fn forget_lost_keeper(&mut self) {
        self.lost_keeper = false;
    }

    /// Whether [`Instance::end`] was called and nothing is left.
    pub(crate) fn has_ended(&self) -> bool {
        self.end_requests.is_some() && self.processes.is_empty() && !self.lost_keeper
    }

    /// Closes the files and removes the cgroup of an instance that has ended. Returns the questions to
    /// respond to.
    pub(crate) fn close(self, recorder: &Recorder) -> Vec<QuestionId> {
        drop(self.streams);
        for directory in self.outputs {
            recorder.close(directory);
        }
        if let Some(cgroup) = self.cgroup {
            cgroup.remove();
        }
        self.end_requests.unwrap_or_default()
    }

    /// Reads the last output of a process that has ended, closes its report pipe, and returns its end for the node.
    fn collect_end(&mut self, main: &Main, end: End, buffer: &mut [u8]) -> InstanceEnd {
        // By now the pipes have all its output. A launcher or a daemon may keep them open.
        for slot in &main.slots {
            self.read(*slot, buffer);
            self.streams.end_line(*slot);
        }
        self.streams.take_tail(main.report);
        // Output that is held in memory has a single pipe. A pipe to files has an empty tail.
        let held = main.slots.first().map(|slot| self.streams.take_tail(*slot).finish()).unwrap_or_default();
        let out_of_memory = self.cgroup.as_ref().is_some_and(Cgroup::ran_out_of_memory);
        InstanceEnd { end, out_of_memory, held }
    }

    /// Describes a process of this instance for its keeper. Only a process inside the instance joins its cgroup.
    fn plan(
        &self,
        defaults: &ProcessDefaults,
        incarnation: &Incarnation,
        spec: &InstanceSpec,
    ) -> ProgramPlan {
        let cgroup_procs = match &spec.place {
            ProcessPlacement::Inside { .. } => self.cgroup.as_ref().map(Cgroup::procs).unwrap_or_default(),
            ProcessPlacement::Beside => Vec::new(),
        };
        ProgramPlan {
            parent: Pid::this().as_raw(),
            open_files: spec.open_files.map_or(defaults.open_files, |limit| (limit, limit)),
            scratch: spec.home.clone().into(),
            removes_scratch: false,
            directory: spec.directory.clone().unwrap_or_default().into(),
            user: defaults.user_of_instance(spec).unwrap_or_default().into(),
            isolation: if defaults.work.is_some() { Isolation::Instance } else { Isolation::None },
            withheld: defaults.withheld.unless(spec.serves_containers),
            cgroup_procs: cgroup_procs.into_iter().map(OsString::from).collect(),
            program: [&spec.program].into_iter().chain(&spec.args).map(OsString::from).collect(),
            is_launcher: spec.launch.is_some(),
            forkable_for: None,
            environment: defaults.environment_of_instance(incarnation, spec),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::captured::CapturedOutput;

    fn running(step: Option<StepId>, was_executed: bool) -> Main {
        Main { keeper: 7, step, was_executed, is_inside: true, runs: true, slots: vec![], report: 1 }
    }

    fn end(code: i32) -> InstanceEnd {
        InstanceEnd { end: End::Exited(code), out_of_memory: false, held: CapturedOutput::default() }
    }

    #[test]
    fn a_step_with_a_process_gets_no_other() {
        let [runs, starts, ended, failed, new] = [1, 2, 3, 4, 5].map(|number| StepId::ROOT.child(number));
        let mut instance = Instance { last_number: 9, ..Instance::default() };
        instance.processes.insert(1, running(Some(runs), true));
        instance.processes.insert(2, running(Some(starts), false));
        instance.processes.insert(3, running(None, true));
        instance.steps.note_end(ended, StepEnd { was_executed: true, end: end(3) });
        instance.steps.note_end(failed, StepEnd { was_executed: false, end: end(4) });
        assert_eq!(instance.replay(new, 10), None);
        assert!(instance.may_start(10), "the number was not used");

        assert_eq!(instance.replay(runs, 10), Some(vec![Event::Executed]));
        assert_eq!(instance.replay(starts, 11), Some(vec![]));
        assert_eq!(instance.replay(ended, 12), Some(vec![Event::Executed, Event::Ended(end(3))]));
        assert_eq!(instance.replay(failed, 13), Some(vec![Event::Ended(end(4))]));
        assert_eq!(instance.processes.keys().copied().collect::<Vec<_>>(), [3, 10, 11]);
        assert!(!instance.may_start(13) && instance.may_start(14));
    }

    #[test]
    fn only_processes_with_a_step_are_kept_and_none_of_an_ending_instance() {
        let mut instance = Instance::default();
        instance.processes.insert(1, running(Some(StepId::ROOT), true));
        instance.processes.insert(2, Main { keeper: 8, ..running(None, true) });
        assert_eq!(instance.resumable_keepers().collect::<Vec<_>>(), [Pid::from_raw(7)]);
        assert!(instance.kept(InstanceId(1)).is_some());
        instance.end_requests = Some(vec![4]);
        assert_eq!(instance.resumable_keepers().count(), 0);
        assert_eq!(instance.kept(InstanceId(1)), None);
        instance.cancel_pending_responses();
        assert_eq!(instance.end_requests, Some(vec![]), "it still ends");
    }
}
