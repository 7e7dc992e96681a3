//! Makes this machine a member of a cluster, before its first start as a node.

use std::{
    io::{self, Write},
    sync::Arc,
    time::{Duration, Instant},
};

use capstan_model::{
    cluster::members::JoinToken,
    ids::{DiskId, NodeId},
    machine::versions,
};
use capstan_raft_store::{
    engine::Disk,
    identity::adopt,
    peer::{JoinResult, PeerService},
    ports::Entropy,
};
use tokio::time::{sleep, timeout};

use crate::{
    config::{
        Config, Secret, Start,
        advertised::host_of,
        directory::{self, JOIN_WANTED},
    },
    net::{
        peer::{
            hello::ThisNode,
            join::{self, Issuer, JoinError},
            log_limit::LogLimit,
        },
        tls::NodeKey,
    },
    os::entropy::SystemEntropy,
    server::{error::ServerError, open_node::OpenNode},
};

/// The most attempts in a row without any response. After them the process ends, and a supervisor may start it
/// again.
const UNANSWERED_MAX: u32 = 10;
/// The most refused attempts. Unanswered attempts between them do not reset the count. A member that lags
/// behind refuses a new invitation, because it does not know it yet.
const REFUSED_MAX: u32 = 3;
/// Short, because a restart with `--join` may wait this long, and the cluster soon replaces the instances of
/// an unreachable node.
pub(crate) const ISSUER_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(1);

/// This node, as a member of its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) node: NodeId,
    /// The host at which other machines reach it.
    pub(crate) host: String,
}

impl Member {
    /// The node that the configuration or its data directory names.
    pub(crate) fn of(config: &Config) -> Self {
        const CHECKED: &str = "checked: only a node that joins may have neither id nor host";
        Self { node: config.node().expect(CHECKED), host: config.host.clone().expect(CHECKED) }
    }
}

/// Joins the cluster, and writes the new id and the members to the data directory. After that, this machine
/// is a node like any other. After a crash, another call gets the same id.
///
/// # Errors
/// No member accepts this machine, or the directory cannot be written.
pub(crate) async fn join(
    config: &Config,
    token: &JoinToken,
    key: &NodeKey,
    disk: &dyn Disk,
) -> Result<Member, ServerError> {
    let host = config.host.as_deref();
    let port = config.peer_listen.port();
    let (joined, address) = until_admitted(async || join::join(key, token, host, port).await).await?;
    let host = host_of(&address).unwrap_or(address);
    write(config, &joined, &host, disk).map_err(ServerError::data(&config.data))?;
    // Standard output may be closed; the node starts all the same.
    let _ = writeln!(io::stdout(), "{}", greeting(&joined));
    Ok(Member { node: joined.node, host })
}

/// Checks the join token of a node that does not join, because its data directory is in use. The token may be
/// left over from its first start, or help it to find its cluster. But the directory may also come from a
/// disk image, or from a cluster that was set up again.
///
/// # Errors
/// The cluster that issued the token refuses this node.
pub(crate) async fn check_unused_token(
    node: &OpenNode,
    service: &Arc<dyn PeerService>,
) -> Result<(), ServerError> {
    let OpenNode { config, member, key, cluster, .. } = node;
    let (Start::Node(id), Some(token)) = (&config.start, &config.invitation) else { return Ok(()) };
    let this_node = ThisNode {
        service: Arc::clone(service),
        newest: versions::NEWEST,
        address: config.peer_address(&member.host).into(),
        secret: config.settings.peer.secret.clone().map(Secret::reveal),
    };
    let is_member = |key| cluster.view().state().members.with_key(key).is_some();
    let is_own_invitation = cluster.view().state().members.invitation(token.id).is_some();
    let issuer = if is_own_invitation {
        Ok(Issuer::Own)
    } else {
        let response = timeout(ISSUER_TIMEOUT, join::issuer(key, token, &this_node, is_member)).await;
        response.unwrap_or_else(|_late| Err(io::Error::other("no response in time")))
    };

    let of_cluster = cluster.cluster_id().map(|cluster| format!(" of cluster {}", cluster.short()));
    let owner = format!("{} belongs to node {id}{}", config.data.display(), of_cluster.unwrap_or_default());
    match issuer {
        Ok(Issuer::Own) => tracing::info!("not joining again: {owner}"),
        Ok(Issuer::Other { address, reason }) => {
            return Err(ServerError::OtherCluster { owner, address, reason });
        }
        Err(reason) => tracing::warn!(
            %reason,
            "not joining: {owner}; if the join token is of another cluster, stop the node, empty this \
             directory, and give it the token again"
        ),
    }
    Ok(())
}

/// Asks the members in the token until one admits this machine. Gives up after [`REFUSED_MAX`] or
/// [`UNANSWERED_MAX`] failures, but waits without a limit while the cluster has no leader or is busy.
pub(crate) async fn until_admitted<T>(ask: impl AsyncFn() -> Result<T, JoinError>) -> Result<T, JoinError> {
    let log_limit = LogLimit::default();
    let mut refused = 0;
    let mut unanswered = 0;
    loop {
        let error = match ask().await {
            Ok(admitted) => return Ok(admitted),
            Err(error) => error,
        };
        match &error {
            JoinError::NotNow { .. } => {
                refused = 0;
                unanswered = 0;
            }
            JoinError::Refused { .. } => {
                refused += 1;
                unanswered = 0;
            }
            JoinError::NoAnswer { .. } => unanswered += 1,
        }
        if refused == REFUSED_MAX || unanswered == UNANSWERED_MAX {
            return Err(error);
        }
        if !matches!(error, JoinError::NotNow { .. }) {
            tracing::warn!("{error}: trying again");
        } else if log_limit.admit(&error.to_string(), Instant::now()).is_some() {
            tracing::warn!("waiting for the cluster: {error}");
        }
        sleep(PAUSE).await;
    }
}

fn write(config: &Config, joined: &JoinResult, host: &str, disk: &dyn Disk) -> io::Result<()> {
    // This comes before the identity, because a node that has an identity does not join again.
    directory::note_advertised_host(&config.data, host)?;
    adopt(disk, joined, DiskId(SystemEntropy.u128()))?;
    directory::remove(&config.data, JOIN_WANTED)
}

fn greeting(joined: &JoinResult) -> String {
    let others = joined.peers.iter().filter(|peer| peer.node != joined.node).count();
    let vote = match others {
        _ if joined.learner => "it does not vote",
        1 => "it becomes a voter when a third node joins",
        _ => "it becomes a voter if the cluster needs its vote",
    };
    format!("joined cluster {} as node {}; {vote}", joined.cluster.short(), joined.node)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use capstan_model::ids::ClusterId;
    use capstan_raft_store::peer::KnownPeer;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_machine_waits_for_a_leader_and_not_for_another_token() {
        // One letter for each response: not now, refused, silent or admitted.
        let cases = [
            ("n".repeat(100) + "a", true),
            ("rrnrra".to_owned(), true),
            ("n".repeat(100) + &"s".repeat(9) + "a", true),
            // Refused and unanswered attempts have separate limits.
            ("s".repeat(9) + "rra", true),
            ("s".repeat(9) + "r" + &"s".repeat(9) + "a", true),
            ("rrra".to_owned(), false),
            ("rsrsra".to_owned(), false),
            ("s".repeat(10) + "a", false),
        ];
        for (responses, is_admitted) in cases {
            let next = RefCell::new(responses.chars());
            let asked = until_admitted(async || {
                let address = "a:1".to_owned();
                let reason = "no".to_owned();
                match next.borrow_mut().next().expect("the last one admits it") {
                    'n' => Err(JoinError::NotNow { address, reason }),
                    'r' => Err(JoinError::Refused { address, reason }),
                    's' => Err(JoinError::NoAnswer { tried: vec![] }),
                    _ => Ok(()),
                }
            });
            assert_eq!(asked.await.is_ok(), is_admitted, "{responses}");
        }
    }

    #[test]
    fn the_second_node_waits_for_a_third() {
        let peers = |nodes: &[u64]| -> Vec<_> {
            let peer = |node: &u64| KnownPeer { node: NodeId(*node), key: None, address: "a:1".into() };
            nodes.iter().map(peer).collect()
        };
        let cluster = ClusterId(0x4c53_2f13 << 96);
        let second = JoinResult { cluster, node: NodeId(2), peers: peers(&[1, 2]), learner: false };
        let expected = "joined cluster 4c532f13 as node 2; it becomes a voter when a third node joins";
        assert_eq!(greeting(&second), expected);
        let third = JoinResult { node: NodeId(3), ..second.clone() };
        assert!(greeting(&third).ends_with("if the cluster needs its vote"), "{}", greeting(&third));
        let learner = JoinResult { learner: true, ..second };
        assert_eq!(greeting(&learner), "joined cluster 4c532f13 as node 2; it does not vote");
    }
}
