//! Connections to the port for peers in the name of a member. Only the key of that member opens it.
//!
//! Tests of `peer_net` cover connections without any key, and those with an older TLS.

use std::{collections::BTreeMap, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use capstan_model::{
    auth::token::SecretHash,
    cluster::members::InvitationId,
    ids::{ClusterId, Incarnation, NodeId},
    machine::versions,
};
use capstan_node::net::{
    peer::{PeerNet, PeerNetOptions},
    resolver::Resolver,
    tls::NodeKey,
};
use capstan_raft_store::{
    engine::RocksDisk,
    identity::identity_of,
    peer::{
        Channel, Introduction, JoinRefusal, JoinRequest, JoinResult, PeerIdentity, PeerRefusal, PeerReply,
        PeerRequest, PeerService, Transport,
    },
};
use futures::{FutureExt, future::BoxFuture};
use tokio::net::TcpListener;

use crate::{cluster::malformed_peers, harness::Cluster};

const PATIENCE: Duration = Duration::from_secs(10);

/// A node that calls member `at`, and serves nothing.
struct Stranger {
    identity: PeerIdentity,
    at: SocketAddr,
}

impl PeerService for Stranger {
    fn identity(&self) -> PeerIdentity {
        self.identity.clone()
    }

    fn admit(&self, _peer: &Introduction) -> Result<(), PeerRefusal> {
        Ok(())
    }

    fn address_of(&self, _node: NodeId) -> Option<String> {
        Some(self.at.to_string())
    }

    fn allows_plain(&self) -> bool {
        false
    }

    fn invitation(&self, _id: InvitationId) -> Result<SecretHash, JoinRefusal> {
        Err(JoinRefusal::Lasting("this is no member".to_owned()))
    }

    fn join(&self, _request: JoinRequest) -> BoxFuture<'static, Result<JoinResult, JoinRefusal>> {
        std::future::ready(Err(JoinRefusal::Lasting("this is no member".to_owned()))).boxed()
    }

    fn handle(&self, _from: NodeId, _request: PeerRequest) -> BoxFuture<'static, PeerReply> {
        std::future::ready(PeerReply::Failed("this is no member".to_owned())).boxed()
    }
}

/// Calls node 1 with the identity of a data directory, as its next incarnation. `change` may falsify it.
/// Returns the reason of a refusal.
async fn call(
    cluster: &Cluster,
    data: &Path,
    address: SocketAddr,
    key: NodeKey,
    change: impl FnOnce(&mut PeerIdentity),
) -> Result<(), String> {
    let found = identity_of(&RocksDisk::open(data).unwrap()).unwrap().expect("the directory of a node");
    let mut identity = PeerIdentity {
        cluster: found.cluster,
        node: found.node,
        disk: found.disk,
        incarnation: Incarnation { node: found.node, boot: found.boot + 1, nonce: 7 },
        cluster_version: versions::MEMBERS,
    };
    change(&mut identity);
    let net = PeerNet::new(PeerNetOptions {
        key: Arc::new(key),
        dial: BTreeMap::new(),
        secret: None,
        address: address.to_string().into(),
        newest: versions::NEWEST,
        invitation: None,
        resolver: Resolver::default(),
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    net.serve(listener, Arc::new(Stranger { identity, at: cluster.nodes[0].peer }), None);
    let response = net.call(NodeId(1), Channel::Heartbeat, PeerRequest::Members, PATIENCE).await;
    net.close();
    match response {
        Ok(PeerReply::Members(_)) => Ok(()),
        Ok(other) => panic!("{other:?} is no list of members"),
        Err(error) => Err(error.to_string()),
    }
}

/// Checks that node 1 serves the last node of the cluster, and refuses callers that pose as that node.
/// `removed` is the data directory of a node that was removed.
pub(crate) async fn are_refused(cluster: &Cluster, removed: &Path) {
    let member = cluster.nodes.last().expect("the cluster has nodes");
    let data = &*member.data;
    let address = member.peer;
    let key_in = |data: &Path| NodeKey::load_or_create(data).unwrap();
    let served = call(cluster, data, address, key_in(data), |_| {}).await;
    assert_eq!(served, Ok(()), "the key of the member opens the port");

    let other_cluster = |identity: &mut PeerIdentity| identity.cluster = Some(ClusterId(7));
    let refused = [
        (
            "another key",
            call(cluster, data, address, NodeKey::generate().unwrap(), |_| {}).await,
            "joined with",
        ),
        (
            "the key of a removed node",
            call(cluster, removed, address, key_in(removed), |_| {}).await,
            "was removed",
        ),
        (
            "another cluster",
            call(cluster, data, address, key_in(data), other_cluster).await,
            "belongs to cluster",
        ),
    ];
    for (what, response, expected) in refused {
        let reason = response.expect_err(what);
        println!("{what}: {reason}");
        assert!(reason.contains(expected), "{what}: {reason}");
    }
    let plain = malformed_peers::plain_hello_to(cluster).await;
    println!("no encryption: {plain}");
    assert!(plain.contains("accepts only encrypted connections"), "{plain}");
}
