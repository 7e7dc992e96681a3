//! The reasons for which only a server stops, and its own steps of stopping.

use std::{sync::Arc, time::Duration};

use capstan_raft_store::handle::ClusterHandle;
use futures::future::{Fuse, FusedFuture};
use tokio::{sync::watch, task::JoinHandle, time::sleep};

use super::stopping::Role;
use crate::{
    config::telemetry,
    server::{
        ExitReason,
        error::ServerError,
        health::Health,
        open_node::{OpenNode, removal},
        shutdown::{leave, lost},
    },
};

/// Longer than the time for which the leader still sends its log to a removed node.
const REMOVAL_WAIT: Duration = Duration::from_secs(15);

/// The parts of a server that it stops at shutdown.
pub(crate) struct Server {
    pub(crate) node: OpenNode,
    pub(crate) health: Arc<Health>,
    /// Ends `http` once it has the value true.
    pub(crate) stop_http: watch::Sender<bool>,
    /// The task that serves callers.
    pub(crate) http: Fuse<JoinHandle<Result<(), ServerError>>>,
}

impl Role for Server {
    async fn ended(&mut self) -> Result<ExitReason, ServerError> {
        let cluster = &self.node.cluster;
        tokio::select! {
            () = cluster.removed() => Ok(ExitReason::Removed),
            reason = refused_as_removed(cluster) => Err(ServerError::Refused { reason }),
            // The incarnation of a removed node counts as lost too, but must not restart.
            () = lost::declared(cluster.clone()) => match removal(cluster) {
                Some(_) => Ok(ExitReason::Removed),
                None => Ok(ExitReason::Lost),
            },
            Ok(Err(error)) = &mut self.http => Err(error),
        }
    }

    fn keeps_instances(&self) -> bool {
        self.node.keeps_instances()
    }

    async fn hand_over(&self, restarts: bool) {
        leave::as_server(&self.node.cluster, restarts).await;
    }

    fn drain(&self) {
        self.health.drain();
    }

    /// Tells the HTTP server to accept no more connections. The returned future waits until its task has ended.
    fn close_api(&mut self) -> impl Future<Output = ()> {
        self.stop_http.send_replace(true);
        async {
            if !self.http.is_terminated() {
                // A panic of this task changes nothing here.
                let _ = (&mut self.http).await;
            }
        }
    }

    async fn disconnect(&mut self) {
        telemetry::expect_raft_stop();
        self.node.cluster.shutdown().await;
    }
}

/// Waits until another member has refused this node as removed, and returns its reason. It returns late, so
/// that the node can first find its removal in its own log, and end without an error.
async fn refused_as_removed(cluster: &ClusterHandle) -> String {
    let reason = cluster.refused_as_removed().await;
    sleep(REMOVAL_WAIT).await;
    reason
}
