//! The messages between a worker and a gateway.
//!
//! The worker begins with [`FromWorker::Hello`], and then sends only heartbeats until the first one is
//! acknowledged. From then on it gets its assignment, and each side may send requests to the other.
//! Heartbeats, acknowledgements and [`ToWorker::Closed`] overtake other messages, which keep their order.
//!
//! Messages use [`capstan_model::machine::encoding`]. Released bytes never change: new variants go at the end, and a
//! gateway sends only those that [`Hello::newest`] allows.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_api::ports::SecretError;
use capstan_model::{
    blobs::BlobError,
    forwarding::{OutputOrigin, ResourceAttributes},
    ids::{DiskId, Incarnation},
    placement::assignment::{Assignment, Difference, HostReport},
    processes::lrp::endpoints::EndpointTable,
    secrets::SecretName,
    time::Timestamp,
};
use capstan_raft_store::{
    peer::{KnownPeer, NodeFacts},
    timing::WorkerTiming,
};
use serde::{Deserialize, Serialize};

use super::forwarding::ForwardingReport;
use crate::net::{
    blobs::{BlobCall, BlobReply},
    link::ReportOutcome,
};

/// The most requests of a worker that await their responses.
pub const REQUESTS_MAX: usize = 32;
/// The most calls to a worker that await their replies.
pub const CALLS_MAX: usize = 256;
/// The largest message of a worker. The statuses of all its tries must fit.
pub const FROM_WORKER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The largest message of a gateway: an assignment.
pub const TO_WORKER_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// The release of this binary.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// A message from a worker to the gateway of the server that it is connected to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum FromWorker {
    Hello(Box<Hello>, Heartbeat),
    Heartbeat(Heartbeat),
    /// Its response has the same id.
    Request(u64, Box<Request>),
    /// Follows the [`ToWorker::Call`] with this id: a reply of [`crate::net::calls`], or why there is none.
    Reply(u64, Result<NumberedPayload, String>),
}

/// A message from a server's gateway to a connected worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ToWorker {
    /// The leader has recorded a heartbeat.
    Acknowledged(Acknowledgement),
    /// The last message of a connection.
    Closed(Closure),
    /// Replaces the list of servers.
    Servers(Vec<KnownPeer>),
    /// Replaces the assignment, unless [`Hello::hash`] shows that the worker has it.
    Assignment(Box<Assignment>),
    Difference(Box<Difference>),
    Response(u64, Box<Response>),
    /// A request of [`crate::net::calls`], with an id and the time for which its caller waits.
    Call(u64, NumberedPayload, Duration),
}

/// The fields of a [`capstan_raft_store::peer::Opaque`].
pub type NumberedPayload = (u32, Bytes);

/// The handshake in which a worker introduces itself to a server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Hello {
    pub incarnation: Incarnation,
    pub disk: DiskId,
    pub facts: NodeFacts,
    /// The newest cluster version that its binary knows.
    pub newest: u32,
    /// Its [`RELEASE`].
    pub release: Arc<str>,
    /// The index of its assignment. It accepts no older one.
    pub index: u64,
    /// The hash of its assignment.
    pub hash: u128,
}

/// A worker's periodic liveness message, which renews its lease once it is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// On the worker's monotonic clock.
    pub sent: Duration,
    /// Whether the worker has a problem. Its log has the reason.
    pub has_alarm: bool,
}

/// The confirmation to a worker that the leader has recorded its heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// That of the heartbeat. The lease counts from this moment.
    pub sent: Duration,
    /// The times by which the leader judges. They replace those of the worker.
    pub timing: WorkerTiming,
    /// The wall clock of the server.
    pub wall: Timestamp,
    /// The number of workers. The more there are, the wider they spread their attempts to reconnect.
    pub workers: u32,
}

/// An RPC from a worker to its server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Request {
    Report(HostReport),
    Secret(SecretName),
    /// The endpoints of a name.
    Endpoints(String),
    /// Since version 5.
    Blob(BlobCall),
    /// Since version 7, as the next one.
    DescribeOutput(Vec<OutputOrigin>),
    ReportForwarding(ForwardingReport),
}

/// A server's reply to an RPC from a worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// With the log index of the decision. An assignment with that index comes before it.
    Reported(ReportOutcome, u64),
    Secret(Result<Vec<u8>, SecretError>),
    /// It has at most the name that was requested.
    Endpoints(EndpointTable),
    /// Another attempt may succeed. A report may have been committed nevertheless.
    Failed(String),
    Blob(Result<BlobReply, BlobError>),
    /// One for each origin.
    Described(Vec<ResourceAttributes>),
    Noted,
}

/// Why a server's gateway closes the connection of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Closure {
    /// The worker should try another server.
    #[error("{0}")]
    Retry(String),
    /// The other incarnation may have ended a moment ago, so the worker tries again for a while.
    #[error(
        "another process is connected as this worker, so its data directory is a copy\n\
         next: delete the copy, and join this machine with a token"
    )]
    Duplicate,
    #[error("the cluster has declared this incarnation lost")]
    Lost,
    #[error("the cluster has removed this worker, or does not know its key")]
    Revoked,
    /// Every server would refuse the worker.
    #[error("{0}")]
    Refused(String),
}
