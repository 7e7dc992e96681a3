//! The executor of a real node. Its guardian runs the processes, and this module turns their ends into
//! outcomes.
//!
//! The guardian reports each end once, so the executor keeps the outcome until it is acknowledged. This code
//! never runs in the simulator, so it may spawn tasks with tokio directly.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, ExitStatus},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use capstan_guardian::{
    Guardian,
    captured::Captured,
    client::{Client, InstanceClient, Report, Reports},
    kill_marked,
    output::Stream,
    protocol::{EndReport, Inheritance, NotIsolated, Origin, Stage, StartAnswer},
    scratch,
};
use capstan_model::{
    blobs::BlobId,
    ids::{Incarnation, NodeId, RequestId},
    requests::command::TryEnd,
};
use capstan_raft_store::engine::Space;
use futures::future::{BoxFuture, FutureExt};
use nix::sys::statvfs::statvfs;
use tokio::{
    sync::{OnceCell, broadcast, oneshot},
    task::spawn_blocking,
};

use super::{
    BootTime, ExecEvent, Executor, GuardianGone, Outcome, OutputPiece, OutputPlace, ProcessKey, Registered,
    Standing, StartRefused, StartSpec, Started, TryKey,
    artifacts::{self, ArtifactError, Chunks},
    outcome::Context,
    result_file,
};
use crate::{net::blobs::BlobSource, work::images::Images};

/// The name of a workspace in its scratch directory.
const WORKSPACE: &str = "workspace";
/// With the id of its request, this is the name of that directory once the workspace exists.
const WORKSPACE_PREFIX: &str = "workspace-";
/// A receiver that is further behind gets an error, and reads the register instead.
const EVENTS_MAX: usize = 1_024;

/// Runs processes through the guardian.
#[derive(Debug)]
pub struct HostExecutor {
    shared: Arc<Shared>,
    /// A guardian of this node alone. `None` for a service, and after [`HostExecutor::shut_down`].
    guardian: Mutex<Option<Child>>,
    /// Whether the processes of jobs get the ids of their spans.
    is_traced: bool,
}

#[derive(Debug)]
struct Shared {
    data: PathBuf,
    /// The work directory, if work is isolated.
    work: OnceLock<PathBuf>,
    /// Removes the files of containers, if the guardian cannot.
    images: OnceLock<Arc<Images>>,
    client: Client,
    /// Whether the guardian is a service, which outlives this node.
    is_service: bool,
    /// Whether this node has closed its connection to the guardian.
    has_hung_up: AtomicBool,
    /// Counts one-shot calls.
    calls: AtomicU64,
    events: broadcast::Sender<ExecEvent>,
    known: Mutex<Known>,
}

/// The processes of this incarnation.
#[derive(Debug, Default)]
struct Known {
    node: NodeId,
    /// Until then, the data directory and its processes may belong to another node.
    has_begun: bool,
    /// Each with whether its scratch directory stays.
    calls: BTreeMap<ProcessKey, (oneshot::Sender<Arc<Outcome>>, bool)>,
    /// Every process that has not ended, with the words for its outcome.
    started: BTreeMap<ProcessKey, Origin>,
    ended: BTreeMap<ProcessKey, Arc<Outcome>>,
    /// The tries with a directory of inputs.
    staged: BTreeSet<TryKey>,
    /// The ended tries whose scratch directories are gone.
    removed: BTreeSet<ProcessKey>,
    /// The directory around each workspace.
    workspaces: BTreeMap<RequestId, Arc<OnceCell<PathBuf>>>,
    inheritance: Inheritance,
}

impl HostExecutor {
    /// Takes over a guardian. Called on the node's runtime.
    ///
    /// # Errors
    /// The socket cannot be registered with the runtime.
    pub fn connect(guardian: Guardian) -> io::Result<Self> {
        let Guardian { socket, process, data } = guardian;
        let (client, reports) = Client::connect(socket)?;
        let shared = Arc::new(Shared {
            data,
            work: OnceLock::new(),
            images: OnceLock::new(),
            client,
            is_service: process.is_none(),
            has_hung_up: AtomicBool::new(false),
            calls: AtomicU64::new(1),
            events: broadcast::Sender::new(EVENTS_MAX),
            known: Mutex::default(),
        });
        tokio::spawn(Arc::clone(&shared).follow(reports));
        Ok(Self { shared, guardian: Mutex::new(process), is_traced: false })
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
        let answer = self.shared.client.isolate(user, directory).await?;
        Ok(answer.map(|work| self.shared.work.get_or_init(|| work).as_path()))
    }

    /// `None` unless work is isolated.
    pub fn work_directory(&self) -> Option<&Path> {
        self.shared.work.get().map(PathBuf::as_path)
    }

    /// Lets `images` remove the files that killed containers leave. Only a guardian that isolates work has the
    /// rights to do that itself.
    pub(crate) fn clean_up_with(&self, images: &Arc<Images>) {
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
        self.shared.is_service
    }

    /// As [`Executor::begin`]. With `keeps`, a guardian service spares the instances of earlier incarnations.
    ///
    /// # Errors
    /// The guardian is gone.
    pub async fn begin_with(&self, incarnation: Incarnation, keeps: bool) -> Result<(), GuardianGone> {
        self.shared.begin(incarnation, keeps).await
    }

    /// Ends every process. Waits until a guardian of this node alone has exited, and returns its exit status.
    /// `None` for a service, and if this was called before.
    ///
    /// # Errors
    /// Its exit status cannot be read.
    pub async fn shut_down(&self) -> io::Result<Option<ExitStatus>> {
        if self.shared.is_service && !self.shared.has_hung_up() {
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
    pub fn let_go(&self) {
        self.shared.hang_up();
    }
}

/// As [`HostExecutor::let_go`].
impl Drop for HostExecutor {
    fn drop(&mut self) {
        self.let_go();
    }
}

/// The room on the file system of a directory; `None` if it cannot be read.
pub(crate) async fn space_at(directory: PathBuf) -> Option<Space> {
    spawn_blocking(move || space_of(&directory)).await.ok()?
}

pub(crate) fn space_of(directory: &Path) -> Option<Space> {
    let stat = statvfs(directory).ok()?;
    Some(Space {
        free: stat.blocks_available().saturating_mul(stat.fragment_size()),
        total: stat.blocks().saturating_mul(stat.fragment_size()),
    })
}

impl Executor for HostExecutor {
    fn begin(&self, incarnation: Incarnation) -> BoxFuture<'static, Result<(), GuardianGone>> {
        let shared = Arc::clone(&self.shared);
        async move { shared.begin(incarnation, false).await }.boxed()
    }

    fn inheritance(&self) -> Inheritance {
        self.shared.known().inheritance.clone()
    }

    fn adopt(&self, keys: Vec<ProcessKey>) {
        self.shared.client.adopt(keys);
    }

    fn is_traced(&self) -> bool {
        self.is_traced
    }

    fn lacks_space(&self) -> BoxFuture<'static, bool> {
        let Some(work) = self.work_directory() else { return async { false }.boxed() };
        space_at(work.to_owned()).map(|space| space.is_some_and(Space::is_low)).boxed()
    }

    fn start(&self, spec: StartSpec) -> BoxFuture<'static, Result<Started, StartRefused>> {
        Arc::clone(&self.shared).start(spec).boxed()
    }

    fn stop(&self, key: ProcessKey, grace: Duration) {
        self.shared.client.stop(key, grace);
    }

    fn forget(&self, key: ProcessKey) {
        if self.shared.known().ended.remove(&key).is_some() {
            self.shared.discard(key);
        }
    }

    fn register(&self) -> BoxFuture<'static, Result<Vec<Registered>, GuardianGone>> {
        let shared = Arc::clone(&self.shared);
        async move {
            let entries = shared.client.register().await?;
            Ok(shared.known().standing_of(entries))
        }
        .boxed()
    }

    fn status(&self, key: ProcessKey) -> BoxFuture<'static, Option<String>> {
        let paths = scratch::status_files(self.shared.jobs_in(), &key);
        let read = move || paths.iter().rev().find_map(|path| result_file::last_status(path).ok().flatten());
        async move { spawn_blocking(read).await.ok().flatten() }.boxed()
    }

    fn output(&self, key: ProcessKey, after: OutputPlace) -> BoxFuture<'static, Vec<OutputPiece>> {
        let shared = Arc::clone(&self.shared);
        async move {
            match shared.client.output(key, after).await {
                Ok(Some(pieces)) => pieces,
                // If the process has ended, this node has noted its outcome before this response.
                Ok(None) | Err(GuardianGone) => shared.known().rest_of(key, after),
            }
        }
        .boxed()
    }

    fn call(
        &self,
        spec: StartSpec,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Arc<Outcome>, StartRefused>> {
        Arc::clone(&self.shared).call(spec, deadline, false).map(|called| Ok(called?.1)).boxed()
    }

    fn workspace(&self, request: RequestId) -> BoxFuture<'static, io::Result<String>> {
        let shared = Arc::clone(&self.shared);
        let cell = Arc::clone(shared.known().workspaces.entry(request).or_default());
        async move {
            let folder = cell.get_or_try_init(|| shared.make_workspace(request)).await;
            let folder = folder.map_err(|error| {
                io::Error::new(error.kind(), format!("cannot make the workspace: {error}"))
            })?;
            std::path::absolute(folder.join(WORKSPACE)).map(|path| path.display().to_string())
        }
        .boxed()
    }

    fn keep_workspaces(&self, is_kept: &dyn Fn(RequestId) -> bool) {
        // One that a caller still holds may not have its directory yet.
        let is_over =
            |request: &RequestId, cell: &mut Arc<_>| !is_kept(*request) && Arc::strong_count(cell) == 1;
        let ended: Vec<_> = self.shared.known().workspaces.extract_if(.., is_over).collect();
        for folder in ended.iter().filter_map(|(_, cell)| cell.get().cloned()) {
            let shared = Arc::clone(&self.shared);
            spawn_blocking(move || shared.remove_folder(&folder));
        }
    }

    fn stage_input(
        &self,
        key: TryKey,
        blob: BlobId,
        chunks: Chunks,
    ) -> BoxFuture<'static, Result<PathBuf, ArtifactError>> {
        self.shared.known().staged.insert(key);
        artifacts::stage(artifacts::inputs_folder(self.shared.jobs_in(), key), blob, chunks).boxed()
    }

    fn keep_inputs(&self, is_kept: &dyn Fn(TryKey) -> bool) {
        for key in self.shared.known().staged.extract_if(.., |key| !is_kept(*key)) {
            let shared = Arc::clone(&self.shared);
            spawn_blocking(move || shared.remove_folder(&artifacts::inputs_folder(shared.jobs_in(), key)));
        }
    }

    fn packed_artifacts(
        &self,
        key: TryKey,
    ) -> BoxFuture<'static, Result<Arc<dyn BlobSource>, ArtifactError>> {
        let scratch = scratch::folder(self.shared.jobs_in(), &ProcessKey::Try(key));
        async { Ok(Arc::new(artifacts::open_packed(scratch).await?) as Arc<dyn BlobSource>) }.boxed()
    }

    fn renew_lease(&self, until: BootTime) {
        self.shared.client.renew_lease(until);
    }

    fn events(&self) -> broadcast::Receiver<ExecEvent> {
        self.shared.events.subscribe()
    }
}

impl Shared {
    async fn begin(&self, incarnation: Incarnation, keeps: bool) -> Result<(), GuardianGone> {
        self.known().node = incarnation.node;
        self.known().has_begun = true;
        self.client.begin(incarnation, keeps).await
    }

    /// With `keeps_folder`, the caller has to [discard](Self::discard) the key.
    async fn call(
        self: Arc<Self>,
        mut spec: StartSpec,
        deadline: Duration,
        keeps_folder: bool,
    ) -> Result<(ProcessKey, Arc<Outcome>), StartRefused> {
        let key = ProcessKey::Call(self.calls.fetch_add(1, Ordering::Relaxed));
        (spec.key, spec.deadline) = (key, Some(deadline));
        let (sender, receiver) = oneshot::channel();
        self.known().calls.insert(key, (sender, keeps_folder));
        if let Err(refused) = Arc::clone(&self).start(spec).await {
            self.known().calls.remove(&key);
            return Err(refused);
        }
        receiver.await.map(|outcome| (key, outcome)).map_err(|_| match self.client.is_gone() {
            true => StartRefused::Gone(GuardianGone),
            false => StartRefused::NotBegun,
        })
    }

    /// Only a process can make a directory that belongs to the user of the work. So a workspace begins in the scratch
    /// directory of a call. This gets its final name last, and the next incarnation finds no half-made workspace.
    async fn make_workspace(self: Arc<Self>, request: RequestId) -> io::Result<PathBuf> {
        let args = ["-m", "700", WORKSPACE].map(str::to_owned).into();
        let spec = StartSpec { args, ..StartSpec::new(ProcessKey::Call(0), "mkdir") };
        let call = Arc::clone(&self).call(spec, Duration::from_secs(10), true);
        let (key, outcome) = call.await.map_err(io::Error::other)?;
        let draft = scratch::folder(self.jobs_in(), &key);
        let made = spawn_blocking(move || {
            if outcome.end != TryEnd::Complete {
                return Err(io::Error::other(outcome.error.to_string()));
            }
            // The directory of an ended call belongs to the node again, and work has to pass through it.
            fs::set_permissions(&draft, Permissions::from_mode(0o711))?;
            let folder = draft.with_file_name(format!("{WORKSPACE_PREFIX}{request}"));
            fs::rename(draft, &folder).map(|()| folder)
        });
        let made = made.await;
        self.discard(key);
        made.map_err(io::Error::other)?
    }

    /// The directory that holds the scratch directories.
    fn jobs_in(&self) -> &Path {
        self.work.get().unwrap_or(&self.data)
    }

    fn hang_up(&self) {
        // This must be set before the guardian can react.
        self.has_hung_up.store(true, Ordering::SeqCst);
        self.client.hang_up();
    }

    fn has_hung_up(&self) -> bool {
        self.has_hung_up.load(Ordering::SeqCst)
    }

    async fn start(self: Arc<Self>, spec: StartSpec) -> Result<Started, StartRefused> {
        let (key, origin) = (spec.key, spec.origin());
        let answer = self.client.start(spec)?;
        // Before the response: the end may come first.
        self.known().started.entry(key).or_insert(origin);
        let answer = answer.await?;
        self.known().started_as(key, answer)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().expect("no holder panics")
    }

    /// Handles every report of the guardian until it is gone.
    async fn follow(self: Arc<Self>, mut reports: Reports) {
        loop {
            match reports.next().await {
                Ok(Some(Report::Begun(inheritance))) => self.inherit(inheritance).await,
                Ok(Some(Report::Ended { key, report })) => self.note_end(key, report).await,
                Ok(None) => break,
                Err(error) => {
                    tracing::error!("{error}");
                    break;
                }
            }
        }
        self.guardian_gone(reports).await;
    }

    /// Forgets the jobs of earlier incarnations that the guardian has killed, and removes their directories. Jobs of
    /// this incarnation start after that.
    async fn inherit(self: &Arc<Self>, inheritance: Inheritance) {
        let tries: BTreeSet<String> = inheritance.tries.keys().map(ProcessKey::to_string).collect();
        let is_continued = inheritance.is_continued;
        {
            let mut known = self.known();
            let (node, has_begun, started) = (known.node, known.has_begun, inheritance.tries.clone());
            let staged = inheritance.try_keys().collect();
            *known = Known { node, staged, has_begun, started, inheritance, ..Known::default() };
        }
        let (root, shared) = (scratch::root(self.jobs_in()), Arc::clone(self));
        let sorted = spawn_blocking(move || {
            // Listed first, because a removal may rename a directory.
            let paths: Vec<_> =
                fs::read_dir(root).into_iter().flatten().flatten().map(|it| it.path()).collect();
            for path in paths {
                let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
                match name.strip_prefix(WORKSPACE_PREFIX).and_then(|id| id.parse().ok()) {
                    Some(request) if is_continued => {
                        shared.known().workspaces.insert(request, Arc::new(OnceCell::from(path)));
                    }
                    _ if tries.contains(name) => {}
                    _ => shared.remove_folder(&path),
                }
            }
        });
        // Removing a directory does not panic.
        let _ = sorted.await;
    }

    async fn note_end(self: &Arc<Self>, key: ProcessKey, report: EndReport) {
        let result = if report.is_scratch_removed {
            self.known().removed.insert(key);
            Ok(None)
        } else {
            let path = scratch::result_file(self.jobs_in(), &key);
            spawn_blocking(move || result_file::read(&path)).await.expect("reading a result does not panic")
        };
        let (outcome, call) = {
            let mut known = self.known();
            let origin = known.started.remove(&key).unwrap_or_default();
            let context =
                Context { node: known.node, program: &origin.program, directory: &origin.directory };
            let outcome = Arc::new(Outcome::decide(&context, report, result));
            if matches!(key, ProcessKey::Try(_)) {
                known.ended.insert(key, Arc::clone(&outcome));
            }
            (outcome, known.calls.remove(&key))
        };
        match key {
            ProcessKey::Try(_) => {
                // Without a receiver nothing is lost: new receivers read the register first.
                let _ = self.events.send(ExecEvent::Ended { key, outcome });
            }
            ProcessKey::Call(_) => {
                // The caller may be gone.
                if call.is_none_or(|(waiting, keeps_folder)| waiting.send(outcome).is_err() || !keeps_folder)
                {
                    self.discard(key);
                }
            }
        }
    }

    /// Removes an ended process from the guardian's register and from the disk.
    fn discard(self: &Arc<Self>, key: ProcessKey) {
        self.client.forget(key);
        if self.known().removed.remove(&key) {
            return;
        }
        let (folder, shared) = (scratch::folder(self.jobs_in(), &key), Arc::clone(self));
        spawn_blocking(move || shared.remove_folder(&folder));
    }

    /// Blocks, but never waits for the guardian: [`Self::follow`] would not read its reply meanwhile.
    fn remove_folder(&self, folder: &Path) {
        let removed = match self.images.get() {
            None => self.client.remove(folder),
            Some(images) => self.client.remove_or_rename(folder).map(|renamed| {
                if let Some(renamed) = renamed {
                    tokio::spawn(Arc::clone(images).discard(renamed));
                }
            }),
        };
        if let Err(error) = removed {
            tracing::warn!(folder = %folder.display(), %error, "cannot remove a scratch directory");
        }
    }

    /// Kills the processes that the guardian left, and fails all calls.
    async fn guardian_gone(&self, reports: Reports) {
        if self.is_service && self.has_hung_up() {
            // The instances continue. If their processes seemed to end now, this node would report crashes.
            return self.known().calls.clear();
        }
        let (data, has_begun) = (self.data.clone(), self.known().has_begun);
        let kill = move || if has_begun { kill_marked(&data) } else { Ok(0) };
        match spawn_blocking(kill).await.map_err(io::Error::other) {
            Ok(Ok(0)) => {}
            Ok(Ok(killed)) => tracing::error!(killed, "killed the processes of the dead guardian"),
            Ok(Err(error)) | Err(error) => {
                tracing::error!(%error, "cannot kill the processes of the dead guardian");
            }
        }
        reports.close();
        self.known().calls.clear();
        // Without a receiver nothing is lost: every call fails from now on.
        let _ = self.events.send(ExecEvent::Gone);
    }
}

impl Known {
    fn started_as(&mut self, key: ProcessKey, answer: StartAnswer) -> Result<Started, StartRefused> {
        let refused = match answer {
            StartAnswer::Started => return Ok(Started::Now),
            StartAnswer::Registered(Stage::Running) => return Ok(Started::Before(Standing::Running)),
            StartAnswer::Registered(Stage::Ended) => match self.ended.get(&key) {
                Some(outcome) => {
                    self.started.remove(&key);
                    return Ok(Started::Before(Standing::Ended(Arc::clone(outcome))));
                }
                // It was acknowledged in the meantime.
                None => StartRefused::Settled { key },
            },
            StartAnswer::Settled => StartRefused::Settled { key },
            StartAnswer::NotBegun => StartRefused::NotBegun,
            StartAnswer::LeaseOver => StartRefused::LeaseOver,
            StartAnswer::EarlierProcessesAlive => StartRefused::EarlierProcessesAlive,
        };
        self.started.remove(&key);
        Err(refused)
    }

    /// The output of an ended process after a place. All of it has the time of the end.
    fn rest_of(&self, key: ProcessKey, after: OutputPlace) -> Vec<OutputPiece> {
        let Some(outcome) = self.ended.get(&key) else { return Vec::new() };
        let rest = |stream, captured: &Captured, after: u64| {
            let start = after.max(captured.dropped);
            let skipped = usize::try_from(start - captured.dropped).ok()?;
            let bytes = captured.bytes.get(skipped..).filter(|bytes| !bytes.is_empty())?.to_vec();
            Some(OutputPiece { at: outcome.finished_at, stream, start, bytes })
        };
        let stdout = rest(Stream::Stdout, &outcome.stdout, after.stdout);
        stdout.into_iter().chain(rest(Stream::Stderr, &outcome.stderr, after.stderr)).collect()
    }

    /// Joins the list of the guardian with the outcomes. Omits calls, and ends that were acknowledged
    /// meanwhile.
    fn standing_of(&self, entries: Vec<(ProcessKey, Stage)>) -> Vec<Registered> {
        let tries = entries.into_iter().filter(|(key, _)| matches!(key, ProcessKey::Try(_)));
        let standing = |(key, stage)| {
            let standing = match stage {
                Stage::Running => Standing::Running,
                Stage::Ended => Standing::Ended(Arc::clone(self.ended.get(&key)?)),
            };
            Some(Registered { key, standing })
        };
        tries.filter_map(standing).collect()
    }
}
