//! The executor of a node, over its connection to the simulated guardian.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use capstan_guardian::protocol::{InheritedJobs, ProcessStage, StartResponse};
use capstan_model::{
    blobs::BlobId,
    ids::{Incarnation, RequestId},
};
use capstan_node::{
    net::blobs::{BlobSource, ImageFiles},
    work::executor::{
        BootTime, ExecEvent, Executor, GuardianGone, Outcome, OutputPiece, OutputPlace, ProcessKey,
        ProcessStatus, RegisterEntry, StartOutcome, StartRefused, StartSpec, TryKey,
        artifacts::{ArtifactError, Chunks},
    },
};
use futures::{
    TryStreamExt,
    future::{BoxFuture, FutureExt, ready},
};
use tokio::sync::{broadcast, mpsc};

use super::line::{Beginning, Line, Message};
use crate::processes::artifact_of;

/// A receiver that is further behind misses events. The number is small, so that this happens.
const EVENTS_MAX: usize = 1;

/// Ends that the guardian has reported and the node has not acknowledged, and the files of the machine.
pub(crate) struct Reports {
    ended: Mutex<BTreeMap<ProcessKey, Arc<Outcome>>>,
    events: broadcast::Sender<ExecEvent>,
    inheritance: OnceLock<InheritedJobs>,
    /// The number of workspaces so far, and the paths of those that exist. No path is used again.
    workspaces: Mutex<(u64, BTreeMap<RequestId, String>)>,
}

impl Reports {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            ended: Mutex::default(),
            events: broadcast::Sender::new(EVENTS_MAX),
            inheritance: OnceLock::new(),
            workspaces: Mutex::default(),
        })
    }

    /// Stores the inherited jobs. If they continue, also takes over the workspaces of the earlier incarnation.
    pub(super) fn inherit(&self, inheritance: InheritedJobs, earlier: &Self) {
        let inheritance = self.inheritance.get_or_init(|| inheritance);
        if inheritance.is_continued {
            self.workspaces().clone_from(&earlier.workspaces());
        }
    }

    fn workspaces(&self) -> MutexGuard<'_, (u64, BTreeMap<RequestId, String>)> {
        self.workspaces.lock().expect("nothing panics while holding it")
    }

    pub(super) fn ended(&self, key: ProcessKey, outcome: Outcome) {
        let outcome = Arc::new(outcome);
        self.lock().insert(key, Arc::clone(&outcome));
        // There may be no receiver yet. The register keeps the end.
        drop(self.events.send(ExecEvent::Ended { key, outcome }));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ProcessKey, Arc<Outcome>>> {
        self.ended.lock().expect("nothing panics while holding it")
    }
}

/// The executor of one incarnation of a node.
pub(crate) struct SimExecutor {
    line: Line,
    reports: Arc<Reports>,
    keeps: bool,
}

impl SimExecutor {
    pub(super) fn new(line: Line) -> Self {
        Self { line, reports: Reports::new(), keeps: false }
    }

    /// The executor of a node without a guardian, which starts no process.
    pub(crate) fn without_guardian() -> Self {
        let (letters, _) = mpsc::unbounded_channel();
        Self::new(Line { incarnation_no: 0, letters })
    }

    /// Sets whether the instances and tasks of earlier incarnations continue.
    pub(crate) fn with_kept_units(self, keeps: bool) -> Self {
        Self { keeps, ..self }
    }
}

impl Executor for SimExecutor {
    fn begin(&self, incarnation: Incarnation) -> BoxFuture<'static, Result<(), GuardianGone>> {
        let keeps = self.keeps;
        let reports = Arc::clone(&self.reports);
        self.line.ask(|begun| Message::Begin(Beginning { incarnation, keeps, reports, begun }))
    }

    fn inheritance(&self) -> InheritedJobs {
        self.reports.inheritance.get().cloned().unwrap_or_default()
    }

    fn adopt(&self, keys: Vec<ProcessKey>) {
        self.line.tell(Message::Adopt(keys));
    }

    /// Asks the guardian to start the process. If it was started before, returns its status instead.
    fn start(&self, spec: StartSpec) -> BoxFuture<'static, Result<StartOutcome, StartRefused>> {
        let key = spec.key;
        let reports = Arc::clone(&self.reports);
        let asked = self.line.ask(|response| Message::Start(spec, response));
        async move {
            match asked.await? {
                StartResponse::Started => Ok(StartOutcome::Now),
                StartResponse::Registered(ProcessStage::Running) => {
                    Ok(StartOutcome::Before(ProcessStatus::Running))
                }
                // The outcome is missing if the node has already told the guardian to forget the process.
                StartResponse::Registered(ProcessStage::Ended) => match reports.lock().get(&key) {
                    Some(outcome) => Ok(StartOutcome::Before(ProcessStatus::Ended(Arc::clone(outcome)))),
                    None => Err(StartRefused::Settled { key }),
                },
                StartResponse::Settled => Err(StartRefused::Settled { key }),
                StartResponse::NotBegun => Err(StartRefused::NotBegun),
                StartResponse::LeaseOver => Err(StartRefused::LeaseOver),
                StartResponse::EarlierProcessesAlive => Err(StartRefused::EarlierProcessesAlive),
            }
        }
        .boxed()
    }

    fn stop(&self, key: ProcessKey, grace: Duration) {
        self.line.tell(Message::Stop(key, grace));
    }

    fn forget(&self, key: ProcessKey) {
        if self.reports.lock().remove(&key).is_some() {
            self.line.tell(Message::Forget(key));
        }
    }

    /// Lists the processes that the guardian knows. Leaves out ended ones whose outcome this node does not hold.
    fn register(&self) -> BoxFuture<'static, Result<Vec<RegisterEntry>, GuardianGone>> {
        let reports = Arc::clone(&self.reports);
        let asked = self.line.ask(Message::List);
        async move {
            let entries = asked.await?;
            let ended = reports.lock();
            let to_entry = |(key, stage)| match stage {
                ProcessStage::Running => Some(RegisterEntry { key, status: ProcessStatus::Running }),
                ProcessStage::Ended => {
                    let outcome = Arc::clone(ended.get(&key)?);
                    Some(RegisterEntry { key, status: ProcessStatus::Ended(outcome) })
                }
            };
            Ok(entries.into_iter().filter_map(to_entry).collect())
        }
        .boxed()
    }

    fn status(&self, _key: ProcessKey) -> BoxFuture<'static, Option<String>> {
        ready(None).boxed()
    }

    fn output(&self, key: ProcessKey, after: OutputPlace) -> BoxFuture<'static, Vec<OutputPiece>> {
        let asked = self.line.ask(|response| Message::Output(key, after.stdout, response));
        asked.map(|tail| Vec::from_iter(tail.unwrap_or_default())).boxed()
    }

    fn call(
        &self,
        _spec: StartSpec,
        _deadline: Duration,
    ) -> BoxFuture<'static, Result<Arc<Outcome>, StartRefused>> {
        // No job type of the simulator is a plugin.
        ready(Err(StartRefused::NotBegun)).boxed()
    }

    fn workspace(&self, request: RequestId) -> BoxFuture<'static, io::Result<String>> {
        let (created_count, paths) = &mut *self.reports.workspaces();
        let path = paths.entry(request).or_insert_with(|| {
            // The counter keeps a path from being used again.
            *created_count += 1;
            format!("/workspaces/{}-{created_count}", self.line.incarnation_no)
        });
        ready(Ok(path.clone())).boxed()
    }

    fn keep_workspaces(&self, is_kept: &dyn Fn(RequestId) -> bool) {
        let (_, paths) = &mut *self.reports.workspaces();
        paths.retain(|request, _| is_kept(*request));
    }

    /// Returns the content of the input as its path, so that the invariants see it.
    fn stage_input(
        &self,
        _: TryKey,
        _: BlobId,
        chunks: Chunks,
    ) -> BoxFuture<'static, Result<PathBuf, ArtifactError>> {
        async {
            let content = chunks.try_collect::<Vec<_>>().await?.concat();
            Ok(PathBuf::from(String::from_utf8_lossy(&content).into_owned()))
        }
        .boxed()
    }

    /// Returns an archive that names the try. Fails if a signal has ended the launcher, which then packs nothing.
    fn packed_artifacts(
        &self,
        key: TryKey,
    ) -> BoxFuture<'static, Result<Arc<dyn BlobSource>, ArtifactError>> {
        // Exit codes from 128 on stand for signals.
        let has_exited = self.reports.lock().get(&ProcessKey::Try(key)).is_some_and(|ended| ended.exit < 128);
        let archive: Arc<dyn BlobSource> =
            Arc::new(Bytes::from(artifact_of(&(key.request, key.job, key.try_no))));
        let packed = if has_exited { Ok(archive) } else { Err(ArtifactError::NotPacked) };
        ready(packed).boxed()
    }

    fn built_image(&self, key: TryKey) -> ImageFiles {
        let (_, files) = super::images::built(key);
        files
    }

    fn renew_lease(&self, until: BootTime) {
        self.line.tell(Message::ValidUntil(until));
    }

    fn events(&self) -> broadcast::Receiver<ExecEvent> {
        self.reports.events.subscribe()
    }
}
