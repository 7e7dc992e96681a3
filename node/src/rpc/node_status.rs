//! The status of other nodes, for `GET /cluster/v1/nodes`: any node can ask all others.

use std::{sync::Arc, time::Duration};

use capstan_api::{
    Api,
    ports::{OtherNodes, RpcError},
};
use capstan_model::ids::NodeId;
use capstan_raft_store::peer::{PeerReply, Transport};
use capstan_types::cluster::{ClusterStatus, DiskUsage, ImagePull};
use futures::future::{BoxFuture, FutureExt, ready};
use nix::unistd::gethostname;

use crate::{
    net::calls::{HOST_NAME, IMAGE_PULLS, NODE_STATUS},
    work::{disk::DiskKeeper, images::Images},
};

/// The time limit of a call.
const CALL_MAX: Duration = Duration::from_secs(1);
/// The limit of Linux. A worker may send anything.
const HOST_NAME_CHARS_MAX: usize = 64;

/// Fetches the status of other nodes.
pub struct AskedNodes {
    pub me: NodeId,
    pub transport: Arc<dyn Transport>,
    /// That of this machine. Without it, this node is called as any other.
    pub keeper: Option<Arc<DiskKeeper>>,
}

impl OtherNodes for AskedNodes {
    fn status(&self, node: NodeId) -> BoxFuture<'static, Result<ClusterStatus, RpcError>> {
        let call = NODE_STATUS.call(&*self.transport, node, &(), CALL_MAX);
        let unreadable = |error: serde_json::Error| RpcError::UnreadableStatus(error.to_string());
        call.map(move |status| serde_json::from_slice(&status?).map_err(unreadable)).boxed()
    }

    fn pulls_of_worker(&self, node: NodeId) -> BoxFuture<'static, Vec<ImagePull>> {
        let call = IMAGE_PULLS.call(&*self.transport, node, &(), CALL_MAX);
        call.map(|reply| reply.ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default())
            .boxed()
    }

    fn disk_usage(&self, node: NodeId) -> BoxFuture<'static, Result<Vec<DiskUsage>, RpcError>> {
        match self.keeper.clone() {
            Some(keeper) if node == self.me => {
                async move { keeper.usage().await.map_err(|error| RpcError::Failed(error.to_string())) }
                    .boxed()
            }
            _ => super::machine::disk_usage(Arc::clone(&self.transport), node).boxed(),
        }
    }

    fn host_name(&self, node: NodeId) -> BoxFuture<'static, Option<String>> {
        if node == self.me {
            return ready(Some(own_host_name())).boxed();
        }
        let call = HOST_NAME.call(&*self.transport, node, &(), CALL_MAX);
        call.map(|reply| Some(reply.ok()?.chars().take(HOST_NAME_CHARS_MAX).collect())).boxed()
    }
}

pub(crate) fn own_host_name() -> String {
    gethostname().unwrap_or_default().to_string_lossy().into_owned()
}

pub(super) fn own_pulls(images: Option<&Images>) -> PeerReply {
    let pulls: Vec<ImagePull> = images.iter().flat_map(|images| images.pulls.all()).collect();
    IMAGE_PULLS.reply_json(&pulls)
}

/// Serves [`NODE_STATUS`] with the status of this node. `api` is `None` until the node serves its API.
pub(crate) fn of_this_node(api: Option<&Api>) -> PeerReply {
    match api {
        Some(api) => NODE_STATUS.reply_json(&api.status()),
        None => PeerReply::Failed("it is still starting".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use capstan_raft_store::peer::{Channel, KnownPeer, PeerError, PeerRequest, SeedError};

    use super::*;

    const STATUS: &str = concat!(
        r#"{"cluster_id":null,"node_id":1,"leader_id":null,"term":3,"state":"follower","last_log":9,"#,
        r#""committed":8,"applied":8,"snapshot":0,"voters":[1],"learners":[],"nodes":[],"later":"member"}"#
    );

    /// Node 1 responds, node 2 is starting, node 3 sends another reply, and there is no node 4.
    struct Three;

    impl Transport for Three {
        fn call(
            &self,
            to: NodeId,
            _: Channel,
            request: PeerRequest,
            _: Duration,
        ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
            assert_eq!(request, NODE_STATUS.request(&()));
            let reply = match to {
                NodeId(1) => Ok(NODE_STATUS.reply(&STATUS.as_bytes().to_vec())),
                NodeId(2) => Ok(of_this_node(None)),
                NodeId(3) => Ok(NODE_STATUS.reply(&b"{}".to_vec())),
                node => Err(PeerError::Unreachable { node, reason: "connection refused".to_owned() }),
            };
            ready(reply).boxed()
        }

        fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
            panic!("a reader of statuses asks {address} for members")
        }
    }

    #[tokio::test]
    async fn a_node_has_a_status_or_a_reason() {
        let nodes = AskedNodes { me: NodeId(9), transport: Arc::new(Three), keeper: None };
        assert_eq!(nodes.status(NodeId(1)).await.unwrap().applied, 8);
        for (node, expected) in [(2, "still starting"), (3, "cannot be read"), (4, "connection refused")] {
            let reason = nodes.status(NodeId(node)).await.unwrap_err().to_string();
            assert!(reason.contains(expected), "{reason}");
        }
    }

    /// Nodes of this version read and write exactly these bytes.
    #[test]
    fn the_call_keeps_its_bytes() {
        assert_eq!(postcard::to_stdvec(&NODE_STATUS.request(&())).unwrap(), [12]);
        assert_eq!(postcard::to_stdvec(&NODE_STATUS.reply(&b"{}".to_vec())).unwrap(), [10, 2, b'{', b'}']);
    }
}
