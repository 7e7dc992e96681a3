//! `DELETE /cluster/v1/nodes/{id}`: removes a node for ever.
//!
//! A node that runs first hands over its work and its vote. The leader's steward then removes it. A lost node
//! is removed at once. A worker is drained, its key may be revoked, and the steward removes it once its work
//! is gone.

use capstan_model::{
    cluster::{
        members::{Member, MembersCommand, Role},
        workers::WorkersCommand,
    },
    ids::NodeId,
    machine::{command::Command, rejection::Rejection, state::State, versions::V4},
};
use capstan_raft_store::handle::{CommittedReply, Consistency};
use capstan_types::cluster::NodeRemoval;
use http::StatusCode;

use super::check_version;
use crate::{
    cluster::refused,
    context::{Context, auth},
    http::{
        error::{ApiError, InputError, members::MemberRefusal},
        headers, query,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::nodes::resolve,
};

/// Removes a worker or a server. A running server is only marked as leaving; with `?lost` it is removed at once.
/// `?now` revokes a worker's key at once.
pub(crate) async fn remove(api: &Context, head: &RequestHead<'_>, id: &str) -> Result<Response, ApiError> {
    let node = resolve(api, id).await?;
    let is_lost = query::flag(head.query, "lost")?;
    let is_immediate = query::flag(head.query, "now")?;
    let lose_volumes = query::flag(head.query, "lose_volumes")?;
    let seen_revision = headers::seen_members(head.headers)?;
    let cluster = &api.parts.cluster;
    let view = cluster.read(Consistency::Linearizable).await?;
    let state = view.state();
    check_version(state)?;

    if state.is_worker(node) || state.is_forgotten(node) {
        if is_lost && !is_immediate && state.record(node).is_some_and(|record| !record.lost) {
            return Err(MemberRefusal::NodeActive { node: state.names().node(node) }.into());
        }
        let command =
            Command::Workers(WorkersCommand::Remove { node, revoke: is_immediate || is_lost, lose_volumes });
        return propose(api, head, command, NodeRemoval { id: node.0, removed: state.is_gone(node) }).await;
    }

    let member = state.members.get(node).ok_or_else(|| InputError::NoSuchNode { id: node.to_string() })?;
    if is_immediate {
        return Err(MemberRefusal::NotAWorker { node: state.names().node(node) }.into());
    }
    // A repeated call, and one from a caller who has not seen the newest members, skip the check: apply decides.
    let is_repeated = match member {
        Member::Present(present) => present.role == Role::Leaving && !is_lost,
        Member::Removed(_) => true,
    };
    let has_seen_newest = seen_revision.is_none_or(|seen| seen == state.members.revision());
    if !is_repeated && has_seen_newest {
        // During a joint consensus Raft has two sets of voters. The last one is the new set.
        let voters: Vec<NodeId> = cluster.raft_members().voters.pop().into_iter().flatten().collect();
        check_removal(state, &voters, node, is_lost)?;
    }

    // An older cluster has no volumes, and would refuse a command with this field.
    let lose_volumes = lose_volumes && state.allows(V4);
    let command = if is_lost {
        MembersCommand::Remove { node, seen: seen_revision, by: head.caller().name, lose_volumes }
    } else {
        MembersCommand::SetRole { node, role: Role::Leaving, seen: seen_revision, lose_volumes }
    };
    propose(api, head, Command::Members(command), NodeRemoval { id: node.0, removed: is_lost }).await
}

async fn propose(
    api: &Context,
    head: &RequestHead<'_>,
    command: Command,
    removal: NodeRemoval,
) -> Result<Response, ApiError> {
    let CommittedReply { reply, index } =
        api.parts.cluster.propose(command, auth::options(head, b"")?).await?;
    Ok(match reply {
        Ok(_) => at_index(response::json(StatusCode::ACCEPTED, &removal), index),
        // The node has returned since the check.
        Err(Rejection::NodeActive { node }) => {
            refused(api, MemberRefusal::NodeActive { node: api.names().node(node) }, index)
        }
        Err(rejection) => refused(api, rejection, index),
    })
}

/// Refuses to remove an active node as `lost`, and to remove a voter without which the cluster would have no quorum.
fn check_removal(state: &State, voters: &[NodeId], node: NodeId, lost: bool) -> Result<(), MemberRefusal> {
    let is_lost = |node: &NodeId| state.nodes.get(node).is_none_or(|record| record.lost);
    if lost && !is_lost(&node) {
        return Err(MemberRefusal::NodeActive { node: state.names().node(node) });
    }
    if !voters.contains(&node) {
        return Ok(());
    }

    let stays = |other: &NodeId| {
        let member = state.members.get(*other);
        *other != node && matches!(member, Some(Member::Present(present)) if present.role != Role::Leaving)
    };
    let remaining: Vec<NodeId> = voters.iter().copied().filter(stays).collect();
    let unreachable_voters =
        remaining.iter().copied().filter(is_lost).map(|node| state.names().node(node)).collect();
    let has_successor = state.members.present().any(|(other, member)| {
        let is_available = state.nodes.get(&other).is_some_and(|record| record.is_available());
        member.role == Role::Any && is_available && !voters.contains(&other)
    });
    check_votes(state.names().node(node), remaining.len(), unreachable_voters, has_successor)
}

/// Refuses to remove `node` if no majority of the voters would respond afterwards. `remaining` counts the other voters,
/// and `silent` names the unreachable ones among them. A successor is a non-voter that takes over the vote of `node`.
fn check_votes(
    node: String,
    remaining: usize,
    silent: Vec<String>,
    has_successor: bool,
) -> Result<(), MemberRefusal> {
    let voters = remaining + usize::from(has_successor);
    let responding = voters - silent.len();
    if 2 * responding > voters {
        Ok(())
    } else {
        Err(MemberRefusal::TooFewVoters { node, remaining, silent })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_is_given_up_only_if_a_majority_of_the_others_answers() {
        // Voters that remain, the unreachable ones among them, whether a learner gets the vote, and the outcome.
        let cases = [
            (2, 0, false, true),
            (2, 1, false, false),
            (2, 1, true, true),
            (4, 1, false, true),
            (4, 2, false, false),
            (4, 2, true, true),
            (1, 0, false, true),
            (1, 1, false, false),
            (1, 1, true, false),
            (0, 0, false, false),
            (0, 0, true, true),
        ];
        for (remaining, silent, has_successor, expected) in cases {
            let silent = (0..silent).map(|id| format!("s{id}")).collect();
            let checked = check_votes("s9".to_owned(), remaining, silent, has_successor);
            assert_eq!(checked.is_ok(), expected, "{remaining} remain, successor: {has_successor}");
        }
    }
}
