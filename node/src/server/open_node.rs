//! A server with an open store.

use std::sync::Arc;

use capstan_model::{
    cluster::members::{self, RemovedMember},
    machine::versions::{self, UpgradeChoice},
};
use capstan_raft_store::handle::ClusterHandle;
use tracing::info;

use super::{error::ServerError, startup::joining::Member, work_parts::Host};
use crate::{
    config::{Config, Start},
    net::{peer::PeerNet, tls::NodeKey},
};

/// The parts of a node that most other modules use.
pub(super) struct OpenNode {
    pub(super) config: Config,
    pub(super) member: Member,
    pub(super) key: Arc<NodeKey>,
    pub(super) host: Host,
    pub(super) net: PeerNet,
    pub(super) cluster: ClusterHandle,
    /// Whether the store belonged to no cluster when it was opened.
    pub(super) is_new: bool,
}

impl OpenNode {
    /// Refuses a node that was removed from its cluster, and a configured voter that would serve other
    /// machines without authentication.
    pub(super) fn may_start(&self) -> Result<(), ServerError> {
        let Self { config, cluster: handle, .. } = self;
        if let Some(removed) = removal(handle) {
            let node = handle.node_id();
            let cluster = handle.cluster_id();
            let data = config.data.clone();
            return Err(ServerError::Removed { node, cluster, removed: Box::new(removed), data });
        }
        // A node that has joined a cluster may not know the rules for callers yet: `ServeCondition` checks it later.
        let is_exposed = config.http_needs_auth && config.me().is_some();
        if is_exposed && !handle.view().state().auth.policy().required {
            return Err(ServerError::Unguarded { address: config.http_listen });
        }
        Ok(())
    }

    /// Lets the cluster version rise at once if this node bootstraps the cluster. The nodes of a new cluster have
    /// no older binary to go back to.
    pub(super) fn raise_version_if_bootstrapping(&self) -> Result<(), ServerError> {
        if !self.bootstraps_cluster() {
            return Ok(());
        }
        let stored = self.cluster.set_choice(UpgradeChoice::Now);
        stored.map_err(ServerError::data(&self.config.data))
    }

    /// Whether this node bootstraps its cluster, alone or as the first of the configured voters.
    fn bootstraps_cluster(&self) -> bool {
        let Self { config, cluster, .. } = self;
        let is_first = config.founders().into_iter().min() == Some(cluster.node_id());
        let bootstraps_alone = matches!(config.start, Start::Found | Start::Restore(_));
        let bootstraps_as_voter = is_first && self.is_new;
        bootstraps_alone || bootstraps_as_voter
    }

    /// Whether the next incarnation of this node takes over the steps, instances and tasks of this one.
    pub(super) fn keeps_instances(&self) -> bool {
        self.host.executor.is_service() && self.cluster.view().state().allows(versions::UPDATES)
    }

    pub(super) fn log_opened(&self) {
        let cluster = self.cluster.cluster_id().map(|cluster| cluster.to_string());
        let applied = self.cluster.view().index();
        info!(incarnation = %self.cluster.incarnation(), cluster, applied, "opened the store");
    }
}

/// The removal of this node, if its state has one.
pub(super) fn removal(cluster: &ClusterHandle) -> Option<RemovedMember> {
    match cluster.view().state().members.get(cluster.node_id())? {
        members::Member::Removed(removed) => Some(removed.clone()),
        members::Member::Present(_) => None,
    }
}
