//! A node with an open store.

use std::{io, sync::Arc};

use capstan_model::{
    members::{self, Removed},
    versions::{self, Wish},
};
use capstan_raft_store::handle::ClusterHandle;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::{cell::make_cell, error::ServerError, joining::Member};
use crate::{
    cell::CellTools,
    config::{Config, Start},
    executor::host::HostExecutor,
    images::Images,
    jobs::JobTypes,
    peer_net::PeerNet,
    tls::NodeKey,
};

/// The parts of a node that most other modules use.
pub(super) struct OpenNode {
    pub(super) config: Config,
    pub(super) member: Member,
    pub(super) key: Arc<NodeKey>,
    pub(super) job_types: JobTypes,
    pub(super) executor: Arc<HostExecutor>,
    /// `None` without `cell.images`.
    pub(super) images: Option<Arc<Images>>,
    pub(super) net: PeerNet,
    pub(super) cluster: ClusterHandle,
}

impl OpenNode {
    /// Refuses a node that was removed from its cluster, and a configured voter that would serve other
    /// machines without authentication.
    pub(super) fn may_start(&self) -> Result<(), ServerError> {
        let Self { config, cluster: handle, .. } = self;
        if let Some(removed) = removal(handle) {
            let (node, cluster, data) = (handle.node_id(), handle.cluster_id(), config.data.clone());
            return Err(ServerError::Removed { node, cluster, removed: Box::new(removed), data });
        }
        // A node that has joined a cluster may not know the rules for callers yet: see `callers`.
        let is_exposed = config.http_needs_auth && config.me().is_some();
        if is_exposed && !handle.view().state().auth.policy().required {
            return Err(ServerError::Unguarded { address: config.http_listen });
        }
        Ok(())
    }

    /// Lets the cluster version rise at once if this node founds the cluster. The nodes of a new cluster have
    /// no older program to go back to.
    pub(super) fn raise_version_if_founding(&self) -> Result<(), ServerError> {
        if !self.founds() {
            return Ok(());
        }
        let stored = self.cluster.set_wish(Wish::Now);
        stored.map_err(|source| ServerError::Data { path: self.config.data.clone(), source })
    }

    /// Whether this node founds its cluster, alone or as the first of the configured voters.
    fn founds(&self) -> bool {
        let Self { config, cluster, .. } = self;
        let is_first = config.founders().into_iter().min() == Some(cluster.node_id());
        matches!(config.start, Start::Found | Start::Restore(_)) || is_first && cluster.cluster_id().is_none()
    }

    /// Ends the processes of earlier incarnations, and makes the machine ready for those of this one. Returns
    /// the tools of the cell, if the node is one. The cell gets the instances that a guardian service has
    /// kept.
    pub(super) async fn begin_incarnation(&self) -> Result<Option<CellTools>, ServerError> {
        let Self { config, member, executor, cluster, .. } = self;
        if !executor.is_service() {
            end_earlier_processes(config).await?;
        }
        let keeps = self.keeps_instances();
        executor.begin_with(cluster.incarnation(), keeps).await?;
        if !config.settings.cell.enabled {
            return Ok(None);
        }
        let kept = if keeps { executor.instances().kept().await? } else { Vec::new() };
        let address = config.cell_address.as_ref().unwrap_or(&member.host);
        make_cell(self, address, kept).await.map(Some)
    }

    /// Whether the next incarnation of this node takes over the instances and tasks of this one.
    pub(super) fn keeps_instances(&self) -> bool {
        let Self { config, executor, cluster, .. } = self;
        executor.is_service()
            && config.settings.cell.enabled
            && cluster.view().state().allows(versions::UPDATES)
    }

    pub(super) fn log_opened(&self) {
        let cluster = self.cluster.cluster_id().map(|cluster| cluster.to_string());
        let applied = self.cluster.view().index();
        info!(incarnation = %self.cluster.incarnation(), cluster, applied, "opened the store");
    }
}

/// The removal of this node, if its state has one.
pub(super) fn removal(cluster: &ClusterHandle) -> Option<Removed> {
    match cluster.view().state().members.get(cluster.node_id())? {
        members::Member::Removed(removed) => Some(removed.clone()),
        members::Member::Present(_) => None,
    }
}

async fn end_earlier_processes(config: &Config) -> Result<(), ServerError> {
    let data = config.data.clone();
    let cleared = spawn_blocking(move || capstan_guardian::clean_up(&data))
        .await
        .map_err(io::Error::other)
        .flatten()
        .map_err(ServerError::EarlierProcesses)?;
    if cleared.killed > 0 || cleared.waited {
        warn!(killed = cleared.killed, waited = cleared.waited, "ended processes of an earlier incarnation");
    }
    Ok(())
}
