//! Traits that the node implements for the HTTP API.

mod backups;
mod exec;
mod images;
mod job_output;
mod output;
mod secret_keys;
mod trends;

use std::{fmt, ops::Range, sync::Arc};

use bytes::Bytes;
use capstan_model::{
    blobs::{BlobError, BlobId, ImageId},
    cluster::members::Authority,
    ids::{JobId, NodeId, RequestId, TryNo},
    requests::{
        build::graph::{CreateCall, CreateResponse},
        spec::Specs,
    },
    secrets::SecretName,
    time::Timestamp,
};
use capstan_raft_store::peer::PeerError;
pub use capstan_types::cluster::ClusterStatus;
use capstan_types::cluster::{Diagnosis, DiskUsage, ImagePull, UsageHistory};
use futures::{future::BoxFuture, stream::BoxStream};
use serde::{Deserialize, Serialize};

pub use self::{
    backups::{
        CaptureError, CaptureMode, CaptureRequest, CaptureState, NewSnapshot, Repositories, Repository,
        RepositoryError, RepositoryResult, Snapshot, SnapshotWriter, VolumeCaptures,
    },
    exec::{ExecAccepted, ExecInput, ExecOutput, ExecResult, ExecSessions, ExecStart, SessionKey},
    images::{ImageTags, ResolveError},
    job_output::{JobOutputPiece, JobOutputPlace, JobOutputRead, ReadJobLog, ReadJobOutput},
    output::{OutputFrom, OutputLine, OutputPage, OutputPattern, OutputPlace, OutputStream, ReadOutput},
    secret_keys::{KeyError, SecretKeys},
    trends::{
        Minute, ServiceMinute, ServiceTrouble, SiteMinute, TREND_MINUTES, TrendQuery, Trends, minute_of,
    },
};
pub use crate::http::error::{ExecError, OutputError, SecretError};

/// Reads and writes blobs, at any server.
pub trait BlobTransfers: Send + Sync + 'static {
    /// The last chunk comes only if the whole content matches its id.
    fn read(&self, blob: BlobId) -> BoxStream<'static, Result<Bytes, BlobError>>;

    /// Continues the upload of a blob of an image. Returns the bytes to send next; `None` once it is stored.
    fn put_chunk(
        &self,
        image: ImageId,
        sha256: [u8; 32],
        offset: u64,
        chunk: Bytes,
    ) -> BoxFuture<'static, Result<Option<Range<u64>>, BlobError>>;
}

/// Provides the specs of this node, which are in use until the cluster has its own.
pub trait Workflows: Send + Sync + 'static {
    /// Called for every new request, so it must be cheap.
    fn specs(&self) -> Arc<Specs>;
}

/// Creates jobs through the `create` of their types.
pub trait JobTypes: Send + Sync + 'static {
    /// Runs at most 32 calls at a time, and responds to all of them in any order. The caller drops the future to
    /// end them early.
    fn create(&self, calls: Vec<CreateCall>) -> BoxFuture<'static, Vec<CreateResponse>>;
}

/// Reads the status of running jobs.
pub trait LiveStatus: Send + Sync + 'static {
    /// The status of running jobs on `owners`, of one request or of all. Jobs without a response after about
    /// a second are left out.
    fn statuses(&self, owners: Vec<NodeId>, request: Option<RequestId>)
    -> BoxFuture<'static, Vec<TryStatus>>;
}

/// The status that a running try reports. Nodes of all releases exchange it, so its encoding never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TryStatus {
    pub request: RequestId,
    pub job: JobId,
    pub try_no: TryNo,
    /// Never empty.
    pub status: String,
}

/// Reads the output of LRP instances on any node.
pub trait InstanceOutput: Send + Sync + 'static {
    /// Reads some lines from the files of `node`. That node responds from its own files only, so no call is
    /// passed on twice.
    fn read(
        &self,
        node: NodeId,
        selection: ReadOutput,
    ) -> BoxFuture<'static, Result<OutputPage, OutputError>>;
}

/// Reads the output of tries on any node.
pub trait JobOutput: Send + Sync + 'static {
    /// Reads what a try has written, from the node that runs it. Fails after about a second without a
    /// response.
    fn read(
        &self,
        node: NodeId,
        selection: ReadJobOutput,
    ) -> BoxFuture<'static, Result<JobOutputRead, OutputError>>;

    /// Reads a page of a try's log from the files of `node`. It is empty at the end, and if there is no log.
    fn read_log(
        &self,
        node: NodeId,
        selection: ReadJobLog,
    ) -> BoxFuture<'static, Result<Vec<JobOutputPiece>, OutputError>>;
}

/// Measures LRP instances on any node.
pub trait InstanceUsage: Send + Sync + 'static {
    /// The resources that instances use on `node`, which measures them now. `instances` has their guids. The
    /// response omits instances that do not run there. It is empty if the node does not respond for about a
    /// second.
    fn measure(&self, node: NodeId, instances: Vec<u128>) -> BoxFuture<'static, Vec<MeasuredInstance>>;

    /// Returns the resource usage of the last hour: of the instance with this guid on `node`, or of the whole machine
    /// if no instance is given. Takes about a second at most.
    fn history(
        &self,
        _node: NodeId,
        _instance: Option<u128>,
    ) -> BoxFuture<'static, Result<UsageHistory, RpcError>> {
        Box::pin(std::future::ready(Ok(UsageHistory::default())))
    }

    /// The last two days, from all servers that respond within about a second.
    fn trends(&self, _query: TrendQuery) -> BoxFuture<'static, Trends> {
        Box::pin(std::future::ready(Trends::default()))
    }

    /// The instances and tasks that may have processes on `node`. Takes about a second at most.
    fn running(&self, _node: NodeId) -> BoxFuture<'static, Result<Vec<RunningUnit>, RpcError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
}

/// An instance or a task that may have processes on a node. Nodes exchange it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningUnit {
    /// The name of its processes for the guardian.
    pub guid: u128,
    pub name: UnitName,
}

/// The name of a [`RunningUnit`] for people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnitName {
    Instance {
        guid: String,
        index: u32,
    },
    Task {
        guid: String,
    },
    /// The guardian has kept the unit while its node restarted, and knows no name.
    Kept,
}

impl fmt::Display for UnitName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Instance { guid, index } => write!(f, "{guid}/{index}"),
            Self::Task { guid } => write!(f, "task {guid}"),
            Self::Kept => f.write_str("work from before its restart"),
        }
    }
}

/// The resources that an instance uses. Nodes exchange it, so its encoding never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasuredInstance {
    pub instance_guid: u128,
    pub memory_bytes: u64,
    /// The CPU time since the instance started.
    pub cpu_ms: u64,
}

/// Reads the status of other nodes.
pub trait OtherNodes: Send + Sync + 'static {
    /// The status of another node, as it sees the cluster. The response takes about a second at most.
    fn status(&self, node: NodeId) -> BoxFuture<'static, Result<ClusterStatus, RpcError>>;

    /// The images that a worker is pulling; empty if it does not respond for about a second. Workers have no
    /// status.
    fn pulls_of_worker(&self, _node: NodeId) -> BoxFuture<'static, Vec<ImagePull>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// What fills the disks of any machine, also of this one. That takes some seconds at most.
    fn disk_usage(&self, _node: NodeId) -> BoxFuture<'static, Result<Vec<DiskUsage>, RpcError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// The host name of any machine, also of this one; `None` if it does not respond for about a second.
    fn host_name(&self, _node: NodeId) -> BoxFuture<'static, Option<String>> {
        Box::pin(std::future::ready(None))
    }
}

/// Why a call to another node has no reply.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// The message of the caller names the node.
    #[error("{}", .0.reason())]
    Transport(#[from] PeerError),
    /// The other node does not know the call, or cannot serve it.
    #[error("{0}")]
    Failed(String),
    #[error("its reply cannot be decoded")]
    Undecodable,
    #[error("its status cannot be read: {0}")]
    UnreadableStatus(String),
}

impl RpcError {
    pub fn for_output(self, node: NodeId) -> OutputError {
        match self {
            Self::Transport(error) => OutputError::Unreachable { node, reason: error.reason().to_owned() },
            error => OutputError::Unreadable { node, reason: error.to_string() },
        }
    }
}

/// Reports the health of the node.
pub trait NodeHealth: Send + Sync + 'static {
    /// The reasons why this node is not ready, one sentence each without a full stop; empty when it is ready.
    fn not_ready(&self) -> Vec<String>;

    /// Problems for an operator, one sentence each.
    fn alarms(&self) -> Vec<String>;

    /// Whether the node is draining or stopping, and takes no new requests.
    fn draining(&self) -> bool;

    /// The facts about the machine, the certificate, the backups and the alarms of this node. All other facts
    /// keep their defaults.
    fn machine(&self) -> Diagnosis {
        Diagnosis::default()
    }
}

/// Renders the metrics in the text format of Prometheus.
pub trait MetricsPage: Send + Sync + 'static {
    fn render(&self) -> String;
}

/// Has the newest lines of this node's log, for the support bundle.
pub trait LogLines: Send + Sync + 'static {
    /// Whole lines of text without colours, oldest first: at most 4 MiB.
    fn newest(&self) -> Bytes;
}

/// Makes certificate authorities.
pub trait Authorities: Send + Sync + 'static {
    /// Generates a new key. Clients that trust only the `former` authority trust the new one too.
    fn make(&self, former: Option<&Authority>, now: Timestamp) -> Authority;

    /// Validates the certificate chain and key that an operator wants to store as the secret for a host. `_values`
    /// holds the new value of the secret, then the previous one. The error is shown to the operator.
    fn check_own(
        &self,
        _name: &SecretName,
        _host: &str,
        _values: [&[u8]; 2],
        _now: Timestamp,
    ) -> Result<(), InvalidCertificate> {
        Ok(())
    }
}

/// Why visitors would reject the certificate in a secret.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidCertificate(pub String);

/// The status and the body of a response, or the reason why there is none.
pub type ProviderResponse = std::io::Result<(u16, Vec<u8>)>;

/// Calls OpenID providers.
pub trait ProviderCalls: Send + Sync + 'static {
    /// Sends a GET, or a POST with a form, and follows no redirect. `ca` is PEM, or empty for the machine's CAs.
    fn call(
        &self,
        url: &str,
        ca: &str,
        authorization: Option<String>,
        form: Option<String>,
    ) -> BoxFuture<'static, ProviderResponse>;
}
