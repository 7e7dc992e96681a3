//! Raises the version of a cluster.

use capstan_model::{
    cluster::{
        members::{Authority, Raise},
        settings::PlainHttp,
    },
    machine::versions,
};
use capstan_raft_store::handle::ClusterHandle;

use crate::three_nodes::until;

/// Raises a cluster to the newest version through its leader, in place of the steward. Waits until the leader
/// has met all nodes.
pub async fn raise(leader: &ClusterHandle, authority: Option<Box<Authority>>) {
    until("the leader knows the keys of all nodes", || {
        let keys = leader.keys();
        leader.view().state().nodes.keys().all(|node| keys.contains_key(node))
    })
    .await;
    let term = leader.leadership().borrow().expect("the node leads");
    let raise = Raise {
        to: versions::NEWEST,
        keys: leader.keys().into_iter().collect(),
        authority,
        plain_http: PlainHttp::Anywhere,
    };
    leader.raise(term, raise).await.expect("the leader still leads");
}
