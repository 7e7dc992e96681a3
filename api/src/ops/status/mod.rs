//! The cluster as this node sees it. It needs no other node.

pub(crate) mod diagnosis;
pub(crate) mod members;

use capstan_model::{cluster::nodes::NodeRecord, ids::NodeId, machine::state::State};
use capstan_raft_store::handle::{self, RaftStatus, Readiness, SeenNode};
use capstan_types::cluster::{ClusterStatus, NodeStatus, Role, StateChecksum};

use crate::{
    context::Context,
    ops::{machines, specs},
};

/// The reasons why this node is not ready; empty if it is ready.
pub(crate) fn not_ready(api: &Context) -> Vec<String> {
    let mut reasons = store_not_ready(&api.parts.cluster.readiness());
    reasons.extend(api.parts.health.not_ready());
    let view = api.parts.cluster.view();
    let me = api.parts.cluster.node_id();
    if view.state().nodes.get(&me).is_some_and(|record| record.draining) {
        let reason = if view.state().is_held() {
            "the cluster was restored from a backup: it runs nothing before capstan cluster release"
        } else {
            "this node is drained: it takes no new work before capstan node undrain"
        };
        reasons.push(reason.to_owned());
    }
    reasons
}

fn store_not_ready(readiness: &Readiness) -> Vec<String> {
    let conditions = [
        (readiness.has_leader, "no leader is known, or it has not responded for a while"),
        (readiness.caught_up, "this node has not caught up with the log"),
        (readiness.joined, "this node has not joined the cluster yet"),
        (readiness.clock_sane, "this node's clock is more than 2 s from the median"),
        (readiness.disk_ok, "this node's disk is nearly full"),
        (readiness.disk_responds, "this node's disk hangs: a write has not returned for seconds"),
        (readiness.state_agrees, "this node's state differs from the majority's"),
        (readiness.free_of_bugs, "a command has failed in apply because of a bug"),
    ];
    conditions.into_iter().filter(|(holds, _)| !holds).map(|(_, reason)| reason.to_owned()).collect()
}

/// The cluster as this node sees it.
pub(crate) fn local_cluster_status(api: &Context) -> ClusterStatus {
    let cluster = &api.parts.cluster;
    let raft = cluster.status();
    let view = cluster.view();
    let heartbeats = cluster.heartbeats();
    let state = view.state();
    let mut nodes: Vec<_> = state.nodes.iter().filter(|(id, _)| !state.is_gone(**id)).collect();
    capstan_model::mutant!("removed-nodes-listed", nodes = state.nodes.iter().collect());
    let nodes =
        nodes.into_iter().map(|(id, record)| node_status(&raft, *id, record, state, &heartbeats)).collect();
    let not_ready = not_ready(api);
    ClusterStatus {
        cluster_id: raft.cluster_id.map(|id| id.to_string()),
        node_id: raft.node_id.0,
        leader_id: raft.leader_id.map(|id| id.0),
        term: raft.term,
        state: role(raft.role),
        last_log: raft.last_log,
        committed: raft.committed,
        applied: raft.applied,
        snapshot: raft.snapshot,
        voters: raft.voters.iter().map(|id| id.0).collect(),
        learners: raft.learners.iter().map(|id| id.0).collect(),
        nodes,
        workers: state.workers.len() as u64,
        checksum: raft.checksum.map(|(index, sum)| StateChecksum { index, value: hex(sum) }),
        ready: not_ready.is_empty(),
        not_ready,
        specs: specs::in_use(state),
        alarms: api.parts.health.alarms(),
        version: Some(state.version()),
        next_version: members::next_version(cluster, state),
        members: members::members(cluster, state),
        members_revision: state.members.are_known().then(|| state.members.revision()),
        diagnosis: Some(diagnosis::of(api, state)),
    }
}

/// A node, with the newest heartbeat of its incarnation.
fn node_status(
    raft: &RaftStatus,
    id: NodeId,
    record: &NodeRecord,
    state: &State,
    heartbeats: &[SeenNode],
) -> NodeStatus {
    let owned = u64::from(state.requests.owned_count(record.incarnation));
    let seen = heartbeats.iter().find(|node| node.incarnation == record.incarnation);
    let own_skew = if id == raft.node_id { raft.clock_skew_ms } else { None };
    NodeStatus {
        id: id.0,
        address: record.peer_address.to_string(),
        http: record.http_address.to_string(),
        incarnation: Some(record.incarnation.boot),
        last_seen_ms: seen.map(|node| u64::try_from(node.silence.as_millis()).unwrap_or(u64::MAX)),
        clock_skew_ms: seen.map(|node| node.clock_skew_ms).or(own_skew),
        // All nodes build requests from the cluster's specs.
        specs: specs::in_use(state),
        lost: record.lost,
        draining: record.draining || record.leaving,
        requests: owned,
        zone: state.lrps.cell_of(record.incarnation).map(|cell| cell.zone.to_string()),
        name: machines::name(state, id),
    }
}

fn hex(hash: u128) -> String {
    format!("{hash:032x}")
}

fn role(role: handle::Role) -> Role {
    match role {
        handle::Role::Leader => Role::Leader,
        handle::Role::Follower => Role::Follower,
        handle::Role::Candidate => Role::Candidate,
        handle::Role::Learner => Role::Learner,
        handle::Role::Stopped => Role::Stopped,
    }
}
