//! Invariants of members and invitations.

use std::collections::BTreeMap;

use super::{
    Member,
    handle::{INVITATIONS_MAX, uses_max},
};
use crate::machine::{
    invariant::{Violation, violation},
    state::State,
};

/// Returns the first invariant that does not hold.
pub(crate) fn check(state: &State) -> Result<(), Violation> {
    check_all(state).map_err(|found| violation("members agree with their keys and nodes", found))
}

/// Checks the invariants of members and invitations, and describes the first violation.
fn check_all(state: &State) -> Result<(), String> {
    let mut nodes_by_key = BTreeMap::new();
    for (node, member) in &state.members.members {
        if let Some(other) = nodes_by_key.insert(member.key(), *node) {
            return Err(format!("nodes {other} and {node} have the same key"));
        }
        // In a new cluster, the jobs of a removed node may still have a lease.
        let is_lost_or_leaving = state.nodes.get(node).is_none_or(|record| record.lost || record.leaving);
        if matches!(**member, Member::Removed(_)) && !is_lost_or_leaving {
            return Err(format!("node {node} was removed, and its incarnation is neither over nor leaving"));
        }
        if member.changed() > state.index() {
            return Err(format!("member {node} changed at {}, which is not applied yet", member.changed()));
        }
    }

    let invitations = &state.members.invitations;
    if invitations.len() > INVITATIONS_MAX {
        return Err(format!("{} invitations", invitations.len()));
    }
    for (id, invitation) in invitations {
        if *id != invitation.id || invitation.uses_left > uses_max(invitation.worker.as_ref()) {
            return Err(format!("invitation {id}: {invitation:?}"));
        }
    }
    Ok(())
}
