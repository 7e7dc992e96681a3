//! All instances of a node. They do not depend on the lease of jobs, and end one by one.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::fd::BorrowedFd,
    time::Duration,
};

use capstan_base::{ids::Incarnation, isolation::Unlimited};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::{
    captured::CapturedOutput,
    cgroup::{self, Cgroups},
    child,
    clock::BootTime,
    defaults::ProcessDefaults,
    forwarding::ForwardingDirectory,
    instance::{Event, Instance, SavedInstance, Slot, StepEnd},
    keeper::KeeperPool,
    log::log_line,
    pause::Pause,
    protocol::{
        End, FreezeFailure, ProcessStage, QuestionId, StartFailure, StartResponse, StartStep, ToNode,
        instance::{
            InstanceEnd, InstanceId, InstanceProcess, InstanceSignal, InstanceSpec, KeptInstance, OwnLines,
            StepId, Usage,
        },
    },
    recorder::Recorder,
    service::handover::{InheritedFiles, OutgoingFiles},
    usage::ProcessTable,
};

/// All instances that the guardian (the process supervisor) runs for its node.
#[derive(Debug)]
pub(crate) struct Instances {
    all: BTreeMap<InstanceId, Instance>,
    recorder: Recorder,
    cgroups: Cgroups,
    /// For instances that have no cgroup.
    process_table: ProcessTable,
    pause: Option<Pause>,
}

/// The instances for another version of this binary (`service/state.rs`).
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedInstances {
    all: Vec<(InstanceId, SavedInstance)>,
    groups: Option<cgroup::CgroupParents>,
}

impl Instances {
    /// # Errors
    /// The operating system refuses a thread.
    pub(crate) fn new(defaults: &ProcessDefaults) -> io::Result<Self> {
        Ok(Self {
            all: BTreeMap::new(),
            recorder: Recorder::start(ForwardingDirectory::of(&defaults.data))?,
            cgroups: Cgroups::new(cgroup::name_of(&defaults.directory_mark)),
            process_table: ProcessTable::default(),
            pause: None,
        })
    }

    /// Saves the instances for the binary that takes over in a live upgrade. Waits until all output so far is in the
    /// files.
    ///
    /// # Errors
    /// The disk is too slow.
    pub(crate) fn save<'a>(&'a self, files: &mut OutgoingFiles<'a>) -> io::Result<SavedInstances> {
        // Thaw the instances now, because the next binary would not know when to end the pause.
        if let Some(pause) = &self.pause {
            pause.thaw();
        }
        let written = self.recorder.flush()?;
        let all = self.all.iter().map(|(id, instance)| (*id, instance.save(&written, files)));
        Ok(SavedInstances { all: all.collect(), groups: self.cgroups.known_parents().cloned() })
    }

    /// Rebuilds all instances after a live upgrade, with a new thread that records their output.
    ///
    /// # Errors
    /// A file was not handed over, or the operating system refuses a thread.
    pub(crate) fn restore(
        defaults: &ProcessDefaults,
        saved: SavedInstances,
        files: &mut InheritedFiles,
    ) -> io::Result<Self> {
        let mut recorder = Recorder::start(ForwardingDirectory::of(&defaults.data))?;
        let mut all = BTreeMap::new();
        for (id, instance) in saved.all {
            all.insert(id, Instance::restore(instance, &mut recorder, files)?);
        }
        let cgroups = Cgroups::resume(cgroup::name_of(&defaults.directory_mark), saved.groups);
        Ok(Self { all, recorder, cgroups, process_table: ProcessTable::default(), pause: None })
    }

    /// Registers an instance, or replaces its note.
    pub(crate) fn open(&mut self, id: InstanceId, note: Vec<u8>) {
        self.all.entry(id).or_default().set_note(note);
    }

    /// The instances that do not end, for the next incarnation of the node.
    pub(crate) fn kept(&self) -> Vec<KeptInstance> {
        self.all.iter().filter_map(|(id, instance)| instance.kept(*id)).collect()
    }

    /// Starts a process, unless its step has one. Also returns its events so far, which the caller reports
    /// before the response.
    pub(crate) fn start(
        &mut self,
        keepers: &mut KeeperPool,
        defaults: &ProcessDefaults,
        incarnation: &Incarnation,
        spec: &InstanceSpec,
    ) -> (StartResponse, Vec<ToNode>) {
        let process = spec.process;
        let instance = self.all.entry(process.instance).or_default();
        if !instance.may_start(process.number) {
            let runs = instance.is_running(process.number);
            let response =
                if runs { StartResponse::Registered(ProcessStage::Running) } else { StartResponse::Settled };
            return (response, Vec::new());
        }

        let replayed = spec.step.and_then(|step| instance.replay(step, process.number));
        let events = match replayed {
            Some(events) => events,
            None => match self.try_start(keepers, defaults, incarnation, spec) {
                Ok(()) => Vec::new(),
                Err((step, error)) => vec![Event::Ended(self.record_start_failure(spec, step, &error))],
            },
        };
        (StartResponse::Started, events.into_iter().map(|event| to_node(process, event)).collect())
    }

    /// Sets up the cgroup and the network of the instance if needed, and spawns the process. An error names the step
    /// that failed.
    fn try_start(
        &mut self,
        keepers: &mut KeeperPool,
        defaults: &ProcessDefaults,
        incarnation: &Incarnation,
        spec: &InstanceSpec,
    ) -> Result<(), (StartStep, io::Error)> {
        let id = spec.process.instance;
        let instance = self.all.entry(id).or_default();
        instance
            .create_cgroup_once(id, &self.cgroups, &spec.resources)
            .map_err(|error| (StartStep::Limits, error))?;
        // A pause may name an instance whose cgroup did not exist when it began.
        if let Some(pause) = &mut self.pause
            && !instance.has_started()
        {
            pause.add(id, instance.cgroup());
        }
        let network = instance.open_network(&spec.place).map_err(|error| (StartStep::Network, error))?;
        let spawned = instance.spawn(keepers, defaults, incarnation, spec, network, &mut self.recorder);
        spawned.map_err(|error| (StartStep::Spawn, error))
    }

    /// Notes and returns the end of a process that could not be made.
    fn record_start_failure(
        &mut self,
        spec: &InstanceSpec,
        step: StartStep,
        error: &io::Error,
    ) -> InstanceEnd {
        let id = spec.process.instance;
        log_line(format_args!("cannot start a process of instance {id}: {error}"));
        let failure = StartFailure { step, errno: child::errno_of(error) };
        let end = InstanceEnd {
            end: End::NotStarted(failure),
            out_of_memory: false,
            held: CapturedOutput::default(),
        };
        if let (Some(step), Some(instance)) = (spec.step, self.all.get_mut(&id)) {
            instance.steps_mut().note_end(step, StepEnd { was_executed: false, end: end.clone() });
        }
        end
    }

    pub(crate) fn cgroups(&self) -> &Cgroups {
        &self.cgroups
    }

    /// The limits that this machine does not support.
    pub(crate) fn unsupported_limits(&self) -> Vec<Unlimited> {
        self.cgroups.unsupported_limits()
    }

    /// The resources that instances use. Leaves out those that do not run.
    pub(crate) fn measure(&mut self, ids: &[InstanceId]) -> Vec<(InstanceId, Usage)> {
        let usages =
            ids.iter().filter_map(|id| Some((*id, self.all.get(id)?.usage(&mut self.process_table)?)));
        usages.collect()
    }

    /// The keepers of each instance, below which all its processes are.
    pub(crate) fn keepers_by_id(&self) -> impl Iterator<Item = (InstanceId, Vec<Pid>)> {
        self.all.iter().map(|(id, instance)| (*id, instance.keepers().collect()))
    }

    pub(crate) fn signal(&self, process: InstanceProcess, signal: InstanceSignal) {
        if let Some(instance) = self.all.get(&process.instance) {
            instance.signal(process.number, signal);
        }
    }

    /// Adds lines to an output, unless they were added before.
    pub(crate) fn append_lines(&mut self, lines: OwnLines) {
        if let Some((id, step)) = lines.once
            && let Some(instance) = self.all.get_mut(&id)
        {
            let is_new = instance.steps_mut().mark_logged(step);
            if !is_new {
                return;
            }
        }
        self.recorder.append_lines(lines);
    }

    /// The time since the first call for this step; zero for an unknown instance.
    pub(crate) fn since(&mut self, id: InstanceId, step: StepId) -> Duration {
        let instance = self.all.get_mut(&id);
        instance.map(|instance| instance.steps_mut().since(step, BootTime::now())).unwrap_or_default()
    }

    /// Begins to end an instance. If there is no such instance, returns the response at once.
    pub(crate) fn end(&mut self, id: InstanceId, question: QuestionId) -> Option<ToNode> {
        match self.all.get_mut(&id) {
            Some(instance) => {
                instance.end(question);
                None
            }
            None => Some(ToNode::InstanceGone { id: question }),
        }
    }

    /// Begins to stop an instance: SIGTERM first, and SIGKILL at `kill_at`. If there is no such instance, returns the
    /// response at once.
    pub(crate) fn stop(&mut self, id: InstanceId, question: QuestionId, kill_at: BootTime) -> Option<ToNode> {
        match self.all.get_mut(&id) {
            Some(instance) => {
                instance.stop(question, kill_at);
                None
            }
            None => Some(ToNode::InstanceGone { id: question }),
        }
    }

    /// When [`Instances::tick`] has something to do.
    pub(crate) fn due_at(&self) -> Option<BootTime> {
        self.all.values().filter_map(Instance::kill_at).chain(self.pause.as_ref().map(Pause::due_at)).min()
    }

    /// Kills the remaining processes of each stopping instance whose own processes have ended, or whose grace period is
    /// over.
    pub(crate) fn tick(&mut self, now: BootTime) {
        for instance in self.all.values_mut() {
            instance.tick(now);
        }
    }

    /// Begins to freeze these instances until `ends_at`, and ends an earlier pause. Returns a response only for a
    /// failure, for example if a started instance has no cgroup. Otherwise [`Instances::poll_pause`] returns it later.
    pub(crate) fn freeze(
        &mut self,
        question: QuestionId,
        ids: Vec<InstanceId>,
        ends_at: BootTime,
    ) -> Option<ToNode> {
        self.pause = None;
        let started = ids.iter().filter_map(|id| self.all.get(id)).filter(|instance| instance.has_started());
        let cgroups: Option<Vec<_>> = started.map(|instance| instance.cgroup().cloned()).collect();
        let new_pause = cgroups
            .ok_or(FreezeFailure::Unsupported)
            .and_then(|cgroups| Pause::begin(question, ids, cgroups, ends_at));
        match new_pause {
            Ok(pause) => {
                self.pause = Some(pause);
                None
            }
            Err(failure) => Some(ToNode::Frozen { id: question, result: Err(failure) }),
        }
    }

    /// Ends the pause. Returns whether it has lasted until now.
    pub(crate) fn thaw(&mut self) -> bool {
        self.pause.take().is_some_and(|pause| pause.stayed_frozen())
    }

    /// Returns the response to the node's freeze request once the instances are frozen, or the freeze has timed out.
    /// Ends the pause at its deadline.
    pub(crate) fn poll_pause(&mut self, now: BootTime) -> Option<ToNode> {
        let response = self.pause.as_mut()?.poll(now);
        self.pause.take_if(|pause| pause.is_over(now));
        response
    }

    /// Drops the pending requests of a node that is gone, so that they get no response.
    pub(crate) fn cancel_pending_responses(&mut self) {
        if let Some(pause) = &mut self.pause {
            pause.cancel_pending_response();
        }
        self.all.values_mut().for_each(Instance::cancel_pending_responses);
    }

    pub(crate) fn pipes(&self) -> impl Iterator<Item = (InstanceId, Slot, BorrowedFd<'_>)> {
        self.all.iter().flat_map(|(id, instance)| instance.pipes().map(|(slot, pipe)| (*id, slot, pipe)))
    }

    /// Reads from a pipe without waiting. Returns whether that may have been the report of a keeper.
    pub(crate) fn read(&mut self, id: InstanceId, slot: Slot, buffer: &mut [u8]) -> bool {
        self.all.get_mut(&id).is_some_and(|instance| instance.read(slot, buffer))
    }

    /// Reaps the processes of all instances. Returns a message for the node about each process that was executed or has
    /// ended since the last call.
    ///
    /// # Errors
    /// An exit status cannot be read.
    pub(crate) fn reap(&mut self, buffer: &mut [u8]) -> io::Result<Vec<ToNode>> {
        let mut reports = Vec::new();
        for (id, instance) in &mut self.all {
            let events = instance.reap(buffer)?.into_iter();
            let process = |number| InstanceProcess { instance: *id, number };
            reports.extend(events.map(|(number, event)| to_node(process(number), event)));
        }
        Ok(reports)
    }

    /// Whether processes may be left that were below a killed keeper.
    pub(crate) fn have_lost_keeper(&self) -> bool {
        self.all.values().any(Instance::has_lost_keeper)
    }

    /// Removes the instances that have ended, and returns the responses for the node. `has_orphans`: whether a
    /// process is left that was below any killed keeper.
    pub(crate) fn take_ended(&mut self, has_orphans: bool) -> Vec<ToNode> {
        if !has_orphans {
            self.all.values_mut().for_each(Instance::forget_lost_keeper);
        }
        let ended = self.all.extract_if(.., |_, instance| instance.has_ended());
        let questions = ended.flat_map(|(_, instance)| instance.close(&self.recorder));
        questions.map(|id| ToNode::InstanceGone { id }).collect()
    }

    pub(crate) fn have_keepers(&self) -> bool {
        self.all.values().any(|instance| instance.keepers().next().is_some())
    }

    /// The keepers of all instances. Only [`Instances::reap`] may reap them.
    pub(crate) fn keepers(&self) -> BTreeSet<Pid> {
        self.all.values().flat_map(Instance::keepers).collect()
    }

    /// The keepers of processes that another incarnation of the node may continue.
    pub(crate) fn resumable_keepers(&self) -> BTreeSet<Pid> {
        self.all.values().flat_map(Instance::resumable_keepers).collect()
    }

    /// Removes all instances, when nothing of them runs any more, and returns the responses for the node.
    pub(crate) fn clear(&mut self) -> Vec<ToNode> {
        let all = std::mem::take(&mut self.all).into_values();
        let questions: Vec<QuestionId> = all.flat_map(|instance| instance.close(&self.recorder)).collect();
        questions.into_iter().map(|id| ToNode::InstanceGone { id }).collect()
    }
}

fn to_node(process: InstanceProcess, event: Event) -> ToNode {
    match event {
        Event::Executed => ToNode::ExecutedInInstance { process },
        Event::Ended(end) => ToNode::EndedInInstance { process, end },
    }
}
