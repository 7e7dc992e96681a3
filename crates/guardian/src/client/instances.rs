//! Orders about the processes of instances.

use std::{io, path::Path, time::Duration};

use capstan_base::isolation::Unlimited;
use tokio::sync::oneshot;

use super::{Client, GuardianGone, GuardianReply, StartRefused};
use crate::protocol::{
    DeletedFiles, FreezeFailure, StartResponse, ToGuardian,
    instance::{
        InstanceEnd, InstanceId, InstanceProcess, InstanceSignal, InstanceSpec, KeptInstance, OwnLines,
        StepId, Usage,
    },
};

/// Starts and ends processes of instances.
#[derive(Debug, Clone)]
pub struct InstanceClient(Client);

/// A process of an instance.
#[derive(Debug)]
pub struct InstanceStarted {
    /// Ready when its program was executed. Fails if that never happens.
    pub executed: oneshot::Receiver<()>,
    /// Ready when the process has ended, or its program could not be executed. Fails when the guardian is
    /// gone or begins another incarnation.
    pub end: oneshot::Receiver<InstanceEnd>,
}

/// The channels that notify a caller when an instance's process has been executed, and when it has ended.
#[derive(Debug)]
pub(super) struct Watcher {
    executed: Option<oneshot::Sender<()>>,
    end: oneshot::Sender<InstanceEnd>,
}

/// Why the guardian (the process supervisor) refuses to start a process of an instance.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InstanceRefused {
    #[error("process {} of instance {} was started before, or its instance is being ended", process.number, process.instance)]
    Over { process: InstanceProcess },
    /// The same reasons as for a job.
    #[error(transparent)]
    Refused(#[from] StartRefused),
}

impl InstanceClient {
    pub(super) fn new(client: Client) -> Self {
        Self(client)
    }

    /// Registers an instance before its first process. `note` is the node's own data, which [`Self::kept`]
    /// returns to its next incarnation. Another call replaces the note.
    pub fn open(&self, instance: InstanceId, note: Vec<u8>) {
        self.0.send_one_way(&ToGuardian::OpenInstance { instance, note });
    }

    /// The instances that the guardian has, in order of their ids. Between [`Client::begin`] and the first
    /// [`Self::open`], these are the instances of earlier incarnations.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn kept(&self) -> Result<Vec<KeptInstance>, GuardianGone> {
        match self.0.ask(|id| ToGuardian::ListInstances { id }).await? {
            GuardianReply::Kept(instances) => Ok(instances),
            other => unreachable!("asked for instances, answered {other:?}"),
        }
    }

    /// Returns the time since this method was first called for `step` of `instance`, even by an earlier incarnation of
    /// the node.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn since(&self, instance: InstanceId, step: StepId) -> Result<Duration, GuardianGone> {
        match self.0.ask(|id| ToGuardian::TimeStep { id, instance, step }).await? {
            GuardianReply::Since(since) => Ok(since),
            other => unreachable!("asked for a time, answered {other:?}"),
        }
    }

    /// Starts a process. If its step has one already, returns that one, with its events so far.
    ///
    /// # Errors
    /// Nothing was started.
    pub async fn start(&self, spec: InstanceSpec) -> Result<InstanceStarted, InstanceRefused> {
        let process = spec.process;
        let id = self.0.next_request_id();
        let response = self.0.send_start_request(id, &ToGuardian::StartInInstance { id, spec })?;
        let (watcher, started) = Watcher::new();
        // Register the watcher first, because the end of the process may arrive before the response.
        self.0.waiting().in_instances.insert(process, watcher);
        let refused = match response.await {
            Ok(StartResponse::Started) => return Ok(started),
            Ok(response) => refusal(response, process),
            Err(gone) => StartRefused::from(gone).into(),
        };
        self.0.waiting().in_instances.remove(&process);
        Err(refused)
    }

    /// Signals a process and its group. Has no effect after its end.
    pub fn signal(&self, process: InstanceProcess, signal: InstanceSignal) {
        self.0.send_one_way(&ToGuardian::SignalInInstance { process, signal });
    }

    /// Ends an instance. Returns when none of its processes is left.
    ///
    /// # Errors
    /// The guardian is gone, and with it every instance.
    pub async fn end(&self, instance: InstanceId) -> Result<(), GuardianGone> {
        match self.0.ask(|id| ToGuardian::EndInstance { id, instance }).await? {
            GuardianReply::InstanceGone => Ok(()),
            other => unreachable!("asked to end an instance, answered {other:?}"),
        }
    }

    /// As [`Self::end`], but the processes get SIGTERM first, and `grace` to end. A node stops the instances
    /// of earlier incarnations this way.
    ///
    /// # Errors
    /// As for [`Self::end`].
    pub async fn stop(&self, instance: InstanceId, grace: Duration) -> Result<(), GuardianGone> {
        match self.0.ask(|id| ToGuardian::StopInstance { id, instance, grace }).await? {
            GuardianReply::InstanceGone => Ok(()),
            other => unreachable!("asked to stop an instance, answered {other:?}"),
        }
    }

    /// The limits that the guardian does not set for instances on this machine.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn unlimited(&self) -> Result<Vec<Unlimited>, GuardianGone> {
        match self.0.ask(|id| ToGuardian::Limits { id }).await? {
            GuardianReply::Unlimited(unlimited) => Ok(unlimited),
            other => unreachable!("asked about limits, answered {other:?}"),
        }
    }

    /// The resources that instances use now. Leaves out those that do not run. Without a cgroup, the
    /// numbers may be a second old, and an instance may have none in its first second.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn measure(
        &self,
        instances: Vec<InstanceId>,
    ) -> Result<Vec<(InstanceId, Usage)>, GuardianGone> {
        match self.0.ask(|id| ToGuardian::Measure { id, instances }).await? {
            GuardianReply::Usages(usages) => Ok(usages),
            other => unreachable!("asked to measure, answered {other:?}"),
        }
    }

    /// The deleted files that instances and tries have open on a disk of this size.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn deleted_files(&self, disk_bytes: u64) -> Result<Vec<DeletedFiles>, GuardianGone> {
        match self.0.ask(|id| ToGuardian::FindDeleted { id, disk_bytes }).await? {
            GuardianReply::Deleted(found) => Ok(found),
            other => unreachable!("asked for deleted files, answered {other:?}"),
        }
    }

    /// Freezes instances until [`Self::thaw`], but for at most `within`. Returns once none of their processes runs.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn freeze(
        &self,
        instances: Vec<InstanceId>,
        within: Duration,
    ) -> Result<Result<(), FreezeFailure>, GuardianGone> {
        match self.0.ask(|id| ToGuardian::Freeze { id, instances, within }).await? {
            GuardianReply::Frozen(result) => Ok(result),
            other => unreachable!("asked to freeze, answered {other:?}"),
        }
    }

    /// Returns whether the instances were frozen until now.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn thaw(&self) -> Result<bool, GuardianGone> {
        match self.0.ask(|id| ToGuardian::Thaw { id }).await? {
            GuardianReply::Thawed(has_held) => Ok(has_held),
            other => unreachable!("asked to thaw, answered {other:?}"),
        }
    }

    /// Adds lines to an output, unless they were added before ([`OwnLines::once`]).
    pub fn say(&self, lines: OwnLines) {
        self.0.send_one_way(&ToGuardian::Say(lines));
    }

    /// As [`Client::remove`].
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn remove(&self, directory: &Path) -> io::Result<()> {
        self.0.remove(directory)
    }

    pub fn is_gone(&self) -> bool {
        self.0.is_gone()
    }
}

impl Watcher {
    fn new() -> (Self, InstanceStarted) {
        let (executed_sender, executed) = oneshot::channel();
        let (end_sender, end) = oneshot::channel();
        (Self { executed: Some(executed_sender), end: end_sender }, InstanceStarted { executed, end })
    }

    pub(super) fn note_executed(&mut self) {
        if let Some(executed) = self.executed.take() {
            // The receiver may be gone.
            let _ = executed.send(());
        }
    }

    pub(super) fn note_end(self, end: InstanceEnd) {
        // The receiver may be gone.
        let _ = self.end.send(end);
    }
}

fn refusal(response: StartResponse, process: InstanceProcess) -> InstanceRefused {
    match response {
        StartResponse::NotBegun => StartRefused::NotBegun.into(),
        StartResponse::LeaseOver => StartRefused::LeaseOver.into(),
        StartResponse::EarlierProcessesAlive => StartRefused::EarlierProcessesAlive.into(),
        StartResponse::Registered(_) | StartResponse::Settled => InstanceRefused::Over { process },
        StartResponse::Started => unreachable!("it was started"),
    }
}
