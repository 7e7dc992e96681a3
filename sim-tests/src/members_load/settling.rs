//! The members and voters of a healed cluster.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    cluster::members::{Member, MembersCommand, Role, plan::RaftMembers},
    ids::NodeId,
    machine::{command::Command, state::State},
};
use tokio::{task::JoinSet, time::Instant};

use super::caretaker;
use crate::{console, net::Place, world::World};

/// No change of voters lasts longer, beside the election of a leader.
const CHANGED_WITHIN: Duration = Duration::from_secs(10);
/// The cluster has its final voters within this time, beside an election. A node votes only after it has
/// reported for ten seconds, and votes may move several times.
const SETTLED_WITHIN: Duration = Duration::from_secs(90);
/// The pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until a healed cluster has the members and the voters that its operators want, and removes lost members
/// meanwhile. Reports a violation if that, or one change of voters, takes too long. `elections` is the time for the
/// election of a leader.
pub(crate) async fn settle(world: &World, elections: Duration) {
    let mut caring = JoinSet::new();
    caring.spawn_local(caretaker::finish_removals(world.clone()));
    let start = Instant::now();
    // The joint configuration of the running change of voters, and when it was first seen.
    let mut change: Option<(Vec<BTreeSet<NodeId>>, Instant)> = None;
    loop {
        let state = world.machines.oracle.committed_state();
        for node in without_machine(world, &state) {
            caretaker::remove_lost(world, node).await;
        }
        keep_one_candidate(world, &state).await;
        let leader = world.machines.leader().and_then(|leader| world.machines.handle(leader));
        let raft = leader.map(|leader| leader.raft_members());
        let found = match &raft {
            Some(raft) => difference(world, &state, raft),
            None => Some("no node leads".to_owned()),
        };
        let Some(found) = found else { return };

        // Keep the start time for as long as the same joint configuration lasts.
        let joint_config = raft.map(|raft| raft.voters).filter(|voters| voters.len() > 1);
        change = match (change, joint_config) {
            (Some((known, since)), Some(voters)) if known == voters => Some((known, since)),
            (_, voters) => voters.map(|voters| (voters, Instant::now())),
        };
        let oracle = &world.machines.oracle;
        if let Some((voters, since)) = &change
            && since.elapsed() > CHANGED_WITHIN + elections
        {
            return oracle
                .violated("a healed cluster completes each change of voters", format!("{voters:?}"));
        }
        if start.elapsed() > SETTLED_WITHIN + elections {
            return oracle.violated("a healed cluster gets the voters that it should have", found);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Gives a learner the role `Any` if no member has that role, so that at least one member may vote. The simulated
/// operators may have left that role only to members that never started.
async fn keep_one_candidate(world: &World, state: &State) {
    let with_role =
        |role| state.members.present().find(|(_, member)| member.role == role).map(|(node, _)| node);
    if let (None, Some(node), Some(leader)) =
        (with_role(Role::Any), with_role(Role::Learner), world.machines.leader())
    {
        let command = MembersCommand::SetRole { node, role: Role::Any, seen: None, lose_volumes: false };
        console::propose(world, leader, Command::Members(command)).await;
    }
}

/// Members whose machine is lost, or was wiped before it knew its id.
fn without_machine(world: &World, state: &State) -> Vec<Place> {
    let has_machine = |node: NodeId| world.machines.net.nodes().any(|place| place == node.0);
    state
        .members
        .present()
        .map(|(node, _)| node)
        .filter(|node| !has_machine(*node))
        .map(|node| node.0)
        .collect()
}

/// The first difference between the members and voters that the cluster has and those that it should have.
fn difference(world: &World, state: &State, raft: &RaftMembers) -> Option<String> {
    let [voters] = raft.voters.as_slice() else { return Some(format!("votes move: {raft:?}")) };
    let lost = without_machine(world, state);
    if !lost.is_empty() {
        return Some(format!("the lost nodes {lost:?} are members"));
    }
    for node in world.machines.net.nodes().map(NodeId) {
        match state.members.get(node) {
            Some(Member::Present(member)) if member.role == Role::Leaving => {
                return Some(format!("node {node} has not left"));
            }
            Some(Member::Present(_)) if !voters.contains(&node) && !raft.learners.contains(&node) => {
                return Some(format!("node {node} gets no data"));
            }
            Some(Member::Present(_)) => {}
            Some(Member::Removed(_)) | None => return Some(format!("node {node} is no member, and runs")),
        }
        if state.nodes.get(&node).is_none_or(|record| !record.is_available()) {
            return Some(format!("node {node} gets no work"));
        }
    }

    let eligible: BTreeSet<NodeId> = state
        .members
        .present()
        .filter(|(_, member)| member.role == Role::Any)
        .map(|(node, _)| node)
        .collect();
    if let Some(ineligible) = voters.difference(&eligible).next() {
        return Some(format!("node {ineligible} votes, and should not"));
    }
    // A replaced server stays a member while it has a volume, but gets no vote again.
    let has_replacement = |node: NodeId| state.members.present().any(|(_, heir)| heir.replaces == Some(node));
    let candidates = eligible.iter().filter(|node| voters.contains(node) || !has_replacement(**node)).count();
    let voters_max = candidates.min(state.settings.voters_max());
    // The cluster aims for an odd number of voters.
    let wanted = if voters_max.is_multiple_of(2) { voters_max.saturating_sub(1) } else { voters_max };
    // Two voters stay two after a loss, because both disks then have every write.
    if voters.len() == wanted || (voters.len(), candidates) == (2, 2) {
        return None;
    }
    Some(format!("{voters:?} vote, and of {eligible:?} there should be {wanted}"))
}
