//! Proposes the first name of this server. See [`capstan_model::cluster::labels`].

use std::sync::Arc;

use capstan_model::{
    cluster::workers::WorkersCommand,
    machine::{command::Command, versions},
};
use capstan_raft_store::handle::ClusterHandle;

use super::leader::proposals;

/// Proposes `wanted` as the name of this server. Returns once it has a name, or the store has stopped.
pub(super) async fn propose(cluster: ClusterHandle, wanted: Arc<str>) {
    let mut changes = cluster.watch_nodes();
    let node = cluster.node_id();
    loop {
        // `None` while the cluster cannot take a name for this node.
        let needs_name = {
            let view = cluster.view();
            let state = view.state();
            let can_be_named = state.allows(versions::V4) && state.is_known(node);
            can_be_named.then(|| state.needs_name(node, &wanted))
        };
        match needs_name {
            Some(false) => return,
            Some(true) => {
                let name = Command::Workers(WorkersCommand::NameServer { node, name: wanted.clone() });
                proposals::commit(&cluster, vec![name], "the name of this node").await;
            }
            None => {
                let has_store_stopped = changes.changed().await.is_err();
                if has_store_stopped {
                    return;
                }
            }
        }
    }
}
