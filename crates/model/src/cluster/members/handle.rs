//! Decides on commands about members.

use std::{collections::BTreeSet, ops::RangeInclusive, sync::Arc, time::Duration};

use super::{
    Admit, Authority, Invitation, InvitationId, Invite, KeyHash, Member, Members, MembersCommand,
    MembersEvent, PresentMember, Raise, RemovedMember, Role,
};
use crate::{
    auth::{policy::invalid, token::TokenId},
    cluster::{labels, nodes, workers::WorkerTerms},
    ids::NodeId,
    machine::{
        command::NewCluster,
        event::Event,
        rejection::{Rejection, check_size},
        reply::{CommandOutput, Decision},
        state::State,
        versions,
    },
    processes::volumes,
    time::Timestamp,
};

pub(super) const INVITATIONS_MAX: usize = 1_000;
/// The most servers. Each keeps two connections to the leader, which accepts 128.
pub const SERVERS_MAX: usize = 65;
/// Servers that may join with one invitation.
const USES_MAX: u32 = 1_000;
/// Workers that may join with one invitation. Machines of an autoscaling group come and go.
const WORKER_USES_MAX: u32 = 100_000;
/// From a minute to a year.
const LIFETIME_SECS: RangeInclusive<u64> = 60..=365 * 24 * 3_600;
/// Longer than any name of a host with its port.
const ADDRESS_BYTES_MAX: usize = 300;

pub(crate) fn handle(state: &State, at: Timestamp, command: &MembersCommand) -> Decision {
    match command {
        MembersCommand::Invite(invite) => self::invite(state, at, invite, None),
        MembersCommand::Withdraw { id } => withdraw(&state.members, *id),
        MembersCommand::Admit(admit) => self::admit(state, at, admit),
        MembersCommand::SetRole { node, role, seen, lose_volumes } => {
            check_revision(&state.members, *seen)?;
            if *role == Role::Leaving {
                check_volumes(state, *node, *lose_volumes)?;
            }
            set_role(state, *node, *role)
        }
        MembersCommand::Remove { node, seen, by, lose_volumes } => {
            check_revision(&state.members, *seen)?;
            check_volumes(state, *node, *lose_volumes)?;
            remove(state, at, *node, by)
        }
        MembersCommand::ReplaceAuthority(authority) => replace_authority(&state.members, authority),
    }
}

/// Creates the first member rows and the certificate authority when the cluster is raised to
/// [`crate::machine::versions::MEMBERS`]. Before that, State has no keys. Skips nodes and keys that are known or
/// repeated.
pub(crate) fn begin(state: &State, at: Timestamp, raise: &Raise) -> Vec<Event> {
    let mut seen_nodes = BTreeSet::new();
    let mut seen_keys = BTreeSet::new();
    let is_new = |(node, key): &&(NodeId, KeyHash)| {
        let is_known = state.members.get(*node).is_some() || state.members.with_key(*key).is_some();
        !is_known && seen_nodes.insert(*node) && seen_keys.insert(*key)
    };
    let members = raise.keys.iter().filter(is_new).map(|(node, key)| {
        let address = state.nodes.get(node).map(|record| record.peer_address.clone());
        let member = PresentMember {
            key: *key,
            address: address.unwrap_or_default(),
            role: Role::Any,
            since: at,
            replaces: None,
            changed: state.index(),
        };
        MembersEvent::Changed { node: *node, member: Arc::new(Member::Present(member)) }
    });
    let authority = raise.authority.as_deref().cloned().map(Arc::new);
    members.chain(authority.map(MembersEvent::AuthorityReplaced)).map(Event::Members).collect()
}

/// Whether `node` with `key` can be the only member of a new cluster that is made from `state`. Either it is a member
/// with that key already, or both its id and its key are unused.
pub(crate) fn can_be_sole_member(state: &State, node: NodeId, key: KeyHash) -> bool {
    match state.members.get(node) {
        Some(Member::Present(present)) => present.key == key,
        Some(Member::Removed(_)) => false,
        None if state.is_worker(node) || state.workers.by_key(key).is_some() => false,
        None => !state.is_gone(node) && state.members.with_key(key).is_none(),
    }
}

/// Makes one node the only member of a restored or recovered cluster. Removes all other members, and ends all
/// invitations. Workers stay, with their labels and volumes.
pub(crate) fn replace_all(state: &State, at: Timestamp, new: &NewCluster) -> Vec<Event> {
    let others = state.members.present().filter(|(node, _)| *node != new.node);
    let removals = others.flat_map(|(node, present)| {
        let removed = RemovedMember { key: present.key, at, by: "".into(), changed: state.index() };
        [changed(node, Member::Removed(removed))].into_iter().chain(labels::remove(state, node))
    });
    let member = PresentMember {
        key: new.key,
        address: Arc::clone(&new.address),
        role: Role::Any,
        since: at,
        replaces: None,
        changed: state.index(),
    };
    let invitations_ended =
        state.members.invitations.keys().map(|id| MembersEvent::InvitationEnded { id: *id });
    removals
        .chain([changed(new.node, Member::Present(member))])
        .chain(invitations_ended.map(Event::Members))
        .collect()
}

/// Creates an invitation for servers, or for workers if `worker` has their terms. Also removes all expired invitations.
pub(crate) fn invite(state: &State, at: Timestamp, invite: &Invite, worker: Option<WorkerTerms>) -> Decision {
    let Invite { id, hash, lifetime_secs, uses, learner, replaces } = *invite;
    if !LIFETIME_SECS.contains(&lifetime_secs) {
        return Err(invalid("the lifetime of a join token", "it must be between a minute and 365 days"));
    }
    let uses_max = uses_max(worker.as_ref());
    if !(1..=uses_max).contains(&uses) {
        return Err(invalid("the uses of a join token", &format!("they must be between 1 and {uses_max}")));
    }
    if let Some(replaced) = replaces {
        find(&state.members, replaced)?;
    }
    if state.members.invitation(id).is_some() {
        return Err(Rejection::TokenExists { id: TokenId(id.0) });
    }

    let invitations = state.members.invitations.values();
    let expired: Vec<_> =
        invitations.filter(|invitation| invitation.is_expired(at)).map(|invitation| invitation.id).collect();
    if state.members.invitations.len() - expired.len() >= INVITATIONS_MAX {
        return Err(Rejection::too_many("join tokens", INVITATIONS_MAX));
    }

    let expires_at = at.after(Duration::from_secs(lifetime_secs));
    let invitation = Invitation { id, hash, expires_at, uses_left: uses, learner, replaces, worker };
    let ended = expired.into_iter().map(|id| MembersEvent::InvitationEnded { id });
    let events = ended.chain([MembersEvent::InvitationChanged(Arc::new(invitation))]);
    Ok((CommandOutput::Invited { id }, events.map(Event::Members).collect()))
}

pub(super) fn uses_max(worker: Option<&WorkerTerms>) -> u32 {
    if worker.is_some() { WORKER_USES_MAX } else { USES_MAX }
}

/// Refuses another server if the cluster has [`SERVERS_MAX`]. A lost server that the new one `replaces` does
/// not count.
///
/// # Errors
/// [`Rejection::TooManyServers`].
pub fn check_room(state: &State, replaces: Option<NodeId>) -> Result<(), Rejection> {
    let replaced = replaces.filter(|node| state.record(*node).is_none_or(|record| record.lost));
    let servers = state.members.present().filter(|(node, _)| Some(*node) != replaced).count();
    if servers < SERVERS_MAX { Ok(()) } else { Err(Rejection::TooManyServers) }
}

fn withdraw(members: &Members, id: InvitationId) -> Decision {
    if members.invitation(id).is_none() {
        return Err(Rejection::NoSuchToken { id: TokenId(id.0) });
    }
    Ok((CommandOutput::Done, vec![Event::Members(MembersEvent::InvitationEnded { id })]))
}

/// Makes a machine a member. One that asks again after a lost response gets its node id again. That
/// consumes no use of the invitation, which may be used up.
fn admit(state: &State, at: Timestamp, admit: &Admit) -> Decision {
    match state.members.with_key(admit.key) {
        Some((node, Member::Present(_))) => {
            sometimes!("a member asks again to join and keeps its node id");
            return Ok((CommandOutput::Admitted { node }, vec![]));
        }
        Some((node, Member::Removed(_))) if !mutant!("removed-key-admitted") => {
            sometimes!("a removed node asks to join");
            return Err(Rejection::RemovedMember { node });
        }
        _ => {}
    }

    let invitation = state.members.admitting(admit.invitation, admit.hash, at)?;
    let mut is_for_workers = invitation.worker.is_some();
    mutant!("worker-token-admits-member", is_for_workers = false);
    if is_for_workers || state.workers.by_key(admit.key).is_some() {
        return Err(Rejection::OtherKind);
    }
    // Binaries before version 4 do not limit the servers, and all replicas must decide alike.
    if state.allows(versions::V4) {
        check_room(state, invitation.replaces)?;
    }
    check_size("the address of a node", &admit.address, ADDRESS_BYTES_MAX)?;

    let node = free_id(state)?;
    let member = PresentMember {
        key: admit.key,
        address: admit.address.clone(),
        role: if invitation.learner { Role::Learner } else { Role::Any },
        since: at,
        replaces: invitation.replaces,
        changed: state.index(),
    };
    let invitation_used = MembersEvent::InvitationChanged(Arc::new(invitation.used(at)));
    Ok((
        CommandOutput::Admitted { node },
        vec![changed(node, Member::Present(member)), Event::Members(invitation_used)],
    ))
}

/// One more than the highest id that any node ever had: votes of a former node must not count for another.
pub fn free_id(state: &State) -> Result<NodeId, Rejection> {
    if mutant!("node-id-reused") {
        let highest = state.members.present().map(|(node, _)| node.0).max();
        return Ok(NodeId(highest.unwrap_or(0) + 1));
    }
    let highest_member = state.members.members.get_max().map(|(node, _)| node.0);
    let highest_node = state.nodes.get_max().map(|(node, _)| node.0);
    let highest_worker = state.workers.highest().0;
    let highest = highest_member.max(highest_node).unwrap_or(0).max(highest_worker);
    let free = highest.checked_add(1);
    free.map(NodeId).ok_or_else(|| Rejection::TooMany { what: "node ids".to_owned(), count_max: u64::MAX })
}

/// Changes the role of a member. [`Role::Leaving`] also drains the node.
fn set_role(state: &State, node: NodeId, role: Role) -> Decision {
    let present = find(&state.members, node)?;
    let mut events = vec![];
    if present.role != role {
        let member = PresentMember { role, changed: state.index(), ..present.clone() };
        events.push(changed(node, Member::Present(member)));
    }
    if role == Role::Leaving {
        let hold_alerts_secs = None;
        // Ignore the error: a node that has never started has nothing to drain.
        events.extend(nodes::drain(state, state.log_time(), node, hold_alerts_secs).unwrap_or_default());
    }
    Ok((CommandOutput::Done, events))
}

/// Removes a member. Repeats change nothing. Other nodes take over the work of a lost node. A node that is not lost can
/// be removed only if it is leaving and has no work: otherwise two nodes would run the same work.
fn remove(state: &State, at: Timestamp, node: NodeId, by: &Arc<str>) -> Decision {
    let present = match state.members.get(node) {
        Some(Member::Present(present)) => present,
        Some(Member::Removed(_)) => return Ok((CommandOutput::Done, vec![])),
        None => return Err(Rejection::NoSuchNode { node }),
    };
    let is_leaving = present.role == Role::Leaving;
    let record = state.nodes.get(&node);
    if let Some(record) = record
        && !record.lost
    {
        let has_drained = is_leaving && !state.has_work(record.incarnation);
        if !has_drained {
            return Err(Rejection::NodeActive { node });
        }
    }
    let removed = RemovedMember { key: present.key, at, by: Arc::clone(by), changed: state.index() };
    let mut events = vec![changed(node, Member::Removed(removed))];
    if let Some(record) = record {
        events.extend(nodes::end(state, record));
    }
    events.extend(labels::remove(state, node));
    Ok((CommandOutput::Done, events))
}

/// Replaces the certificate authority. It refuses one that does not name the present certificate as its predecessor.
/// Otherwise, after two concurrent rotations, clients that got the first new certificate would trust no node.
fn replace_authority(members: &Members, authority: &Authority) -> Decision {
    let present = members.authority();
    if present.is_some_and(|present| **present == *authority) {
        return Ok((CommandOutput::Done, vec![]));
    }
    let former = authority.former.as_ref().map(|(certificate, _)| certificate);
    if former != present.map(|present| &present.certificate) {
        return Err(Rejection::AuthorityChanged);
    }
    let replaced = MembersEvent::AuthorityReplaced(Arc::new(authority.clone()));
    Ok((CommandOutput::Done, vec![Event::Members(replaced)]))
}

/// Refuses a change if the members have changed since the revision that the caller has `seen`. Otherwise two operators
/// that each remove one node could leave too few.
fn check_revision(members: &Members, seen: Option<u64>) -> Result<(), Rejection> {
    let revision = members.revision();
    mutant!("members-not-compared", return Ok(()));
    if seen.is_none_or(|seen| seen == revision) {
        return Ok(());
    }
    sometimes!("an operator changes members that have changed meanwhile");
    Err(Rejection::MembersChanged { revision })
}

/// Refuses to remove a node with volumes, unless an operator gives them up now or has done so before.
fn check_volumes(state: &State, node: NodeId, lose_volumes: bool) -> Result<(), Rejection> {
    let is_loss_accepted = lose_volumes || state.members.is_leaving(node) || state.is_gone(node);
    if is_loss_accepted { Ok(()) } else { volumes::check_no_volumes_on(state, node) }
}

fn find(members: &Members, node: NodeId) -> Result<&PresentMember, Rejection> {
    match members.get(node) {
        Some(Member::Present(present)) => Ok(present),
        Some(Member::Removed(_)) => Err(Rejection::RemovedMember { node }),
        None => Err(Rejection::NoSuchNode { node }),
    }
}

fn changed(node: NodeId, member: Member) -> Event {
    Event::Members(MembersEvent::Changed { node, member: Arc::new(member) })
}
