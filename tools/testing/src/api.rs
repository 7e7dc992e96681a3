//! The HTTP API over a store, without the rest of a node.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use capstan_api::{
    ApiParts, HEARTBEAT_AFTER,
    ports::{
        Authorities, BlobTransfers, CaptureError, CaptureRequest, CaptureState, ClusterStatus, ExecAccepted,
        ExecError, ExecInput, ExecOutput, ExecResult, ExecSessions, ExecStart, ImageTags, InstanceOutput,
        InstanceUsage, JobOutput, JobOutputPiece, JobOutputRead, JobTypes, KeyError, LiveStatus, LogLines,
        MeasuredInstance, MetricsPage, NodeHealth, OtherNodes, OutputError, OutputPage, OutputPlace,
        ReadJobLog, ReadJobOutput, ReadOutput, ResolveError, RpcError, SecretKeys, SessionKey, TryStatus,
        VolumeCaptures, Workflows,
    },
};
use capstan_model::{
    auth::Author,
    backups::method::VolumeFacts,
    blobs::{BlobError, BlobId, ImageId},
    cluster::members::{Authority, KeyHash},
    ids::{NodeId, RequestId},
    processes::volumes::VolumeName,
    requests::{
        build::graph::{CreateCall, CreateOutput, CreateResponse},
        spec::Specs,
    },
    secrets::{Key, KeyId},
    time::Timestamp,
};
use capstan_raft_store::{
    handle::ClusterHandle,
    ports::{Clock, Entropy},
};
use futures::{
    future::{self, BoxFuture},
    stream::{self, BoxStream},
};

/// The parts of an API for a node that has no specs, creates every job, runs no processes, reaches no other
/// node, and is always ready. A test can replace some of them: `Parts { workflows, ..parts(…) }`.
pub fn parts(cluster: &ClusterHandle, clock: Arc<dyn Clock>, entropy: Arc<dyn Entropy>) -> ApiParts {
    let idle = Arc::new(IdleNode);
    ApiParts {
        cluster: cluster.clone(),
        workflows: Arc::new(FixedSpecs::default()),
        job_types: Arc::clone(&idle) as _,
        live_status: Arc::clone(&idle) as _,
        output: Arc::clone(&idle) as _,
        job_output: Arc::clone(&idle) as _,
        instance_usage: Arc::clone(&idle) as _,
        exec: Arc::clone(&idle) as _,
        repositories: Arc::new(crate::backups::MemoryRepositories::default()),
        captures: Arc::clone(&idle) as _,
        image_tags: Arc::clone(&idle) as _,
        providers: Arc::new(crate::provider::FakeProvider::default()),
        other_nodes: Arc::clone(&idle) as _,
        health: Arc::clone(&idle) as _,
        metrics: Arc::clone(&idle) as _,
        log_lines: Arc::clone(&idle) as _,
        configuration: Default::default(),
        authorities: idle,
        secret_keys: Arc::new(FixedKeys::default()),
        blobs: Arc::new(FixedBlobs::default()),
        clock,
        entropy,
        heartbeat_after: HEARTBEAT_AFTER,
    }
}

/// The keys of secrets for nodes without a keyring. All nodes know the first thousand.
#[derive(Default)]
pub struct FixedKeys(AtomicU16);

impl FixedKeys {
    fn key(number: u16) -> Key {
        Key([number.to_be_bytes(); 16].concat().try_into().expect("16 pairs are 32 bytes"))
    }
}

impl SecretKeys for FixedKeys {
    fn get(&self, id: KeyId) -> BoxFuture<'static, Result<Key, KeyError>> {
        Box::pin(std::future::ready(
            // Keys are derived from their numbers, and every node knows the first thousand.
            (0..1_000).map(Self::key).find(|key| key.id() == id).ok_or(KeyError::Missing(id)),
        ))
    }

    fn create(&self) -> BoxFuture<'static, Result<Key, KeyError>> {
        Box::pin(std::future::ready(Ok(Self::key(self.0.fetch_add(1, Ordering::Relaxed)))))
    }
}

/// The content of the blobs of a node without a blob store.
#[derive(Default)]
pub struct FixedBlobs(pub Vec<Bytes>);

impl BlobTransfers for FixedBlobs {
    fn read(&self, blob: BlobId) -> BoxStream<'static, Result<Bytes, BlobError>> {
        let content = self.0.iter().find(|content| BlobId::of(blob.request, content) == blob);
        Box::pin(stream::iter([content.cloned().ok_or(BlobError::Lost)]))
    }

    fn put_chunk(
        &self,
        image: ImageId,
        _: [u8; 32],
        _: u64,
        _: Bytes,
    ) -> BoxFuture<'static, Result<Option<Range<u64>>, BlobError>> {
        Box::pin(async move { Err(BlobError::NoSuchImage(image.to_string())) })
    }
}

/// Request specs that never change.
#[derive(Debug, Clone, Default)]
pub struct FixedSpecs(pub Arc<Specs>);

impl Workflows for FixedSpecs {
    fn specs(&self) -> Arc<Specs> {
        Arc::clone(&self.0)
    }
}

struct IdleNode;

impl JobTypes for IdleNode {
    fn create(&self, calls: Vec<CreateCall>) -> BoxFuture<'static, Vec<CreateResponse>> {
        let created = calls.into_iter().map(|call| {
            let output = CreateOutput { args: call.args, ..CreateOutput::default() };
            CreateResponse { job: call.job, result: Ok(output) }
        });
        Box::pin(future::ready(created.collect()))
    }
}

impl LiveStatus for IdleNode {
    fn statuses(&self, _: Vec<NodeId>, _: Option<RequestId>) -> BoxFuture<'static, Vec<TryStatus>> {
        Box::pin(future::ready(Vec::new()))
    }
}

impl InstanceOutput for IdleNode {
    fn read(&self, _: NodeId, _: ReadOutput) -> BoxFuture<'static, Result<OutputPage, OutputError>> {
        let next = OutputPlace::default();
        let page = OutputPage { lines: Vec::new(), next, is_last: true, is_known: false };
        Box::pin(future::ready(Ok(page)))
    }
}

impl JobOutput for IdleNode {
    fn read(&self, _: NodeId, _: ReadJobOutput) -> BoxFuture<'static, Result<JobOutputRead, OutputError>> {
        Box::pin(future::ready(Ok(JobOutputRead::Written(Vec::new()))))
    }

    fn read_log(
        &self,
        _: NodeId,
        _: ReadJobLog,
    ) -> BoxFuture<'static, Result<Vec<JobOutputPiece>, OutputError>> {
        Box::pin(future::ready(Ok(Vec::new())))
    }
}

impl InstanceUsage for IdleNode {
    fn measure(&self, _: NodeId, _: Vec<u128>) -> BoxFuture<'static, Vec<MeasuredInstance>> {
        Box::pin(future::ready(Vec::new()))
    }
}

/// Creates sessions that are gone at once.
impl ExecSessions for IdleNode {
    fn create(&self, _: NodeId, _: Author, _: u128, _: ExecStart) -> ExecResult<u128> {
        Box::pin(future::ready(Ok(1)))
    }

    fn write(&self, _: NodeId, _: SessionKey, _: ExecInput) -> ExecResult<ExecAccepted> {
        Box::pin(future::ready(Err(ExecError::NoSession)))
    }

    fn read(&self, _: NodeId, _: SessionKey, _: u64) -> ExecResult<ExecOutput> {
        Box::pin(future::ready(Err(ExecError::NoSession)))
    }
}

impl VolumeCaptures for IdleNode {
    fn survey(
        &self,
        _: NodeId,
        _: Vec<VolumeName>,
    ) -> BoxFuture<'static, Result<Vec<VolumeFacts>, CaptureError>> {
        Box::pin(future::ready(Err(CaptureError::NoCell)))
    }

    fn begin(&self, _: NodeId, _: CaptureRequest) -> BoxFuture<'static, Result<CaptureState, CaptureError>> {
        Box::pin(future::ready(Err(CaptureError::NoCell)))
    }

    fn poll(&self, _: NodeId, _: u128) -> BoxFuture<'static, Result<CaptureState, CaptureError>> {
        Box::pin(future::ready(Err(CaptureError::Unknown)))
    }
}

impl ImageTags for IdleNode {
    fn resolve(&self, _: String) -> BoxFuture<'static, Result<String, ResolveError>> {
        Box::pin(future::ready(Err(ResolveError::NoCell)))
    }
}

impl OtherNodes for IdleNode {
    fn status(&self, node: NodeId) -> BoxFuture<'static, Result<ClusterStatus, RpcError>> {
        Box::pin(future::ready(Err(RpcError::Failed(format!("node {node} cannot be reached")))))
    }
}

impl NodeHealth for IdleNode {
    fn not_ready(&self) -> Vec<String> {
        Vec::new()
    }

    fn alarms(&self) -> Vec<String> {
        Vec::new()
    }

    fn draining(&self) -> bool {
        false
    }
}

impl MetricsPage for IdleNode {
    fn render(&self) -> String {
        String::new()
    }
}

impl LogLines for IdleNode {
    fn newest(&self) -> Bytes {
        Bytes::new()
    }
}

/// Certificates are one byte long, and each differs from the one before it.
impl Authorities for IdleNode {
    /// Returns a fake authority. Its certificate is a single byte, which counts up from that of the `former` one.
    fn make(&self, former: Option<&Authority>, now: Timestamp) -> Authority {
        const MONTH: Duration = Duration::from_secs(30 * 24 * 3_600);
        let number =
            former.and_then(|former| former.certificate.first()).map_or(1, |last| last.wrapping_add(1));
        Authority {
            certificate: Bytes::copy_from_slice(&[number]),
            key: Bytes::new(),
            hash: KeyHash([number; 32]),
            former: former.map(|former| (former.certificate.clone(), now.after(MONTH))),
            signed_by_former: None,
        }
    }
}
