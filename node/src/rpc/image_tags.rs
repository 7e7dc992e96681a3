//! The digests of image tags: resolved by this node if it runs images, or else with a call to one that does.

use std::sync::Arc;

use capstan_api::ports::{BlobTransfers, ImageTags, ResolveError};
use capstan_model::{
    blobs::{BlobError, ImageId},
    ids::NodeId,
    machine::{state::State, versions},
    processes::lrp::cell::Cell,
};
use capstan_raft_store::{handle::ClusterHandle, peer::Transport};
use capstan_types::cluster::{ImageDefaults, RESOLVE_TIME_MAX};
use futures::{
    TryStreamExt,
    future::{BoxFuture, FutureExt, ready},
};

use crate::{
    net::{
        blobs::BlobStore,
        calls::{INSPECT_IMAGE, PeerCall, RESOLVE_IMAGE},
    },
    work::{cell::Drivers, images::ImageQuery},
};

/// The most workers that are asked for one tag, each after the other has failed.
const WORKERS_ASKED_MAX: usize = 3;

impl ImageQuery {
    pub(crate) fn rpc(self) -> &'static PeerCall<String, Result<String, ResolveError>> {
        match self {
            Self::Digest => &RESOLVE_IMAGE,
            Self::Defaults => &INSPECT_IMAGE,
        }
    }
}

/// Resolves image tags to digests, on this node or by an RPC to one that runs images.
#[derive(Clone)]
pub struct TagResolver {
    pub cluster: ClusterHandle,
    pub blobs: BlobStore,
    /// `None` if the node is not a cell.
    pub drivers: Option<Arc<dyn Drivers>>,
    pub transport: Arc<dyn Transport>,
}

/// Sends `query` to the image's registry, with the registry logins of this node. `drivers` is `None` if this node is
/// not a cell.
pub(crate) fn of_this_node(
    drivers: Option<&dyn Drivers>,
    query: ImageQuery,
    image: String,
) -> BoxFuture<'static, Result<String, ResolveError>> {
    match drivers {
        Some(drivers) => drivers.resolve_image(query, image),
        None => ready(Err(ResolveError::NoCell)).boxed(),
    }
}

impl TagResolver {
    /// Returns the live cells that run images, in the order in which to ask them: this node, other servers, then a few
    /// workers. Only releases that know the call announce images.
    fn cells(&self, query: ImageQuery) -> Vec<NodeId> {
        let view = self.cluster.view();
        let state = view.state();
        let is_live = |node: &NodeId| image_cell(state, *node).is_some_and(|cell| !is_absent(state, cell));
        let mut nodes: Vec<NodeId> = state.nodes.keys().copied().filter(is_live).collect();
        // `false` sorts first, and so does this node.
        nodes.sort_by_key(|node| *node != self.cluster.node_id());
        let knows_query = |newest: u32| query == ImageQuery::Digest || newest >= versions::V5;
        let workers = state.workers.iter().filter(|(_, worker)| knows_query(worker.newest));
        nodes.extend(workers.map(|(node, _)| node).filter(is_live).take(WORKERS_ASKED_MAX));
        nodes
    }

    /// Whether any cell that runs images is unreachable, or is on a node that is restarting.
    fn has_absent_cell(&self) -> bool {
        let view = self.cluster.view();
        let state = view.state();
        let mut cells = state.records().filter_map(|record| image_cell(state, record.incarnation.node));
        cells.any(|cell| is_absent(state, cell))
    }

    /// Asks one cell after the other about an image. The first that responds decides.
    async fn ask_cells(self, query: ImageQuery, image: String) -> Result<String, ResolveError> {
        let mut error = ResolveError::NoCell;
        for node in self.cells(query) {
            let reply = if node == self.cluster.node_id() {
                Ok(of_this_node(self.drivers.as_deref(), query, image.clone()).await)
            } else {
                query.rpc().call(&*self.transport, node, &image, RESOLVE_TIME_MAX).await
            };
            match reply {
                // It has restarted without images.
                Ok(Err(ResolveError::NoCell)) => {}
                // Another cell may have the image.
                Ok(Err(down @ ResolveError::Unreachable(_))) if query == ImageQuery::Defaults => error = down,
                Ok(resolved) => return resolved,
                Err(reason) => {
                    let node = self.cluster.view().state().names().node(node);
                    error = ResolveError::Unreachable(format!("node {node} does not respond: {reason}"));
                }
            }
        }
        // A cell that is only absent must not count as no cell. Otherwise the bare tag would be stored,
        // and an unchanged manifest would restart its instances.
        if matches!(error, ResolveError::NoCell) && self.has_absent_cell() {
            error = ResolveError::Unreachable("no node that runs images is reachable".to_owned());
        }
        Err(error)
    }
}

/// The cell of a node, if it runs images. A reserved worker is not trusted to choose the image of other cells.
fn image_cell(state: &State, node: NodeId) -> Option<&Cell> {
    let is_reserved = state.labels.get(node).is_some_and(|labels| labels.is_reserved);
    state.lrps.cell_on(node).filter(|cell| cell.rootfs.runs_images() && !is_reserved)
}

fn is_absent(state: &State, cell: &Cell) -> bool {
    cell.silent || state.lrps.is_away(cell.incarnation)
}

/// Reads the defaults of an image in the cluster's own store, which needs no cell.
async fn inspect_stored(store: BlobStore, image: ImageId) -> Result<ImageDefaults, ResolveError> {
    let failed = |error: BlobError| match error {
        BlobError::Unavailable(_) | BlobError::Io(_) => ResolveError::Unreachable(error.to_string()),
        _ => ResolveError::Refused(error.to_string()),
    };
    let blob = store.look_up(|blobs| blobs.whole_image(&image)?.config().ok_or(BlobError::NotInImage)).await;
    let chunks: Vec<_> = store.read(blob.map_err(failed)?).try_collect().await.map_err(failed)?;
    let defaults = ImageDefaults::read(image.digest(), &chunks.concat());
    defaults.map_err(|error| failed(BlobError::InvalidImage(format!("its configuration: {error}"))))
}

impl ImageTags for TagResolver {
    fn resolve(&self, image: String) -> BoxFuture<'static, Result<String, ResolveError>> {
        self.clone().ask_cells(ImageQuery::Digest, image).boxed()
    }

    fn inspect(&self, image: String) -> BoxFuture<'static, Result<ImageDefaults, ResolveError>> {
        if let Ok(stored) = image.parse() {
            return inspect_stored(self.blobs.clone(), stored).boxed();
        }
        let unreadable = |error| ResolveError::Refused(format!("cannot read its configuration: {error}"));
        let json = self.clone().ask_cells(ImageQuery::Defaults, image);
        json.map(move |json| serde_json::from_str(&json?).map_err(unreadable)).boxed()
    }
}
