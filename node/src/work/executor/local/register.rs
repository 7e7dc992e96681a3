//! Starts processes, and remembers each until its end is acknowledged.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use capstan_guardian::{
    protocol::{InheritedJobs, ProcessStage, StartContext, StartResponse},
    scratch,
};
use capstan_model::ids::{Incarnation, NodeId, RequestId};
use tokio::{
    sync::{OnceCell, oneshot},
    task::spawn_blocking,
};

use super::ExecutorState;
use crate::work::executor::{
    GuardianGone, Outcome, OutputPiece, OutputPlace, ProcessKey, ProcessStatus, RegisterEntry, StartOutcome,
    StartRefused, StartSpec,
};

/// The processes of jobs that this node tracks since its last start.
#[derive(Debug, Default)]
pub(super) struct KnownProcesses {
    pub(super) node: NodeId,
    /// Whether an incarnation has begun. Before that, the data directory and its processes may belong to another node.
    pub(super) has_begun: bool,
    /// The running one-shot calls: the channel to the caller, and whether the scratch directory stays after the end.
    pub(super) calls: BTreeMap<ProcessKey, (oneshot::Sender<Arc<Outcome>>, bool)>,
    /// Every process that has not ended, with the program and directory that its error message would name.
    pub(super) started: BTreeMap<ProcessKey, StartContext>,
    pub(super) ended: BTreeMap<ProcessKey, Arc<Outcome>>,
    /// The ended tries whose scratch directories are gone.
    pub(super) removed: BTreeSet<ProcessKey>,
    /// The directory around each workspace.
    pub(super) workspaces: BTreeMap<RequestId, Arc<OnceCell<PathBuf>>>,
    pub(super) inheritance: InheritedJobs,
    /// The tries that are being killed to save the disk, with their errors.
    pub(super) evicted: BTreeMap<ProcessKey, Arc<str>>,
}

impl ExecutorState {
    pub(super) async fn begin(
        &self,
        incarnation: Incarnation,
        keeps_instances: bool,
    ) -> Result<(), GuardianGone> {
        self.known().node = incarnation.node;
        self.known().has_begun = true;
        self.client.begin(incarnation, keeps_instances).await
    }

    /// Runs a process under a new key, and returns that key with the outcome. With `keeps_directory`, the scratch
    /// directory stays until the caller [discards](Self::discard) the key.
    pub(super) async fn call(
        self: Arc<Self>,
        mut spec: StartSpec,
        deadline: Duration,
        keeps_directory: bool,
    ) -> Result<(ProcessKey, Arc<Outcome>), StartRefused> {
        let key = ProcessKey::Call(self.calls.fetch_add(1, Ordering::Relaxed));
        spec.key = key;
        spec.deadline = Some(deadline);
        let (sender, receiver) = oneshot::channel();
        self.known().calls.insert(key, (sender, keeps_directory));
        if let Err(refused) = Arc::clone(&self).start(spec).await {
            self.known().calls.remove(&key);
            return Err(refused);
        }

        match receiver.await {
            Ok(outcome) => Ok((key, outcome)),
            Err(_) if self.client.is_gone() => Err(StartRefused::Gone(GuardianGone)),
            // The beginning of an incarnation also drops the senders of all calls.
            Err(_) => Err(StartRefused::NotBegun),
        }
    }

    pub(super) async fn start(self: Arc<Self>, spec: StartSpec) -> Result<StartOutcome, StartRefused> {
        let key = spec.key;
        let origin = spec.origin();
        let response = self.client.start(spec)?;
        // Records the process before the response arrives, because its end may be reported first.
        self.known().started.entry(key).or_insert(origin);
        let response = response.await?;
        self.known().record_start_response(key, response)
    }

    /// Removes an ended process from the guardian's register and from the disk.
    pub(super) fn discard(self: &Arc<Self>, key: ProcessKey) {
        self.client.forget(key);
        let is_directory_gone = self.known().removed.remove(&key);
        if is_directory_gone {
            return;
        }
        let directory = scratch::directory(self.scratch_parent(), &key);
        let shared = Arc::clone(self);
        spawn_blocking(move || shared.remove_directory(&directory));
    }
}

impl KnownProcesses {
    /// Turns the guardian's response to a start into its outcome. Removes the process from `started` unless it
    /// runs.
    fn record_start_response(
        &mut self,
        key: ProcessKey,
        response: StartResponse,
    ) -> Result<StartOutcome, StartRefused> {
        let refused = match response {
            StartResponse::Started => return Ok(StartOutcome::Now),
            StartResponse::Registered(ProcessStage::Running) => {
                return Ok(StartOutcome::Before(ProcessStatus::Running));
            }
            StartResponse::Registered(ProcessStage::Ended) => match self.ended.get(&key) {
                Some(outcome) => {
                    self.started.remove(&key);
                    return Ok(StartOutcome::Before(ProcessStatus::Ended(Arc::clone(outcome))));
                }
                // It was acknowledged in the meantime.
                None => StartRefused::Settled { key },
            },
            StartResponse::Settled => StartRefused::Settled { key },
            StartResponse::NotBegun => StartRefused::NotBegun,
            StartResponse::LeaseOver => StartRefused::LeaseOver,
            StartResponse::EarlierProcessesAlive => StartRefused::EarlierProcessesAlive,
        };
        self.started.remove(&key);
        Err(refused)
    }

    /// The output of an ended process after a place.
    pub(super) fn output_after(&self, key: ProcessKey, after: OutputPlace) -> Vec<OutputPiece> {
        self.ended.get(&key).map(|outcome| outcome.output(after)).unwrap_or_default()
    }

    /// Converts the guardian's list of processes into register entries, and adds the stored outcome to each one that
    /// has ended. Omits processes that are not tries, and those whose end has been acknowledged since the guardian
    /// made the list.
    pub(super) fn to_register_entries(&self, entries: Vec<(ProcessKey, ProcessStage)>) -> Vec<RegisterEntry> {
        let tries = entries.into_iter().filter(|(key, _)| matches!(key, ProcessKey::Try(_)));
        let status = |(key, stage)| {
            let status = match stage {
                ProcessStage::Running => ProcessStatus::Running,
                ProcessStage::Ended => ProcessStatus::Ended(Arc::clone(self.ended.get(&key)?)),
            };
            Some(RegisterEntry { key, status })
        };
        tries.filter_map(status).collect()
    }
}
