//! Processes that cost nothing: an instance runs until it gets a signal, and a job succeeds at once.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use capstan_model::{
    blobs::BlobId,
    ids::{Incarnation, RequestId},
    processes::{
        lrp::{
            action::{Download, Upload},
            actual::{ActualKey, InstanceKey, NetInfo, PortMapping},
            definition::Definition,
            version::Health,
        },
        task::Task,
    },
    requests::command::TryEnd,
};
use capstan_node::{
    net::blobs::BlobSource,
    os::clock::SystemClock,
    work::{
        cell::{DrivenUnit, Drivers},
        executor::{
            BootTime, ExecEvent, Executor, GuardianGone, Outcome, OutputPiece, OutputPlace, ProcessKey,
            RegisterEntry, StartOutcome, StartRefused, StartSpec, TryKey,
            artifacts::{ArtifactError, Chunks},
        },
        instance::{
            actions::Scope,
            driver::{
                Driver, DriverError, FetchedArchive, OpenError, OutputEvent, Process, ProcessEnd, ProcessNo,
                RunningProcess, Secrets, Signal, StepId, Stream, UploadError,
            },
        },
    },
};
use capstan_raft_store::ports::Clock;
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::sync::{Notify, broadcast};

/// The ends of jobs that a worker has not read yet. It has fewer slots.
const ENDS_MAX: usize = 64;

/// What all workers together have started.
#[derive(Debug, Default)]
pub(super) struct Starts {
    pub(super) instances: AtomicUsize,
    pub(super) jobs: AtomicUsize,
}

/// The processes of one worker.
pub(super) struct FakeProcesses {
    starts: Arc<Starts>,
    ends: broadcast::Sender<ExecEvent>,
}

struct FakeInstance {
    starts: Arc<Starts>,
    signal: Arc<Notify>,
}

impl FakeProcesses {
    pub(super) fn new(starts: Arc<Starts>) -> Self {
        Self { starts, ends: broadcast::Sender::new(ENDS_MAX) }
    }

    fn driver(&self) -> Arc<dyn Driver> {
        Arc::new(FakeInstance { starts: Arc::clone(&self.starts), signal: Arc::default() })
    }
}

fn unsupported<T: Send + 'static, E: From<io::Error> + Send + 'static>() -> BoxFuture<'static, Result<T, E>> {
    ready(Err(io::Error::other("the workers of the benchmark have no files and no network").into())).boxed()
}

fn success() -> Arc<Outcome> {
    let now = SystemClock.wall();
    Arc::new(Outcome::plain(TryEnd::Complete, now, now))
}

impl Drivers for FakeProcesses {
    fn kept(&self) -> Vec<u128> {
        Vec::new()
    }

    fn end_kept(&self, _guid: u128, _after: Duration, _within: Duration) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }

    fn instance(
        &self,
        _key: &ActualKey,
        _instance: InstanceKey,
        definition: &Definition,
        _has_tls: bool,
    ) -> Result<DrivenUnit, DriverError> {
        let ports =
            definition.ports.iter().map(|&port| PortMapping { container_port: port, host_port: port });
        let net = NetInfo { address: "127.0.0.1".into(), ports: ports.collect(), ..NetInfo::default() };
        Ok(DrivenUnit { driver: self.driver(), net: Arc::new(net) })
    }

    fn task(&self, _task: &Task) -> Result<Arc<dyn Driver>, DriverError> {
        Ok(self.driver())
    }

    fn has_volume(&self, _name: &str) -> BoxFuture<'static, Result<bool, DriverError>> {
        unsupported()
    }

    fn create_volume(&self, _name: &str) -> BoxFuture<'static, Result<(), DriverError>> {
        unsupported()
    }

    fn delete_volume(&self, _name: &str) -> BoxFuture<'static, Result<(), DriverError>> {
        unsupported()
    }
}

impl Driver for FakeInstance {
    fn open(&self, _secrets: Secrets) -> BoxFuture<'_, Result<(), OpenError>> {
        ready(Ok(())).boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    /// Counts a start without running anything. The fake process exits with 0 when it gets a signal.
    fn start(&self, _process: Process) -> BoxFuture<'_, Result<RunningProcess, DriverError>> {
        self.starts.instances.fetch_add(1, Ordering::Relaxed);
        let signal = Arc::clone(&self.signal);
        let end = async move {
            signal.notified().await;
            ProcessEnd::Exited { status: 0, out_of_memory: false, held: Vec::new() }
        };
        ready(Ok(RunningProcess { process: ProcessNo(1), executed: ready(true).boxed(), end: end.boxed() }))
            .boxed()
    }

    fn signal(&self, _process: ProcessNo, _signal: Signal) {
        self.signal.notify_one();
    }

    fn fetch<'a>(
        &'a self,
        _: &'a Download,
        _: &'a Scope,
    ) -> BoxFuture<'a, Result<FetchedArchive, DriverError>> {
        unsupported()
    }

    fn unpack<'a>(
        &'a self,
        _: FetchedArchive,
        _: &'a Download,
        _: &'a Scope,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        unsupported()
    }

    fn upload<'a>(&'a self, _: &'a Upload, _: &'a Scope) -> BoxFuture<'a, Result<u64, UploadError>> {
        ready(Err(UploadError::NoFile)).boxed()
    }

    fn check<'a>(&'a self, _health: &'a Health) -> BoxFuture<'a, Result<(), DriverError>> {
        unsupported()
    }

    fn since(&self, _step: StepId) -> BoxFuture<'_, Duration> {
        ready(Duration::ZERO).boxed()
    }

    fn say(&self, _: &str, _: Stream, _: &str, _: Option<StepId>, _: Option<OutputEvent>) {}
}

impl Executor for FakeProcesses {
    fn begin(&self, _incarnation: Incarnation) -> BoxFuture<'static, Result<(), GuardianGone>> {
        ready(Ok(())).boxed()
    }

    fn start(&self, spec: StartSpec) -> BoxFuture<'static, Result<StartOutcome, StartRefused>> {
        self.starts.jobs.fetch_add(1, Ordering::Relaxed);
        // Sending fails if the worker was killed, because nobody receives then.
        let _ = self.ends.send(ExecEvent::Ended { key: spec.key, outcome: success() });
        ready(Ok(StartOutcome::Now)).boxed()
    }

    fn stop(&self, _key: ProcessKey, _grace: Duration) {}

    fn forget(&self, _key: ProcessKey) {}

    fn register(&self) -> BoxFuture<'static, Result<Vec<RegisterEntry>, GuardianGone>> {
        ready(Ok(Vec::new())).boxed()
    }

    fn status(&self, _key: ProcessKey) -> BoxFuture<'static, Option<String>> {
        ready(None).boxed()
    }

    fn output(&self, _key: ProcessKey, _after: OutputPlace) -> BoxFuture<'static, Vec<OutputPiece>> {
        ready(Vec::new()).boxed()
    }

    fn call(&self, _: StartSpec, _: Duration) -> BoxFuture<'static, Result<Arc<Outcome>, StartRefused>> {
        ready(Ok(success())).boxed()
    }

    fn workspace(&self, _request: RequestId) -> BoxFuture<'static, io::Result<String>> {
        unsupported()
    }

    fn keep_workspaces(&self, _is_kept: &dyn Fn(RequestId) -> bool) {}

    fn stage_input(
        &self,
        _: TryKey,
        _: BlobId,
        _: Chunks,
    ) -> BoxFuture<'static, Result<PathBuf, ArtifactError>> {
        Box::pin(async { Err(ArtifactError::NoRoom) })
    }

    fn packed_artifacts(&self, _: TryKey) -> BoxFuture<'static, Result<Arc<dyn BlobSource>, ArtifactError>> {
        Box::pin(async { Err(ArtifactError::NotPacked) })
    }

    fn renew_lease(&self, _until: BootTime) {}

    fn events(&self) -> broadcast::Receiver<ExecEvent> {
        self.ends.subscribe()
    }
}
