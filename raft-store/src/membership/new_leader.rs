//! Notices that another node leads, so that no caller keeps waiting for a response of the old leader.
//!
//! A killed node closes its connections. One that is suspended, or whose machine lost power, keeps its
//! callers waiting until their deadline, which is longer than an election takes.

use capstan_model::ids::NodeId;
use tokio::sync::watch;

/// Waits until this node believes that a node other than `old` leads; for ever once the node has stopped.
pub(crate) async fn other_than(mut leader: watch::Receiver<Option<NodeId>>, old: NodeId) {
    if leader.wait_for(|leader| leader.is_some_and(|leader| leader != old)).await.is_err() {
        std::future::pending::<()>().await;
    }
}
