//! The node's side: starts its guardian, gives it orders and receives its reports.
//!
//! * [`launch`]: starts a guardian, before the node has a runtime;
//! * [`reach`]: connects to a guardian that is a service;
//! * [`Client`]: orders about jobs; [`InstanceClient`]: orders about instances;
//! * [`Reports`]: the ends of jobs, in the guardian's order;
//! * [`start_failure`]: the text for a program that did not start.

mod instances;
pub mod launch;
pub mod reach;
mod refused;
mod reports;
pub mod start_failure;
mod writer;

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use capstan_base::{ids::Incarnation, isolation::Unlimited};
use tokio::{net::UnixStream, sync::oneshot};

use self::{instances::Watcher, writer::FrameWriter};
pub use self::{
    instances::{InstanceClient, InstanceRefused, InstanceStarted},
    refused::{GuardianGone, StartRefused},
    reports::{JobReport, Reports, ReportsError},
};
use crate::{
    clock::BootTime,
    protocol::{
        DeletedFiles, FreezeFailure, NotIsolated, OutputPiece, OutputPlace, ProcessStage, QuestionId,
        StartResponse, StartSpec, ToGuardian,
        frame::{self, FRAME_BYTES_MAX, FrameError},
        instance::{InstanceId, InstanceProcess, KeptInstance, Usage},
        key::ProcessKey,
    },
    scratch,
};

/// The node's client for sending commands to its guardian, the process supervisor. Clones share the connection.
#[derive(Debug, Clone)]
pub struct Client(Arc<ClientState>);

#[derive(Debug)]
struct ClientState {
    last_request_id: AtomicU64,
    /// `None` after [`Client::hang_up`].
    writer: Mutex<Option<FrameWriter>>,
    waiting: Mutex<PendingCalls>,
}

/// The callers that wait for the guardian.
#[derive(Debug, Default)]
struct PendingCalls {
    /// Whether the guardian is gone. Then new calls fail at once.
    gone: bool,
    answers: BTreeMap<QuestionId, oneshot::Sender<GuardianReply>>,
    in_instances: BTreeMap<InstanceProcess, Watcher>,
}

#[derive(Debug)]
enum GuardianReply {
    Begun,
    Start(StartResponse),
    Register(Vec<(ProcessKey, ProcessStage)>),
    InstanceGone,
    Unlimited(Vec<Unlimited>),
    Output(Option<Vec<OutputPiece>>),
    LogsFlushed,
    Usages(Vec<(InstanceId, Usage)>),
    Deleted(Vec<DeletedFiles>),
    Frozen(Result<(), FreezeFailure>),
    Thawed(bool),
    Kept(Vec<KeptInstance>),
    Since(Duration),
    AllEnded,
    Isolated(Result<PathBuf, NotIsolated>),
}

impl Client {
    /// Takes over the node's end of the socket. Call it on the node's runtime.
    ///
    /// # Errors
    /// The socket cannot be registered with the runtime.
    pub fn connect(socket: unix::net::UnixStream) -> io::Result<(Self, Reports)> {
        socket.set_nonblocking(true)?;
        let (reader, writer) = UnixStream::from_std(socket)?.into_split();
        let client = Self(Arc::new(ClientState {
            last_request_id: AtomicU64::new(0),
            writer: Mutex::new(Some(FrameWriter::start(writer))),
            waiting: Mutex::default(),
        }));
        let reports = Reports::new(client.clone(), reader);
        Ok((client, reports))
    }

    /// Orders about instances.
    pub fn instances(&self) -> InstanceClient {
        InstanceClient::new(self.clone())
    }

    /// Lets all work run as `user`, and returns the work directory. Call it before [`Client::begin`].
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn isolate(
        &self,
        user: String,
        directory: Option<PathBuf>,
    ) -> Result<Result<PathBuf, NotIsolated>, GuardianGone> {
        match self.ask(|id| ToGuardian::Isolate { id, user, directory }).await? {
            GuardianReply::Isolated(response) => Ok(response),
            other => unreachable!("asked to isolate work, answered {other:?}"),
        }
    }

    /// Removes the directory of a try or an instance, if it exists. This blocks. If the files belong to another user,
    /// it only renames the directory, and the guardian removes it in the background.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn remove(&self, directory: &Path) -> io::Result<()> {
        if let Some(aside) = self.remove_or_rename(directory)? {
            self.send_one_way(&ToGuardian::Remove { directory: aside });
        }
        Ok(())
    }

    /// Removes a directory. If it has files of another user, renames it instead and returns the new path, which the
    /// caller has to remove.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn remove_or_rename(&self, directory: &Path) -> io::Result<Option<PathBuf>> {
        match scratch::remove_tree(directory) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let aside = directory.with_file_name(format!(
                    "ended-{}-{}",
                    BootTime::now().0,
                    self.next_request_id()
                ));
                fs::rename(directory, &aside)?;
                Ok(Some(aside))
            }
            removed => removed.map(|()| None),
        }
    }

    /// Begins an incarnation of the node, and returns when no process of an earlier one is alive. With `keeps`, earlier
    /// instances ([`InstanceClient::kept`]) survive, with those of their processes that belong to a step.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn begin(&self, incarnation: Incarnation, keeps: bool) -> Result<(), GuardianGone> {
        match self.ask(|id| ToGuardian::Begin { id, incarnation, keeps }).await? {
            GuardianReply::Begun => Ok(()),
            other => unreachable!("asked to begin, answered {other:?}"),
        }
    }

    /// Starts a process when the returned future is first polled.
    ///
    /// # Errors
    /// The description does not fit a message. The future fails if the guardian is gone.
    pub fn start(
        &self,
        spec: StartSpec,
    ) -> Result<impl Future<Output = Result<StartResponse, GuardianGone>> + use<>, StartRefused> {
        let id = self.next_request_id();
        self.send_start_request(id, &ToGuardian::Start { id, spec })
    }

    /// Asks a process to stop: SIGTERM now, SIGKILL after `grace`.
    pub fn stop(&self, key: ProcessKey, grace: Duration) {
        self.send_one_way(&ToGuardian::Stop { key, grace });
    }

    /// Acknowledges the end of a process.
    pub fn forget(&self, key: ProcessKey) {
        self.send_one_way(&ToGuardian::Forget { key });
    }

    /// See [`ToGuardian::Adopt`].
    pub fn adopt(&self, keys: Vec<ProcessKey>) {
        self.send_one_way(&ToGuardian::Adopt { keys });
    }

    /// Lets jobs run until this moment.
    pub fn renew_lease(&self, until: BootTime) {
        self.send_one_way(&ToGuardian::ValidUntil(until));
    }

    /// Every registered process, in order of the keys.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn register(&self) -> Result<Vec<(ProcessKey, ProcessStage)>, GuardianGone> {
        match self.ask(|id| ToGuardian::List { id }).await? {
            GuardianReply::Register(entries) => Ok(entries),
            other => unreachable!("asked for the register, answered {other:?}"),
        }
    }

    /// The output of a running process after a place, in the order in which it was read. `None` if the
    /// process does not run. If it has ended, [`Reports`] has reported that before.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn output(
        &self,
        key: ProcessKey,
        after: OutputPlace,
    ) -> Result<Option<Vec<OutputPiece>>, GuardianGone> {
        match self.ask(|id| ToGuardian::ReadOutput { id, key, after }).await? {
            GuardianReply::Output(pieces) => Ok(pieces),
            other => unreachable!("asked for output, answered {other:?}"),
        }
    }

    /// Tells the guardian to keep the instances while the node executes its binary again; see
    /// [`ToGuardian::AwaitSuccessor`]. Returns when the guardian listens for the next incarnation.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn await_successor(&self) -> Result<(), GuardianGone> {
        self.send_one_way(&ToGuardian::AwaitSuccessor);
        // The guardian handles messages in order, so any response shows that it has handled the one above.
        self.register().await.map(drop)
    }

    /// See [`ToGuardian::ExtendWait`].
    pub fn extend_wait(&self) {
        self.send_one_way(&ToGuardian::ExtendWait);
    }

    /// Sets the budget for the logs of all tries.
    pub fn limit_logs(&self, bytes_max: u64) {
        self.send_one_way(&ToGuardian::LimitLogs { bytes_max });
    }

    /// Writes the whole output of an ended try that has no log yet.
    pub fn write_log(&self, key: ProcessKey, pieces: Vec<OutputPiece>) {
        self.send_one_way(&ToGuardian::WriteLog { key, pieces });
    }

    /// Waits until the logs have the output that was read so far.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn flush_logs(&self) -> Result<(), GuardianGone> {
        self.ask(|id| ToGuardian::FlushLogs { id }).await.map(drop)
    }

    pub fn is_gone(&self) -> bool {
        self.waiting().gone
    }

    /// Ends all jobs and instances, for a node that stops for good. Nothing starts afterwards.
    ///
    /// # Errors
    /// The guardian is gone, and with it every process.
    pub async fn end_all(&self) -> Result<(), GuardianGone> {
        match self.ask(|id| ToGuardian::EndAll { id }).await? {
            GuardianReply::AllEnded => Ok(()),
            other => unreachable!("asked to end everything, answered {other:?}"),
        }
    }

    /// Closes the socket once all orders are sent. The guardian then kills every process and exits. If it is
    /// a service, it kills only the jobs without a grace period.
    /// In both cases [`Reports`] ends when nothing of them is left.
    pub fn hang_up(&self) {
        self.writer().take();
    }

    /// Encodes an order to start a process, whose request id is `id`. The returned future sends it when first polled.
    fn send_start_request(
        &self,
        id: QuestionId,
        order: &ToGuardian,
    ) -> Result<impl Future<Output = Result<StartResponse, GuardianGone>> + use<>, StartRefused> {
        let frame = encode(order)?;
        let client = self.clone();
        Ok(async move {
            match client.send_and_wait(id, frame).await? {
                GuardianReply::Start(response) => Ok(response),
                other => unreachable!("asked to start, answered {other:?}"),
            }
        })
    }

    async fn ask(
        &self,
        question: impl FnOnce(QuestionId) -> ToGuardian,
    ) -> Result<GuardianReply, GuardianGone> {
        let id = self.next_request_id();
        let frame = encode(&question(id)).expect("only the description of a process can be too large");
        self.send_and_wait(id, frame).await
    }

    /// Sends a question and waits for its response.
    async fn send_and_wait(&self, id: QuestionId, frame: Vec<u8>) -> Result<GuardianReply, GuardianGone> {
        let (sender, receiver) = oneshot::channel();
        let is_only_pending_request = {
            let mut waiting = self.waiting();
            if waiting.gone {
                return Err(GuardianGone);
            }
            waiting.answers.insert(id, sender);
            waiting.answers.len() == 1
        };
        // A lone request is written at once, which saves a switch of threads. The writer's task batches the others.
        match &*self.writer() {
            Some(writer) if is_only_pending_request => writer.write(&frame),
            Some(writer) => writer.queue(&frame),
            // The client has hung up. The receiver fails when the reports are closed.
            None => {}
        }
        receiver.await.map_err(|_| GuardianGone)
    }

    /// Sends a message that has no response. Without a guardian it has no effect.
    fn send_one_way(&self, message: &ToGuardian) {
        let frame = encode(message).expect("only the description of a process can be too large");
        if let Some(writer) = &*self.writer() {
            writer.queue(&frame);
        }
    }

    fn writer(&self) -> MutexGuard<'_, Option<FrameWriter>> {
        self.0.writer.lock().expect("no holder panics")
    }

    fn next_request_id(&self) -> QuestionId {
        self.0.last_request_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn waiting(&self) -> MutexGuard<'_, PendingCalls> {
        self.0.waiting.lock().expect("no holder panics")
    }
}

fn encode(message: &ToGuardian) -> Result<Vec<u8>, StartRefused> {
    let mut frame = Vec::new();
    match frame::encode(message, &mut frame) {
        Ok(()) => Ok(frame),
        Err(FrameError::TooLong { bytes }) => {
            Err(StartRefused::TooLarge { bytes, bytes_max: FRAME_BYTES_MAX })
        }
        Err(error) => unreachable!("encoding refuses only messages that are too long: {error}"),
    }
}
