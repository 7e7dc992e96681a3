//! The reasons why a node takes no new requests.

use std::time::Duration;

/// The usual time until the cluster admits a new incarnation.
const ADMITTED_AFTER: Duration = Duration::from_secs(1);

/// The longest time that a node takes to stop, without the grace time of its instances.
const STOPPED_AFTER: Duration = Duration::from_secs(35);

/// The wait after a refusal by a drained node, which only an operator can undrain.
const REPOLL_AFTER: Duration = Duration::from_secs(60);

/// Why this node accepts no new workflow requests, although other nodes may.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClosedReason {
    #[error("this node is stopping and takes no new requests: send the request to another node")]
    Stopping,
    #[error(
        "node {0} is drained and takes no new requests: send the request to another node, or run \
         capstan node undrain {0}"
    )]
    Drained(String),
    /// The cluster was restored from a backup. All nodes are drained until its release.
    #[error(
        "this cluster was restored from a backup and takes no new requests yet: run capstan cluster release"
    )]
    Held,
    /// The state still has the previous incarnation, which was stopping.
    #[error(
        "this node has just started, and the cluster has not admitted it yet: send the request again, or to \
         another node"
    )]
    Starting,
}

impl ClosedReason {
    /// The time after which the caller may try this node again.
    pub(crate) fn retry_after(&self) -> Duration {
        match self {
            Self::Stopping => STOPPED_AFTER,
            Self::Drained(_) | Self::Held => REPOLL_AFTER,
            Self::Starting => ADMITTED_AFTER,
        }
    }
}
