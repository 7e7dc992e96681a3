//! A live request: its immutable part, its own mutable row, and its jobs.

use std::{sync::Arc, time::Duration};

use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};

use super::{
    build::chain::{JobPlace, JobSpec, JobTypes, SequencePlace, ValidChain},
    command::CreateRequest,
    job::{Job, JobPhase},
    json::{self, SharedMap},
    placement::hosts::{Host, HostOf},
    policy::RequestPolicy,
    run::{
        control::Control,
        parallel::{ParallelPlace, ParallelProgress},
        sequence::SequenceProgress,
    },
};
use crate::{
    ids::{Epoch, Incarnation, JobId, RequestId},
    requests::archive::ArchiveCursor,
    time::Timestamp,
};

/// The state of a request, as callers see it; numbers and names are Spin Cycle's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RequestState {
    /// Created, and no node has owned it yet.
    Pending,
    /// Owned by a node.
    Running,
    /// Ended with every job complete.
    Complete,
    /// Ended with a job that is not complete.
    Failed,
    /// Ended by a stop, and no job failed.
    Stopped,
    /// Waits for a node that can continue it.
    Suspended,
}

impl RequestState {
    /// In the order of the numbers.
    pub const ALL: [Self; 6] =
        [Self::Pending, Self::Running, Self::Complete, Self::Failed, Self::Stopped, Self::Suspended];

    /// Returns the number of this state in Spin Cycle's API.
    pub fn number(self) -> u8 {
        match self {
            Self::Pending => 1,
            Self::Running => 2,
            Self::Complete => 3,
            Self::Failed => 4,
            Self::Stopped => 6,
            Self::Suspended => 7,
        }
    }

    /// The name in responses and filters of the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "PENDING",
            Self::Running => "RUNNING",
            Self::Complete => "COMPLETE",
            Self::Failed => "FAIL",
            Self::Stopped => "STOPPED",
            Self::Suspended => "SUSPENDED",
        }
    }

    /// Case matters.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }

    /// Whether the request has moved from State to the archive.
    pub fn is_end(self) -> bool {
        matches!(self, Self::Complete | Self::Failed | Self::Stopped)
    }

    /// The only definition of the legal changes of state.
    pub(super) fn may_become(self, next: Self) -> bool {
        use RequestState::{Complete, Failed, Pending, Running, Stopped, Suspended};
        match (self, next) {
            (Pending | Suspended, Running | Stopped | Failed) => true,
            (Running, Complete | Failed | Stopped | Suspended | Running) => true,
            (Pending, Pending | Complete | Suspended)
            | (Running, Pending)
            | (Suspended, Pending | Complete | Suspended)
            | (Complete | Failed | Stopped, _) => false,
        }
    }
}

/// The mutable part of a request itself: one row, which the progress of its jobs does not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestProgress {
    /// The time of the entry that stored it.
    pub created_at: Timestamp,
    /// When it got its first owner.
    pub started_at: Option<Timestamp>,
    pub owner: Option<Incarnation>,
    /// Counts its owners; zero before the first.
    pub epoch: Epoch,
    /// When a user stopped it, or it timed out. None of its jobs starts after that.
    pub stopped_at: Option<Timestamp>,
    /// The time since which it waits for a node that can continue it.
    pub suspended_at: Option<Timestamp>,
}

impl RequestProgress {
    pub(super) fn new(created_at: Timestamp) -> Self {
        let started_at = None;
        let owner = None;
        let stopped_at = None;
        let suspended_at = None;
        Self { created_at, started_at, owner, epoch: Epoch(0), stopped_at, suspended_at }
    }

    /// Whether it has been suspended for too long.
    pub(super) fn is_overdue(&self, wait_max: Duration, now: Timestamp) -> bool {
        self.suspended_at.is_some_and(|since| since.after(wait_max) <= now)
    }

    /// Its state while it is live.
    pub fn state(&self) -> RequestState {
        match (self.owner, self.started_at) {
            (Some(_), _) => RequestState::Running,
            (None, None) => RequestState::Pending,
            (None, Some(_)) => RequestState::Suspended,
        }
    }
}

/// Counts a request's jobs by phase; follows from the jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PhaseCounts {
    pub complete: u32,
    /// Failed for good.
    pub failed: u32,
    /// Ready, running, waiting for a decision, or between two tries.
    pub active: u32,
    pub running: u32,
    /// Those of the running jobs that are placed.
    pub placed: u32,
    /// Between two tries.
    pub retrying: u32,
    /// Stored bytes of output.
    pub output_bytes: u64,
    /// The bytes of the data of all jobs.
    pub data_bytes: u64,
}

impl PhaseCounts {
    /// The running jobs that end if the owner does.
    pub fn running_on_owner(&self) -> u32 {
        self.running - self.placed
    }

    pub(super) fn add(&mut self, job: &Job, is_placed: bool) {
        self.placed += u32::from(is_placed && job.phase.runs());
        self.complete += u32::from(job.phase == JobPhase::Complete);
        self.failed += u32::from(job.phase == JobPhase::Failed);
        self.active += u32::from(job.phase.is_active());
        self.running += u32::from(job.phase.runs());
        self.retrying += u32::from(job.phase.is_between_tries());
        self.output_bytes += job.output_bytes;
        self.data_bytes += json::size(&job.data) as u64;
    }

    pub(super) fn remove(&mut self, job: &Job, is_placed: bool) {
        self.placed -= u32::from(is_placed && job.phase.runs());
        self.complete -= u32::from(job.phase == JobPhase::Complete);
        self.failed -= u32::from(job.phase == JobPhase::Failed);
        self.active -= u32::from(job.phase.is_active());
        self.running -= u32::from(job.phase.runs());
        self.retrying -= u32::from(job.phase.is_between_tries());
        self.output_bytes -= job.output_bytes;
        self.data_bytes -= json::size(&job.data) as u64;
    }
}

/// A request that has not ended.
#[derive(Debug, Clone, PartialEq)]
pub struct LiveRequest {
    /// The command that created it: type, user, args, chain.
    pub created: Arc<CreateRequest>,
    /// The parts that Spin Cycle does not have.
    pub policy: Arc<RequestPolicy>,
    pub progress: RequestProgress,
    /// Its pauses, timeouts and rejections.
    pub control: Control,
    /// By their places in the chain.
    pub(super) jobs: Vector<Job>,
    /// Sequences that have failed before, or are failing.
    pub(super) sequences: OrdMap<SequencePlace, SequenceProgress>,
    /// Expansions of which some are admitted.
    pub(super) parallels: OrdMap<ParallelPlace, ParallelProgress>,
    /// Failing sequences, each with the number of its jobs that still run; follows from sequences and jobs.
    pub(super) failing: OrdMap<SequencePlace, u32>,
    pub(super) tally: PhaseCounts,
    /// The hosts of its shared parts, and of its placed jobs that have one.
    pub(super) hosts: OrdMap<HostOf, Host>,
    /// Follows from chain and policy.
    pub(super) owner_types: JobTypes,
    /// The size of the chain and the policy of a child; zero for a root.
    child_bytes: u64,
}

impl LiveRequest {
    pub(super) fn new(created: Arc<CreateRequest>, progress: RequestProgress) -> Self {
        let jobs = created.chain.places().map(|place| Job::new(created.chain.parents(place))).collect();
        Self {
            owner_types: created.chain.shared_job_types().clone(),
            child_bytes: 0,
            hosts: OrdMap::new(),
            created,
            policy: Arc::default(),
            progress,
            control: Control::default(),
            jobs,
            sequences: OrdMap::new(),
            parallels: OrdMap::new(),
            failing: OrdMap::new(),
            tally: PhaseCounts::default(),
        }
    }

    pub(super) fn set_policy(&mut self, policy: Arc<RequestPolicy>) {
        self.owner_types = policy.owner_types(self.chain());
        self.child_bytes =
            if policy.parent.is_some() { policy.stored_bytes_with_chain(self.chain()) } else { 0 };
        self.policy = policy;
    }

    /// What it has added to its family since the start of the root.
    pub(super) fn grown_bytes(&self) -> u64 {
        self.child_bytes + if self.policy.data_stays { self.tally.data_bytes } else { 0 }
    }

    /// The job types that a node must offer to own it, sorted: those of the jobs that are not placed.
    pub fn owner_types(&self) -> &[Arc<str>] {
        &self.owner_types
    }

    pub fn id(&self) -> RequestId {
        self.created.id
    }

    /// Its place in the order of lists.
    pub fn place(&self) -> ArchiveCursor {
        ArchiveCursor::of(self.progress.created_at, self.id())
    }

    pub fn chain(&self) -> &ValidChain {
        &self.created.chain
    }

    pub fn state(&self) -> RequestState {
        self.progress.state()
    }

    pub fn tally(&self) -> PhaseCounts {
        self.tally
    }

    pub fn total_jobs(&self) -> u32 {
        u32::try_from(self.jobs.len()).expect("a chain is bounded")
    }

    pub fn job_at(&self, place: JobPlace) -> &Job {
        self.jobs.get(place.0 as usize).expect("a chain has a job at each of its places")
    }

    /// The data that the jobs after a complete one get from it.
    pub(super) fn passed_on(&self, job: JobPlace) -> SharedMap {
        if self.policy.data_stays { SharedMap::default() } else { self.job_at(job).data.clone() }
    }

    pub fn job(&self, job: JobId) -> Option<(&JobSpec, &Job)> {
        let place = self.chain().place(job)?;
        Some((self.chain().job(place), self.job_at(place)))
    }

    /// In the order of their ids.
    pub fn jobs(&self) -> impl Iterator<Item = (&JobSpec, &Job)> {
        self.chain().jobs().iter().zip(&self.jobs)
    }

    /// The jobs that may start as soon as their owner has room: those whose parents are complete.
    pub(super) fn frontier(&self) -> impl Iterator<Item = JobPlace> {
        self.chain().places().filter(|place| self.job_at(*place).is_startable() && self.may_launch(*place))
    }

    /// Whether a job may start: all its parents are complete, the limit of parallel expansions admits it, and no
    /// sequence around it is failing.
    pub(super) fn may_launch(&self, job: JobPlace) -> bool {
        let is_next = self.job_at(job).is_reached() && self.is_admitted(job);
        mutant!("failing-sequence-starts", return is_next);
        is_next && !self.is_failing(job)
    }

    /// Whether no job is left to run: none is active, and none waits for the end of a pause or for an owner.
    pub(super) fn is_over(&self) -> bool {
        let has_waiting_job = || self.waits() && self.frontier().next().is_some();
        self.tally.active == 0 && !has_waiting_job()
    }

    /// Whether jobs that could start wait for the end of a pause, or for an owner.
    fn waits(&self) -> bool {
        let is_stopped = self.progress.stopped_at.is_some();
        let is_paused = self.control.paused.is_some();
        let is_unowned = self.progress.owner.is_none();
        mutant!("pause-ends-request", return !is_stopped && is_unowned);
        !is_stopped && (is_paused || is_unowned)
    }

    /// The state in which it ends, once none of its jobs is active.
    pub(super) fn end_state(&self) -> RequestState {
        if self.tally.complete == self.total_jobs() {
            self.end_state_if_all_complete()
        } else if self.ends_stopped() {
            RequestState::Stopped
        } else {
            RequestState::Failed
        }
    }

    /// Whether the request ends as stopped, rather than failed: it was stopped, has not timed out, and has no failed
    /// job.
    fn ends_stopped(&self) -> bool {
        let is_stopped = self.progress.stopped_at.is_some();
        let in_time = self.control.timed_out_at.is_none();
        let has_failed = self.tally.failed > 0;
        mutant!("timed-out-counts-as-stopped", return is_stopped && !has_failed);
        mutant!("stop-hides-failure", return is_stopped && in_time);
        is_stopped && in_time && !has_failed
    }
}
