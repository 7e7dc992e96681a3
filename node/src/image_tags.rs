//! The digests of image tags: resolved by this node if it runs images, or else with a call to one that does.

use std::sync::Arc;

use capstan_api::ports::{ImageTags, ResolveError};
use capstan_model::ids::NodeId;
use capstan_raft_store::{handle::ClusterHandle, peer::Transport};
use capstan_types::{IMAGE_SCHEME, cluster::RESOLVE_TIME_MAX};
use futures::future::{BoxFuture, FutureExt, ready};

use crate::{cell::Drivers, peer_calls::RESOLVE_IMAGE};

#[derive(Clone)]
pub struct TagResolver {
    pub cluster: ClusterHandle,
    /// `None` if the node is no cell.
    pub drivers: Option<Arc<dyn Drivers>>,
    pub transport: Arc<dyn Transport>,
}

impl TagResolver {
    /// Asks the registry, with the logins of this node.
    pub fn of_this_node(&self, image: String) -> BoxFuture<'static, Result<String, ResolveError>> {
        match &self.drivers {
            Some(drivers) => drivers.resolve_image(image),
            None => ready(Err(ResolveError::NoCell)).boxed(),
        }
    }

    /// The live cells with images, this node first. Only releases that know the call announce images.
    fn cells(&self) -> Vec<NodeId> {
        let view = self.cluster.view();
        let cells = view.state().lrps.cells().filter(|(_, cell)| {
            !cell.silent && cell.rootfs.schemes.iter().any(|scheme| &**scheme == IMAGE_SCHEME)
        });
        let mut nodes: Vec<NodeId> = cells.map(|(node, _)| node).collect();
        nodes.sort_by_key(|node| *node != self.cluster.node_id());
        nodes
    }

    /// Whether a cell with images is silent, or its node is restarting.
    fn awaits_cell(&self) -> bool {
        let view = self.cluster.view();
        let state = view.state();
        state
            .nodes
            .keys()
            .filter_map(|node| state.lrps.cell_on(*node))
            .any(|cell| cell.rootfs.runs_images() && (cell.silent || state.lrps.is_away(cell.incarnation)))
    }

    /// The first cell that responds decides.
    async fn ask_cells(self, image: String) -> Result<String, ResolveError> {
        // Otherwise the bare tag would be stored, and an unchanged manifest would restart its instances.
        let mut error = if self.awaits_cell() {
            ResolveError::Unreachable("no cell that runs images is reachable".to_owned())
        } else {
            ResolveError::NoCell
        };
        for node in self.cells() {
            let reply = if node == self.cluster.node_id() {
                Ok(self.of_this_node(image.clone()).await)
            } else {
                RESOLVE_IMAGE.call(&*self.transport, node, &image, RESOLVE_TIME_MAX).await
            };
            match reply {
                // It has restarted without images.
                Ok(Err(ResolveError::NoCell)) => {}
                Ok(resolved) => return resolved,
                Err(reason) => {
                    error = ResolveError::Unreachable(format!("node {node} does not respond: {reason}"));
                }
            }
        }
        Err(error)
    }
}

impl ImageTags for TagResolver {
    fn resolve(&self, image: String) -> BoxFuture<'static, Result<String, ResolveError>> {
        self.clone().ask_cells(image).boxed()
    }
}
