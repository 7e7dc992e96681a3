//! Checks whether a node belongs to this cluster, takes new members in, and responds to heartbeats as leader.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    buggify,
    cluster::members::{self, Admit, InvitationId, KeyHash, Member, MembersCommand, Role},
    ids::{DiskId, Incarnation, NodeId},
    machine::{command::Command, reply::CommandOutput, state::State, versions},
    sometimes,
};
use openraft::{ServerState, async_runtime::WatchReceiver as _};
use tokio::time::Instant;

use super::{RESPONDS_WITHIN, acknowledgements::Quorum};
use crate::{
    cluster::NodeCore,
    handle::{ClusterHandle, ProposeError, ProposeOptions},
    peer::{
        Channel, Heartbeat, HeartbeatReply, Introduction, JoinRefusal, JoinRequest, JoinResult, KnownPeer,
        PeerIdentity, PeerRefusal, PeerRequest,
    },
    utc::rfc3339,
};

/// Connections without encryption end this long after the cluster got members with keys.
const PLAIN_FOR: Duration = Duration::from_secs(60);

impl NodeCore {
    pub(crate) fn peer_identity(&self) -> PeerIdentity {
        PeerIdentity {
            cluster: self.cluster_id(),
            node: self.incarnation.node,
            disk: self.disk,
            incarnation: self.incarnation,
            cluster_version: self.publisher.view().state().version(),
        }
    }

    /// Whether the data directory belongs to no cluster yet.
    pub(crate) async fn is_empty(&self) -> bool {
        self.cluster_id().is_none() && !self.raft.is_initialized().await.unwrap_or(true)
    }

    /// Whether unencrypted connections are still allowed. Once the cluster reaches the version at which members have
    /// keys, they stay allowed for [`PLAIN_FOR`], counted from the first call that sees that version.
    pub(crate) fn allows_plain(&self) -> bool {
        let has_members_with_keys = self.publisher.view().state().version() >= versions::MEMBERS;
        match self.plain_until.get() {
            Some(until) => Instant::now() < *until,
            None if has_members_with_keys => {
                Instant::now() < *self.plain_until.get_or_init(|| Instant::now() + PLAIN_FOR)
            }
            None => true,
        }
    }

    /// Refuses a node that belongs to another cluster, runs an unsuitable program, or is not a member.
    pub(crate) fn check_peer(&self, peer: &Introduction) -> Result<(), PeerRefusal> {
        let own = self.peer_identity();
        let identity = &peer.identity;
        let node = identity.node;
        if node == own.node {
            return Err(PeerRefusal::SameId(node));
        }
        if let (Some(mine), Some(theirs)) = (own.cluster.or_else(|| self.peers.cluster()), identity.cluster)
            && mine != theirs
        {
            sometimes!("node of another cluster refused");
            return Err(PeerRefusal::OtherCluster { node, theirs, mine });
        }

        let mine = own.cluster_version;
        let theirs = identity.cluster_version;
        // The first release accepts only peers at its own cluster version.
        let needs_same_version = self.newest == versions::FIRST;
        if self.newest < theirs || (needs_same_version && mine != theirs) {
            return Err(PeerRefusal::OtherVersion { node, theirs, mine });
        }
        // On a connection without encryption, a newer binary cannot show which versions it supports.
        let may_be_newer = || peer.key.is_none() && self.allows_plain();
        if peer.newest < mine && !may_be_newer() {
            return Err(PeerRefusal::OldBinary { node, newest: peer.newest, version: mine });
        }
        self.check_member(peer, self.publisher.view().state())?;
        self.check_incarnation(identity.incarnation, identity.disk)
    }

    /// Refuses a peer that is not a member, or that shows another key than its known one. Before the cluster has
    /// members with keys, Raft's membership decides instead.
    fn check_member(&self, peer: &Introduction, state: &State) -> Result<(), PeerRefusal> {
        let node = peer.identity.node;
        self.check_not_gone(node, state)?;
        if let Some(Member::Present(member)) = state.members.get(node) {
            return self.check_key(peer, member.key);
        }
        // Other members may have reported a new member that is not in this node's State yet.
        if let Some(key) = self.peers.key_of(node) {
            return self.check_key(peer, key);
        }
        if state.members.are_known() || self.peers.have_keys() {
            return Err(PeerRefusal::NoMember { node, me: self.node() });
        }

        // The cluster has no members with keys yet.
        let members: Vec<NodeId> = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.nodes().map(|(node, _)| NodeId(*node)).collect()
        };
        // Until Raft has a membership, the configured voters count.
        let members = if members.is_empty() { &self.founders } else { &members };
        if members.contains(&node) {
            return Ok(());
        }
        Err(PeerRefusal::NotConfigured { node, voters: members.clone() })
    }

    /// Checks that a peer has shown its `known` key. It may show none while unencrypted connections are still
    /// allowed.
    fn check_key(&self, peer: &Introduction, known: KeyHash) -> Result<(), PeerRefusal> {
        let node = peer.identity.node;
        match peer.key {
            Some(key) if key == known => Ok(()),
            Some(key) => {
                sometimes!("wiped directory refused under its node id");
                Err(PeerRefusal::OtherKey { node, key, known })
            }
            None if self.allows_plain() => Ok(()),
            None => Err(PeerRefusal::NoKey(node)),
        }
    }

    /// Refuses a node that can never return, because it was removed, or left out when the cluster got members with
    /// keys. The error says how its machine can join again.
    pub(crate) fn check_not_gone(&self, node: NodeId, state: &State) -> Result<(), PeerRefusal> {
        match state.members.get(node) {
            Some(Member::Removed(removed)) => {
                let date = rfc3339(removed.at).split('T').next().unwrap_or_default().to_owned();
                Err(PeerRefusal::Removed {
                    node,
                    cluster: self.cluster_id(),
                    date,
                    by: removed.by.to_string(),
                })
            }
            None if state.is_gone(node) => Err(PeerRefusal::LeftOut { node }),
            _ => Ok(()),
        }
    }

    /// The response to a machine whose invitation this node does not know.
    pub(crate) fn refuse_token(&self) -> JoinRefusal {
        if self.has_acknowledging_leader() {
            let reason =
                "the join token is unknown, expired or used up: get a new one with capstan node invite";
            return JoinRefusal::Lasting(reason.to_owned());
        }
        // This node's State may be older than the invitation.
        let node = self.node();
        JoinRefusal::Passing(format!("node {node} has no leader, and does not know the join token yet"))
    }

    /// The list of members that this node sends to another.
    pub(crate) fn list_members(&self) -> Vec<KnownPeer> {
        let view = self.publisher.view();
        let has_keys = view.state().members.are_known() || self.peers.have_keys();
        let me = KnownPeer {
            node: self.node(),
            key: has_keys.then_some(self.key),
            address: Arc::clone(&self.address),
        };
        self.peers.list(view.state(), me)
    }

    fn node(&self) -> NodeId {
        self.incarnation.node
    }

    /// Refuses a known node id that returns with another disk, because a wiped voter could help elect a leader that
    /// lacks committed data. Also refuses an older copy of the data directory. It recognises that copy by its boot
    /// count, so only until restarts have raised the count above the recorded one.
    pub(crate) fn check_incarnation(
        &self,
        incarnation: Incarnation,
        disk: DiskId,
    ) -> Result<(), PeerRefusal> {
        let view = self.publisher.view();
        let Some(known) = view.state().nodes.get(&incarnation.node) else { return Ok(()) };
        if known.disk != disk {
            capstan_model::sometimes!("wiped directory refused under its node id");
            return Err(PeerRefusal::OtherDisk { node: incarnation.node, disk, known: known.disk });
        }
        if incarnation != known.incarnation && incarnation.boot <= known.incarnation.boot {
            capstan_model::sometimes!("restored directory refused by its boot count");
            return Err(PeerRefusal::OldIncarnation { incarnation, known: known.incarnation });
        }
        Ok(())
    }

    /// Responds to a heartbeat if this node leads and a quorum has acknowledged it lately.
    pub(crate) fn acknowledge(&self, heartbeat: Heartbeat) -> HeartbeatReply {
        if !self.has_quorum() || buggify!("buggify: a leader doubts that a quorum hears it") {
            let leader = self.raft.metrics().borrow_watched().current_leader.map(NodeId);
            return HeartbeatReply::NotLeader { leader };
        }
        if let Err(refusal) = self.check_incarnation(heartbeat.incarnation, heartbeat.disk) {
            return HeartbeatReply::Refused { reason: refusal.to_string() };
        }
        if self.is_lost(heartbeat.incarnation) {
            sometimes!("an incarnation reports after it was declared lost");
            let reason = format!("{} was declared lost", heartbeat.incarnation);
            return HeartbeatReply::Refused { reason };
        }

        let committed = self.committed();
        self.heartbeats.note_committed(committed);
        // A node that is behind gets no lease. It may still report: one that has just started does not know that it
        // is behind, and older binaries never do. After `NotLeader` it tries again soon, and logs nothing.
        if heartbeat.incarnation.node != self.node() && self.heartbeats.is_behind(heartbeat.applied) {
            return HeartbeatReply::NotLeader { leader: Some(self.node()) };
        }

        // From `versions::MEMBERS` on, the acknowledgement also carries the commit index.
        match self.heartbeats.receive(heartbeat) {
            HeartbeatReply::Acknowledged { median, checksum }
                if self.publisher.view().state().allows(versions::MEMBERS) =>
            {
                HeartbeatReply::AcknowledgedAt { median, checksum, committed }
            }
            reply => reply,
        }
    }

    /// The last entry that this leader has committed.
    fn committed(&self) -> u64 {
        let committed = self.raft.metrics().borrow_watched().cluster_committed.map(|id| id.index);
        // The metrics may lag behind apply.
        committed.unwrap_or(0).max(self.publisher.view().index())
    }

    /// Whether the incarnation was declared lost. It may not know yet, and must not run jobs on a lease
    /// meanwhile.
    fn is_lost(&self, incarnation: Incarnation) -> bool {
        capstan_model::mutant!("lost-incarnation-acknowledged", return false);
        let view = self.publisher.view();
        view.state()
            .nodes
            .get(&incarnation.node)
            .is_some_and(|known| known.lost && known.incarnation == incarnation)
    }

    /// Whether this node leads and a quorum has acknowledged it lately: only then does it know which nodes
    /// are unreachable.
    pub(crate) fn has_quorum(&self) -> bool {
        capstan_model::mutant!("acknowledged-without-quorum", return self.leads());
        self.leads() && self.quorum_age().is_some_and(|age| age <= self.ack_age_max)
    }

    /// The age of the newest message that a quorum has acknowledged. Always zero for the only voter.
    pub(crate) fn quorum_age(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let membership = &metrics.membership_config;
        let quorum = Quorum { leader: self.node(), term: metrics.current_term, membership };
        let now = Instant::now();
        self.acknowledgements.of(&quorum).map(|sent| now.saturating_duration_since(sent))
    }
}

/// Makes a machine a member. Its key identifies it, so a repeat gets the same response.
pub(crate) async fn join(shared: Arc<NodeCore>, request: JoinRequest) -> Result<JoinResult, JoinRefusal> {
    let handle = ClusterHandle { shared };
    let JoinRequest { invitation, hash, key, address, newest } = request;
    let version = handle.view().state().version();
    if newest < version {
        return Err(JoinRefusal::Lasting(format!(
            "the cluster runs at version {version}, and this binary supports versions up to {newest}: \
             install a newer one"
        )));
    }
    check_server_limit(handle.view().state(), invitation, key)?;
    check_address(&handle.shared, &address, key).await?;

    let admit = MembersCommand::Admit(Box::new(Admit { invitation, hash, key, address }));
    let committed = handle.propose(Command::Members(admit), ProposeOptions::client()).await;
    let node = match committed?.reply {
        Ok(CommandOutput::Admitted { node }) => node,
        Ok(_) => return Err(JoinRefusal::Lasting("the cluster has replied to another command".to_owned())),
        Err(rejection) => return Err(JoinRefusal::Lasting(rejection.to_string())),
    };

    let not_bootstrapped = || JoinRefusal::Passing("the cluster is not bootstrapped yet".to_owned());
    let cluster = handle.cluster_id().ok_or_else(not_bootstrapped)?;
    let view = handle.view();
    let member = view.state().members.get(node);
    let learner = matches!(member, Some(Member::Present(member)) if member.role == Role::Learner);
    Ok(JoinResult { cluster, node, peers: handle.shared.list_members(), learner })
}

/// Refuses a joining machine if a member with another key has the same address, and is alive. The address of a dead
/// member is free for its replacement.
async fn check_address(shared: &NodeCore, address: &str, key: KeyHash) -> Result<(), JoinRefusal> {
    let Some(transport) = shared.transport.upgrade() else { return Ok(()) };
    let mut same_address = shared.list_members();
    same_address.retain(|peer| *peer.address == *address && peer.key != Some(key));
    for KnownPeer { node, .. } in same_address {
        let is_alive = node == shared.node()
            || transport.call(node, Channel::Heartbeat, PeerRequest::Members, RESPONDS_WITHIN).await.is_ok();
        if is_alive {
            return Err(JoinRefusal::Lasting(format!(
                "node {node} already has the address {address}: set peer.address (--address) to that of this machine"
            )));
        }
    }
    Ok(())
}

/// Refuses a new server if the cluster already has the maximum number of servers. The state machine checks this too,
/// but only from cluster version 4 on.
fn check_server_limit(state: &State, invitation: InvitationId, key: KeyHash) -> Result<(), JoinRefusal> {
    if state.members.with_key(key).is_some() {
        return Ok(());
    }
    let replaces = state.members.invitation(invitation).and_then(|invitation| invitation.replaces);
    members::check_room(state, replaces).map_err(|full| JoinRefusal::Lasting(full.to_string()))
}

impl From<ProposeError> for JoinRefusal {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::TooLarge { reason } => Self::Lasting(reason),
            ProposeError::NoLeader { .. } => {
                Self::Passing("the cluster has no leader at the moment".to_owned())
            }
            ProposeError::NotJoined
            | ProposeError::QueueFull
            | ProposeError::DiskNearlyFull
            | ProposeError::ShuttingDown
            | ProposeError::NotYet { .. }
            | ProposeError::OutcomeUnknown { .. } => Self::Passing(error.to_string()),
        }
    }
}
