//! The connection between the actors that run work and the cluster.
//!
//! They read an [`Assignment`] and send [`HostReport`]s. [`ServerLink`] serves both from the state of this node. A
//! worker gets both through its gateway.

mod cell_inputs;
mod server;

use std::{sync::Arc, time::Duration};

use capstan_api::ports::SecretError;
use capstan_model::{
    blobs::BlobError,
    ids::Incarnation,
    machine::rejection::Rejection,
    placement::assignment::{Assignment, ForeignReport, HostReport, Networks},
    processes::lrp::network_policy::NetworkPolicy,
    secrets::SecretName,
};
use capstan_raft_store::handle::ProposeError;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub(crate) use self::cell_inputs::CellInputs;
pub use self::server::{ServerLink, propose};
use crate::net::blobs::{BlobCall, BlobCaller, BlobReply};

/// The interface between the actors that run work and the cluster.
pub trait Link: Send + Sync {
    fn incarnation(&self) -> Incarnation;

    /// The newest assignment. It never goes back.
    fn assignment(&self) -> Arc<Assignment>;

    /// Changes when the assignment or the networks may have changed. The value is a log index.
    fn changes(&self) -> watch::Receiver<u64>;

    /// The networks that containers on this machine may call.
    fn networks(&self) -> Networks {
        self.assignment().networks.clone()
    }

    /// What the launchers on this machine enforce; `None` before cluster version 7.
    fn network_policy(&self) -> Option<Arc<NetworkPolicy>> {
        self.assignment().policy.clone()
    }

    /// One attempt. It succeeds when the report is committed or refused, and [`Self::assignment`] has reached that
    /// log index. Otherwise a cell would forget an ended task, still find it assigned, and start it again.
    fn report(&self, report: HostReport) -> BoxFuture<'static, Result<ReportOutcome, LinkError>>;

    /// The value of a secret. A worker gets only those that its assignment names, and keeps none.
    fn secret(&self, name: SecretName) -> BoxFuture<'static, Result<Vec<u8>, SecretError>>;

    /// One attempt at a call to the blob store. A worker may use only the blobs of its assignment.
    fn blob(&self, call: BlobCall) -> BoxFuture<'static, Result<BlobReply, BlobError>>;
}

/// For uploads and downloads.
pub fn blob_caller(link: Arc<dyn Link>) -> BlobCaller {
    Arc::new(move |call| link.blob(call))
}

/// The final result of a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportOutcome {
    Accepted,
    /// Apply or the gateway has refused it, usually because the work is over.
    Rejected(Rejection),
    /// It did not enter the log.
    Foreign(ForeignReport),
}

/// Why a report or another request has no known result. Sending it again is safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("no leader took the report within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("no server responds")]
    NoServer,
    #[error("the connection to the server has ended")]
    Disconnected,
    /// The message of the server.
    #[error("{0}")]
    Failed(String),
    #[error("the response of the server does not fit the request")]
    Unexpected,
}

impl ReportOutcome {
    /// The reason for a refusal.
    pub fn refusal(&self) -> Option<String> {
        match self {
            Self::Accepted => None,
            Self::Rejected(rejection) => Some(rejection.to_string()),
            Self::Foreign(foreign) => Some(foreign.to_string()),
        }
    }
}
