//! The connection of a worker to the cluster: the other end of [`crate::net::gateway`].
//!
//! [`WorkerLink`] is what the actors see. [`Connection`] keeps it up to date through any server.
//!
//! * `reconnect`: chooses servers and dials them. `session`: one connection.
//! * `endpoints`: the cache for DNS.

mod endpoints;
mod reconnect;
mod session;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use capstan_api::ports::SecretError;
use capstan_model::{
    blobs::BlobError,
    cluster::members::KeyHash,
    forwarding::{OutputOrigin, ResourceAttributes},
    ids::{DiskId, Incarnation},
    placement::assignment::{Assignment, HostReport},
    secrets::SecretName,
};
use capstan_raft_store::{
    peer::{KnownPeer, NodeFacts, Opaque, PeerReply, progress},
    ports::{Clock, Entropy},
    timing::{Timing, WorkerTiming},
};
use futures::future::{BoxFuture, FutureExt};
use tokio::{
    sync::{Semaphore, mpsc, oneshot, watch},
    time::Instant,
};

use self::endpoints::Cache;
use crate::net::gateway::forwarding::ForwardingReport;
use crate::net::{
    blobs::{BlobCall, BlobReply},
    gateway::{
        Stream,
        protocol::{Request, Response},
    },
    link::{Link, LinkError, ReportOutcome},
};

/// The time limit of a request without progress, including the wait for a connection. A gateway proposes for 10 s.
const REQUEST_MAX: Duration = Duration::from_secs(15);
/// The calls about blobs in flight. Reports wait behind their chunks; heartbeats overtake them.
const BLOB_CALLS: usize = 3;

/// A connection, and the key that its other end has proved.
pub type ProvenStream = (Box<dyn Stream>, KeyHash);

/// Opens connections to servers.
pub trait Dialer: Send + Sync + 'static {
    /// Connects to `host:port`. The caller limits the time, and checks the key.
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<ProvenStream>>;
}

/// Serves the RPCs that servers send to a worker, which [`crate::net::calls`] lists.
pub type CallHandler = Arc<dyn Fn(Opaque) -> BoxFuture<'static, PeerReply> + Send + Sync>;

/// The dependencies of a worker's connection.
pub struct WorkerParts {
    pub dialer: Arc<dyn Dialer>,
    pub incarnation: Incarnation,
    pub disk: DiskId,
    /// Its addresses may be empty.
    pub facts: NodeFacts,
    /// The newest cluster version that this binary knows.
    pub newest: u32,
    /// The worker trusts only these keys, until one of these servers sends a newer list.
    pub servers: Vec<KnownPeer>,
    /// Further `host:port` at which any of the servers may listen: those of the token.
    pub seeds: Vec<String>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    /// It counts until a server has sent its own.
    pub timing: Timing,
}

/// Why an incarnation cannot connect any more.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DisconnectReason {
    /// The worker needs a new incarnation.
    #[error("the cluster has declared this incarnation lost")]
    Lost,
    #[error("the cluster has removed this worker, or does not know its key")]
    Revoked,
    #[error("{reason}")]
    Refused { reason: String },
}

/// A worker's link to the cluster. Cheap to clone.
#[derive(Clone)]
pub struct WorkerLink(Arc<ConnectionState>);

struct ConnectionState {
    incarnation: Incarnation,
    assignment: watch::Sender<Arc<Assignment>>,
    changes: watch::Sender<u64>,
    lease: watch::Sender<Option<Duration>>,
    servers: watch::Sender<Vec<KnownPeer>>,
    is_connected: watch::Sender<bool>,
    has_alarm: AtomicBool,
    /// When a piece of a large message was last sent or received. Responses wait behind such messages.
    last_piece: watch::Sender<Option<Instant>>,
    requests: mpsc::Sender<(Box<Request>, Responder)>,
    endpoints: Cache,
    blob_calls: Semaphore,
}

type Responder = oneshot::Sender<Box<Response>>;

/// The background task that keeps a worker connected to a server; see [`Connection::run`].
pub struct Connection {
    shared: Arc<ConnectionState>,
    parts: WorkerParts,
    requests: mpsc::Receiver<(Box<Request>, Responder)>,
    /// From the last acknowledgement, like the next two fields.
    timing: WorkerTiming,
    workers: u32,
    has_skew: bool,
}

impl WorkerLink {
    /// A link with an empty assignment and no lease.
    pub fn new(parts: WorkerParts) -> (Self, Connection) {
        let (requests, requested) = mpsc::channel(1);
        let shared = Arc::new(ConnectionState {
            incarnation: parts.incarnation,
            assignment: watch::Sender::default(),
            changes: watch::Sender::new(0),
            lease: watch::Sender::new(None),
            servers: watch::Sender::new(parts.servers.clone()),
            is_connected: watch::Sender::new(false),
            has_alarm: AtomicBool::new(false),
            last_piece: watch::Sender::new(None),
            requests,
            endpoints: Cache::default(),
            blob_calls: Semaphore::new(BLOB_CALLS),
        });
        let link = Self(Arc::clone(&shared));
        let timing = parts.timing.workers();
        (link, Connection { shared, parts, requests: requested, timing, workers: 0, has_skew: false })
    }

    /// The moment (on [`Clock::monotonic`]) until which this worker may run jobs; `None` before the first
    /// acknowledged heartbeat.
    pub fn lease(&self) -> watch::Receiver<Option<Duration>> {
        self.0.lease.subscribe()
    }

    /// Follows the list of servers, which the worker needs for its next start.
    pub fn servers(&self) -> watch::Receiver<Vec<KnownPeer>> {
        self.0.servers.subscribe()
    }

    /// Follows whether a server acknowledges this worker and has sent its assignment.
    pub fn is_connected(&self) -> watch::Receiver<bool> {
        self.0.is_connected.subscribe()
    }

    /// Tells the leader whether this worker has a problem. The caller logs the reason.
    pub fn set_alarm(&self, has_alarm: bool) {
        self.0.has_alarm.store(has_alarm, Ordering::Relaxed);
    }

    /// Asks the server for the resource attributes under which the log lines of each origin are forwarded.
    pub(crate) async fn describe_output(
        self,
        origins: Vec<OutputOrigin>,
    ) -> Result<Vec<ResourceAttributes>, LinkError> {
        match self.request(Request::DescribeOutput(origins)).await? {
            Response::Described(attributes) => Ok(attributes),
            _ => Err(LinkError::Unexpected),
        }
    }

    pub(crate) async fn report_forwarding(self, report: ForwardingReport) {
        if let Err(error) = self.request(Request::ReportForwarding(report)).await {
            tracing::debug!(%error, "cannot report on the forwarding of logs");
        }
    }

    /// Sends a request over the current or the next connection, and waits for its response. Fails after [`REQUEST_MAX`]
    /// without progress.
    async fn request(self, request: Request) -> Result<Response, LinkError> {
        let request = Box::new(request);
        let responded = async {
            let (responder, response) = oneshot::channel();
            if self.0.requests.send((request, responder)).await.is_err() {
                // The incarnation is over. Callers must not repeat their requests in a busy loop.
                return std::future::pending().await;
            }
            response.await.map_err(|_dropped| LinkError::Disconnected)
        };
        let response = progress::timeout(REQUEST_MAX, || *self.0.last_piece.borrow(), responded).await;
        match *response.unwrap_or(Err(LinkError::NoServer))? {
            Response::Failed(reason) => Err(LinkError::Failed(reason)),
            response => Ok(response),
        }
    }
}

impl Link for WorkerLink {
    fn incarnation(&self) -> Incarnation {
        self.0.incarnation
    }

    fn assignment(&self) -> Arc<Assignment> {
        Arc::clone(&self.0.assignment.borrow())
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    fn report(&self, report: HostReport) -> BoxFuture<'static, Result<ReportOutcome, LinkError>> {
        let link = self.clone();
        async move {
            match link.clone().request(Request::Report(report)).await? {
                // The gateway sends the assignment with the effect of the report before the response.
                Response::Reported(reported, index) if link.assignment().index >= index => Ok(reported),
                _ => Err(LinkError::Unexpected),
            }
        }
        .boxed()
    }

    fn secret(&self, name: SecretName) -> BoxFuture<'static, Result<Vec<u8>, SecretError>> {
        let read = |response: Result<_, LinkError>| match response {
            Ok(Response::Secret(value)) => value,
            other => Err(SecretError::NoKey(other.err().unwrap_or(LinkError::Unexpected).to_string())),
        };
        self.clone().request(Request::Secret(name)).map(read).boxed()
    }

    fn blob(&self, call: BlobCall) -> BoxFuture<'static, Result<BlobReply, BlobError>> {
        let link = self.clone();
        async move {
            let _permit = link.0.blob_calls.acquire().await;
            match link.clone().request(Request::Blob(call)).await {
                Ok(Response::Blob(reply)) => reply,
                other => Err(BlobError::unavailable(other.err().unwrap_or(LinkError::Unexpected))),
            }
        }
        .boxed()
    }
}
