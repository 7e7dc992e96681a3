//! Keeps the list of peers current. While no leader acknowledges this node, it asks the others for their
//! lists: addresses or members may have changed while it was away. A leader also asks until every member has
//! called it. The only voter of a cluster leads without the others, and they may all have moved.

use std::{sync::Arc, time::Duration};

use capstan_model::mutant;
use futures::future::{BoxFuture, join_all};

use crate::{
    cluster::NodeCore,
    peer::{Channel, KnownPeer, PeerReply, PeerRequest, Transport},
    runtime,
};

const EVERY: Duration = Duration::from_secs(1);
/// The time limit for the list of a peer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Rounds between two log lines about an address that does not respond.
const ROUNDS_PER_LOG_LINE: u32 = 30;

/// Updates the list of peers from State once a second, and stores it if it has changed. Also asks other nodes for
/// their lists while no leader acknowledges this node, or while it leads and some member has not called it. `seeds`
/// are addresses of any members.
pub(crate) async fn run(shared: Arc<NodeCore>, transport: Arc<dyn Transport>, seeds: Vec<String>) {
    for round in 0_u32.. {
        shared.peers.follow(shared.publisher.view().state());
        let leads_with_unheard_member = || {
            mutant!("moved-members-not-sought", return false);
            shared.leads() && !shared.peers.was_called_by_all(shared.publisher.view().state())
        };
        if !shared.has_acknowledging_leader() || leads_with_unheard_member() {
            // Round 0 logs no failure, because it may come before this node can make calls.
            let is_logged = round % ROUNDS_PER_LOG_LINE == 1;
            fetch_member_lists(&shared, &transport, &seeds, is_logged).await;
        }
        if let Some(list) = shared.peers.take_unsaved() {
            let disk = Arc::clone(&shared.peers.disk);
            let written = runtime::spawn_blocking(move || list.write(&*disk)).await.flatten();
            if let Err(error) = written {
                // The failed write has stopped the node, unless the runtime is shutting down.
                return tracing::error!(%error, "cannot store the list of peers");
            }
        }
        tokio::time::sleep(EVERY).await;
    }
}

/// Asks all known peers and the nodes at `seeds` for their lists of members, and merges those into this node's
/// list. Logs the failure of a seed only if `is_logged`.
async fn fetch_member_lists(
    shared: &NodeCore,
    transport: &Arc<dyn Transport>,
    seeds: &[String],
    is_logged: bool,
) {
    let mut responses: Vec<BoxFuture<'static, Vec<KnownPeer>>> = vec![];
    for node in shared.peers.nodes() {
        if shared.peers.understands_members(shared.publisher.view().state(), node) {
            let response = transport.call(node, Channel::Heartbeat, PeerRequest::Members, RESPONSE_TIMEOUT);
            responses.push(Box::pin(async move {
                match response.await {
                    Ok(PeerReply::Members(peers)) => peers,
                    Ok(_) | Err(_) => vec![],
                }
            }));
        }
    }
    for seed in seeds {
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, transport.members_at(seed));
        let address = seed.clone();
        responses.push(Box::pin(async move {
            let reason = match response.await {
                Ok(Ok(peers)) => return peers,
                Ok(Err(error)) => error.to_string(),
                Err(_elapsed) => format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()),
            };
            if is_logged {
                tracing::warn!(address, reason, "cannot get the members of the cluster from this address");
            }
            vec![]
        }));
    }

    let lists = join_all(responses).await;
    let view = shared.publisher.view();
    for peers in lists {
        shared.peers.merge(view.state(), peers);
    }
}
