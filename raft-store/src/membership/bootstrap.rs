//! The first start of a cluster.
//!
//! The voter with the lowest id generates the cluster's id and initialises Raft, but only after *every*
//! configured voter has responded that its data directory is empty: a voter that lost its disk must not found
//! a second cluster beside the first.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_model::{
    ids::{ClusterId, NodeId},
    machine::command::Command,
};
use openraft::EmptyNode;

use crate::{
    cluster::NodeCore,
    handle::{ClusterHandle, ProposeError, ProposeOptions},
    peer::{Channel, PeerReply, PeerRequest, Transport, network},
    ports::{Entropy, FatalSink},
    type_config::Raft,
};

/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The time limit for a response of a voter.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Attempts between two log lines about a voter that does not respond.
const ATTEMPTS_PER_LOG_LINE: u32 = 100;

/// The task that bootstraps a new cluster.
pub(crate) struct Bootstrap {
    pub(crate) node: NodeId,
    pub(crate) voters: Vec<NodeId>,
    pub(crate) raft: Raft,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) handle: ClusterHandle,
}

/// Writes the cluster's id into the data directory once it is known.
pub(crate) async fn remember_cluster(shared: Arc<NodeCore>, fatal: Arc<dyn FatalSink>) {
    let mut applied = shared.publisher.watch();
    loop {
        if let Some(cluster) = shared.publisher.view().state().cluster {
            if let Err(error) = shared.store.identity().set_cluster(cluster.id) {
                fatal.fatal(&format!("cannot record the id of the cluster: {error}"));
            }
            return;
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

impl Bootstrap {
    /// Bootstraps the cluster if this node has the lowest id, and commits the cluster's id if it has none.
    pub(crate) async fn run(self) {
        let initialized = match self.raft.is_initialized().await {
            Ok(initialized) => initialized,
            Err(error) => return tracing::error!(%error, "raft stopped before the cluster was bootstrapped"),
        };
        if self.voters.iter().min() != Some(&self.node) {
            return;
        }
        if !initialized {
            if !self.every_voter_is_empty().await {
                return;
            }
            let members: BTreeMap<u64, EmptyNode> =
                self.voters.iter().map(|voter| (voter.0, EmptyNode::default())).collect();
            if let Err(error) = self.raft.initialize(members).await {
                // No other node bootstraps a cluster. A restart between the two steps ends here.
                return tracing::warn!(%error, "raft was not initialised");
            }
        }
        self.commit_cluster_id().await;
    }

    /// Waits until every other voter has responded that its data directory is empty. Returns `false` if one holds
    /// the data of a cluster, or if this node's Raft is initialised or stops meanwhile.
    async fn every_voter_is_empty(&self) -> bool {
        for voter in self.voters.iter().copied().filter(|voter| *voter != self.node) {
            let mut attempts = 0_u32;
            loop {
                attempts += 1;
                let call =
                    self.transport.call(voter, Channel::Heartbeat, PeerRequest::IsEmpty, RESPONSE_TIMEOUT);
                match call.await {
                    Ok(PeerReply::IsEmpty(true)) => break,
                    Ok(PeerReply::IsEmpty(false)) => {
                        tracing::error!(
                            voter = voter.0,
                            "not bootstrapping a cluster: voter {voter} holds the data of one. If this \
                             node lost its disk, give it a new node id; if not, empty the data \
                             directory of voter {voter}"
                        );
                        return false;
                    }
                    response => {
                        if attempts % ATTEMPTS_PER_LOG_LINE == 1 {
                            let reason = match &response {
                                Ok(other) => network::unexpected(other),
                                Err(error) => error.to_string(),
                            };
                            tracing::info!(
                                voter = voter.0,
                                reason,
                                "waiting for a configured voter before bootstrapping the cluster"
                            );
                        }
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                }
                // An error means that Raft has stopped, which also ends the bootstrap.
                if self.raft.is_initialized().await.unwrap_or(true) {
                    return false;
                }
            }
        }
        true
    }

    /// Proposes a random id for the cluster, and retries until the cluster has one or the node shuts down. Apply
    /// refuses all ids but the first.
    async fn commit_cluster_id(&self) {
        let cluster = ClusterId(self.entropy.u128());
        while self.handle.cluster_id().is_none() {
            let command = Command::FoundCluster { cluster };
            match self.handle.propose(command, ProposeOptions::progress()).await {
                Ok(_) | Err(ProposeError::ShuttingDown) => return,
                Err(error) => tracing::debug!(%error, "the cluster's id is not committed yet"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
