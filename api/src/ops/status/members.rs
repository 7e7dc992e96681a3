//! The members and the next version in `GET /cluster/v1/status`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_model::{
    cluster::{
        labels::MachineNames,
        members::{
            PresentMember, Role,
            plan::{self, MemberReport, MembershipChange, MembershipObstacle, RaftMembers},
        },
        nodes::NodeRecord,
    },
    ids::NodeId,
    machine::{state::State, versions::Upgrade},
};
use capstan_raft_store::handle::ClusterHandle;
use capstan_types::cluster::{MemberRole, MemberStatus, NextVersion};

use crate::http::times::utc;

/// The time in which a new node usually gets all data.
const FIT_WITHIN: Duration = Duration::from_secs(300);

/// The members by id; empty while the cluster has none.
pub(crate) fn members(cluster: &ClusterHandle, state: &State) -> Vec<MemberStatus> {
    if !state.members.are_known() {
        return Vec::new();
    }
    let raft = cluster.raft_members();
    // Only the leader receives the reports that the plan needs.
    let is_leader = cluster.leadership().borrow().is_some();
    let reports = if is_leader { cluster.seen_members() } else { BTreeMap::new() };
    let planned = is_leader.then(|| plan::plan(state, cluster.node_id(), &raft, &reports));
    let mut replication_errors = cluster.stalled_peers();
    let members = state.members.present();
    let statuses = members.map(|(node, member)| {
        let is_blocked =
            planned.as_ref().is_some_and(|planned| is_vote_blocked(node, planned, reports.get(&node)));
        let replication_error = replication_errors.remove(&node);
        MemberStatus {
            is_blocked,
            replication_error,
            ..to_wire(state, node, member, &raft, planned.as_ref())
        }
    });
    statuses.collect()
}

/// Whether the cluster needs the vote of a node that has been unfit to vote since it started, and not only
/// for a moment.
fn is_vote_blocked(node: NodeId, planned: &MembershipPlan, seen: Option<&MemberReport>) -> bool {
    let is_needed = matches!(planned, Err(MembershipObstacle::NotFit { node: unfit, .. }) if *unfit == node);
    is_needed && seen.is_some_and(|seen| seen.steady >= FIT_WITHIN)
}

/// The next version of the cluster, as the leader last reported it to this node.
pub(crate) fn next_version(cluster: &ClusterHandle, state: &State) -> Option<NextVersion> {
    let next = cluster.upgrade().filter(|next| next.to > state.version())?;
    let Upgrade { to, at, missing, held_by, without: _ } = next;
    let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| node.0).collect();
    Some(NextVersion { to, at: at.map(utc), missing: ids(missing), held_by: ids(held_by) })
}

/// Describes a member. The caller fills in `is_blocked` and `replication_error`.
fn to_wire(
    state: &State,
    node: NodeId,
    member: &PresentMember,
    raft: &RaftMembers,
    planned: Option<&MembershipPlan>,
) -> MemberStatus {
    let votes = raft.voters.iter().any(|voters| voters.contains(&node));
    let record = state.nodes.get(&node).map(|record| &**record);
    MemberStatus {
        id: node.0,
        address: address(state, node, member),
        role: match member.role {
            Role::Any => MemberRole::Any,
            Role::Learner => MemberRole::Learner,
            Role::Leaving => MemberRole::Leaving,
        },
        votes,
        no_vote_reason: if votes {
            None
        } else {
            no_vote_reason(node, member.role, record, planned, &state.names())
        },
        is_blocked: false,
        replication_error: None,
    }
}

/// The next step of the leader's steward, or the reason why there is none.
type MembershipPlan = Result<Option<MembershipChange>, MembershipObstacle>;

/// Explains why a member does not vote. `None` if the reason needs the plan, which only the leader has.
fn no_vote_reason(
    node: NodeId,
    role: Role,
    record: Option<&NodeRecord>,
    planned: Option<&MembershipPlan>,
    names: &MachineNames,
) -> Option<String> {
    let reason = match (role, record) {
        (Role::Learner, _) => "it joined as a learner",
        (Role::Leaving, _) => "it is leaving the cluster",
        (Role::Any, None) => "it has not started or caught up yet",
        (Role::Any, Some(record)) if record.lost => "it does not respond",
        (Role::Any, Some(record)) if !record.is_available() => "it is drained or stopping",
        (Role::Any, Some(_)) => match planned? {
            Ok(Some(_)) => "the leader is changing the members",
            Ok(None) => "the cluster has enough voters",
            Err(MembershipObstacle::NotFit { node: unfit, reason }) if *unfit == node => *reason,
            Err(blocked) => return Some(blocked.message(names)),
        },
    };
    Some(reason.to_owned())
}

/// The newest address of a member for its peers.
pub(crate) fn address(state: &State, node: NodeId, member: &PresentMember) -> String {
    let reported: Option<&Arc<str>> = state.nodes.get(&node).map(|record| &record.peer_address);
    reported.unwrap_or(&member.address).to_string()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use capstan_model::ids::{DiskId, Incarnation};

    use super::*;

    fn record() -> NodeRecord {
        NodeRecord {
            incarnation: Incarnation { node: NodeId(4), boot: 1, nonce: 1 },
            disk: DiskId(1),
            peer_address: Arc::from("a:1"),
            http_address: Arc::from("a:2"),
            slots: 1,
            job_types: vec![],
            lost: false,
            draining: false,
            leaving: false,
            state_bytes_max: None,
            is_impaired: false,
            lost_at: None,
            guardian: None,
        }
    }

    #[test]
    fn a_member_without_a_vote_has_a_reason() {
        let unfit =
            |node| Err(MembershipObstacle::NotFit { node: NodeId(node), reason: "it has not caught up" });
        let lost = NodeRecord { lost: true, ..record() };
        let drained = NodeRecord { draining: true, ..record() };
        let up = record();
        let names = MachineNames::default();
        let cases = [
            (Role::Learner, Some(&up), None, Some("it joined as a learner")),
            (Role::Leaving, Some(&up), None, Some("it is leaving the cluster")),
            (Role::Any, None, None, Some("it has not started or caught up yet")),
            (Role::Any, Some(&lost), None, Some("it does not respond")),
            (Role::Any, Some(&drained), None, Some("it is drained or stopping")),
            // Other nodes than the leader do not know the reason.
            (Role::Any, Some(&up), None, None),
            (Role::Any, Some(&up), Some(Ok(None)), Some("the cluster has enough voters")),
            (
                Role::Any,
                Some(&up),
                Some(Ok(Some(MembershipChange::Finish))),
                Some("the leader is changing the members"),
            ),
            (Role::Any, Some(&up), Some(unfit(4)), Some("it has not caught up")),
        ];
        for (role, record, planned, expected) in cases {
            let reason = no_vote_reason(NodeId(4), role, record, planned.as_ref(), &names);
            assert_eq!(reason.as_deref(), expected, "{role:?}, {planned:?}");
        }
        let other = no_vote_reason(NodeId(4), Role::Any, Some(&up), Some(&unfit(5)), &names);
        assert!(other.is_some_and(|reason| reason.contains("node 5")));
    }

    #[test]
    fn a_member_is_blocked_once_it_has_been_unfit_for_minutes() {
        let planned =
            Err(MembershipObstacle::NotFit { node: NodeId(4), reason: "it does not have the whole log yet" });
        let seen = |steady| MemberReport { silence: Duration::ZERO, steady, caught_up: false, sound: true };
        assert!(is_vote_blocked(NodeId(4), &planned, Some(&seen(FIT_WITHIN))));
        assert!(!is_vote_blocked(NodeId(4), &planned, Some(&seen(FIT_WITHIN / 2))), "it joined a moment ago");
        assert!(!is_vote_blocked(NodeId(5), &planned, Some(&seen(FIT_WITHIN))), "another node");
        assert!(!is_vote_blocked(NodeId(4), &Ok(None), Some(&seen(FIT_WITHIN))), "its vote is not needed");
    }
}
