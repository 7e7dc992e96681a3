//! The executor of a real node. Its guardian runs the processes, and this module turns their ends into
//! outcomes.
//!
//! The guardian reports each end once, so the executor keeps the outcome until it is acknowledged. This code
//! never runs in the simulator, so it may spawn tasks with tokio directly.

mod directories;
mod executor;
mod register;
mod reports;

use std::{
    io,
    path::{Path, PathBuf},
    process::{Child, ExitStatus},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use capstan_guardian::{
    Guardian,
    client::{Client, InstanceClient},
    protocol::NotIsolated,
};
use capstan_model::ids::Incarnation;
use tokio::{sync::broadcast, task::spawn_blocking};

pub(crate) use self::directories::space_at;
use self::register::KnownProcesses;
use super::{ExecEvent, GuardianGone};
use crate::work::images::Images;

/// A receiver that is further behind gets an error, and reads the register instead.
const EVENTS_MAX: usize = 1_024;

/// Runs the processes of jobs through the guardian, a supervisor that is either this node's child or a system service.
#[derive(Debug)]
pub struct HostExecutor {
    shared: Arc<ExecutorState>,
    /// A guardian of this node alone. `None` for a service, and after [`HostExecutor::shut_down`].
    guardian: Mutex<Option<Child>>,
    /// Whether the processes of jobs get the ids of their spans.
    is_traced: bool,
    /// See [`Guardian::is_inherited`].
    is_inherited: bool,
}

#[derive(Debug)]
struct ExecutorState {
    data: PathBuf,
    /// The work directory, if work is isolated.
    work: OnceLock<PathBuf>,
    /// Removes the files of containers, if the guardian cannot.
    images: OnceLock<Arc<Images>>,
    client: Client,
    /// Whether the guardian is a service, which outlives this node.
    is_service: AtomicBool,
    /// Whether this node has closed its connection to the guardian.
    has_hung_up: AtomicBool,
    /// Counts one-shot calls.
    calls: AtomicU64,
    events: broadcast::Sender<ExecEvent>,
    known: Mutex<KnownProcesses>,
}

impl HostExecutor {
    /// Takes over a guardian. Called on the node's runtime.
    ///
    /// # Errors
    /// The socket cannot be registered with the runtime.
    pub fn connect(guardian: Guardian) -> io::Result<Self> {
        let is_inherited = guardian.is_inherited();
        let Guardian { socket, process, data } = guardian;
        let (client, reports) = Client::connect(socket)?;
        let is_service = process.is_none() && !is_inherited;
        let shared = Arc::new(ExecutorState {
            data,
            work: OnceLock::new(),
            images: OnceLock::new(),
            client,
            is_service: AtomicBool::new(is_service),
            has_hung_up: AtomicBool::new(false),
            calls: AtomicU64::new(1),
            events: broadcast::Sender::new(EVENTS_MAX),
            known: Mutex::default(),
        });
        tokio::spawn(Arc::clone(&shared).follow(reports));
        Ok(Self { shared, guardian: Mutex::new(process), is_traced: false, is_inherited })
    }

    /// Passes the ids of their spans to the processes of jobs, so that these can add spans of their own.
    pub fn traced(mut self, is_traced: bool) -> Self {
        self.is_traced = is_traced;
        self
    }

    /// Lets all work run as `user`, and returns the work directory. Call it once, before an incarnation
    /// begins.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn isolate(
        &self,
        user: String,
        directory: Option<PathBuf>,
    ) -> Result<Result<&Path, NotIsolated>, GuardianGone> {
        let response = self.shared.client.isolate(user, directory).await?;
        Ok(response.map(|work| self.shared.work.get_or_init(|| work).as_path()))
    }

    /// `None` unless work is isolated.
    pub fn work_directory(&self) -> Option<&Path> {
        self.shared.work.get().map(PathBuf::as_path)
    }

    /// Lets `images` remove the files that killed containers leave. Only a guardian that isolates work has the
    /// rights to do that itself.
    pub(crate) fn remove_container_files_with(&self, images: &Arc<Images>) {
        if self.work_directory().is_none() {
            self.shared.images.get_or_init(|| Arc::clone(images));
        }
    }

    pub(crate) fn guardian_client(&self) -> &Client {
        &self.shared.client
    }

    /// Runs the processes of instances.
    pub fn instances(&self) -> InstanceClient {
        self.shared.client.instances()
    }

    /// Whether the guardian is a service, which can keep instances when this node ends.
    pub fn is_service(&self) -> bool {
        self.shared.is_service()
    }

    /// Whether the guardian may have instances of an earlier incarnation, and has ended its other processes.
    pub(crate) fn has_inheritance(&self) -> bool {
        self.is_service() || self.is_inherited
    }

    /// Tells a guardian that this node has started itself to act as a service, and so to outlive the node while this
    /// process executes its binary again.
    pub(crate) async fn await_successor(&self) {
        if !self.is_service() && self.shared.client.await_successor().await.is_ok() {
            self.shared.is_service.store(true, Ordering::SeqCst);
        }
    }

    /// As [`super::Executor::begin`]. With `keeps_instances`, a guardian service spares the instances of earlier
    /// incarnations.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn begin_with(
        &self,
        incarnation: Incarnation,
        keeps_instances: bool,
    ) -> Result<(), GuardianGone> {
        self.shared.begin(incarnation, keeps_instances).await
    }

    /// Ends every process. If this node has started the guardian itself, waits until the guardian has exited, and
    /// returns its exit status. Returns `None` if the guardian is a separate service, or if this was called before.
    ///
    /// # Errors
    /// Its exit status cannot be read.
    pub async fn shut_down(&self) -> io::Result<Option<ExitStatus>> {
        if self.shared.is_service() && !self.shared.has_hung_up() {
            // If the guardian is gone, so are the processes.
            let _ = self.shared.client.end_all().await;
        }
        self.shared.hang_up();
        let Some(mut process) = self.guardian.lock().expect("no holder panics").take() else {
            return Ok(None);
        };
        spawn_blocking(move || process.wait().map(Some)).await.map_err(io::Error::other)?
    }

    /// Closes the socket. A guardian service then keeps the steps and instances for the next
    /// incarnation of this node. Any other guardian ends everything.
    pub fn disconnect_guardian(&self) {
        self.shared.hang_up();
    }
}

/// As [`HostExecutor::disconnect_guardian`].
impl Drop for HostExecutor {
    fn drop(&mut self) {
        self.disconnect_guardian();
    }
}

impl ExecutorState {
    /// The directory that holds the scratch directories.
    fn scratch_parent(&self) -> &Path {
        self.work.get().unwrap_or(&self.data)
    }

    fn hang_up(&self) {
        // This must be set before the guardian can react.
        self.has_hung_up.store(true, Ordering::SeqCst);
        self.client.hang_up();
    }

    fn is_service(&self) -> bool {
        self.is_service.load(Ordering::SeqCst)
    }

    fn has_hung_up(&self) -> bool {
        self.has_hung_up.load(Ordering::SeqCst)
    }

    fn known(&self) -> MutexGuard<'_, KnownProcesses> {
        self.known.lock().expect("no holder panics")
    }
}
