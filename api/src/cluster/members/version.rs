//! `PUT /cluster/v1/version`: finalizes or holds the next version of the cluster.

use capstan_model::{
    cluster::labels::MachineNames,
    ids::NodeId,
    machine::{
        state::State,
        versions::{self, Upgrade, UpgradeChoice},
    },
};
use capstan_raft_store::runtime;
use capstan_types::cluster::{VersionChange, VersionChanged};
use http::StatusCode;

use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError, members::MemberRefusal},
        json_body,
        response::{self, Response},
    },
};

/// Finalizes or holds the upgrade of the cluster version. The choice is stored at this node, and the leader learns of
/// it within a second.
pub(crate) async fn change(api: &Context, body: &[u8]) -> Result<Response, ApiError> {
    let VersionChange { finalize, hold, without } = json_body::read(body)?;
    let choice = match (finalize, hold) {
        (true, false) => UpgradeChoice::Now,
        (false, true) if without.is_empty() => UpgradeChoice::Hold,
        _ => {
            let reason = "the body must be {\"finalize\":true} or {\"hold\":true}".to_owned();
            return Err(InputError::Body { reason }.into());
        }
    };

    let cluster = api.parts.cluster.clone();
    let view = cluster.view();
    let version = view.state().version();
    let without: Vec<NodeId> = without.into_iter().map(NodeId).collect();
    if version < versions::NEWEST {
        check_lost(view.state(), &without)?;
    }
    let next_version = next(version, cluster.upgrade().as_ref(), choice, &without, &api.names())?;
    if next_version > version {
        cluster.leave_out(without);
        let stored = runtime::spawn_blocking(move || cluster.set_choice(choice)).await.flatten();
        stored.map_err(MemberRefusal::ChoiceNotStored)?;
    }
    let held = choice == UpgradeChoice::Hold && next_version > version;
    let changed = VersionChanged { version, to: next_version, held };
    Ok(response::json(StatusCode::ACCEPTED, &changed))
}

/// Refuses to upgrade the cluster `without` these nodes unless all of them are lost, because any other node may still
/// run.
fn check_lost(state: &State, without: &[NodeId]) -> Result<(), ApiError> {
    let mut active = Vec::new();
    for node in without {
        let record = state.nodes.get(node).ok_or_else(|| InputError::NoSuchNode { id: node.to_string() })?;
        if !record.lost {
            active.push(state.names().node(*node));
        }
    }
    if active.is_empty() { Ok(()) } else { Err(MemberRefusal::NotLost { nodes: active }.into()) }
}

/// Returns the next version of the cluster, or the current `version` if this binary knows no newer one.
/// [`UpgradeChoice::Now`] is refused unless every node outside `without` is known to support the next version.
fn next(
    version: u32,
    upgrade: Option<&Upgrade>,
    choice: UpgradeChoice,
    without: &[NodeId],
    names: &MachineNames,
) -> Result<u32, MemberRefusal> {
    if version >= versions::NEWEST {
        return Ok(version);
    }
    match upgrade {
        Some(Upgrade { to, missing, .. }) if choice == UpgradeChoice::Now => {
            let missing: Vec<String> =
                missing.iter().filter(|node| !without.contains(node)).map(|node| names.node(*node)).collect();
            if missing.is_empty() {
                Ok(*to)
            } else {
                Err(MemberRefusal::VersionUnsupported { to: *to, missing })
            }
        }
        Some(upgrade) => Ok(upgrade.to),
        None if choice == UpgradeChoice::Now => {
            Err(MemberRefusal::VersionUnconfirmed { to: versions::NEWEST })
        }
        None => Ok(versions::NEWEST),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_that_all_nodes_support_is_finalized() {
        let next = |version, upgrade: Option<&Upgrade>, choice, without: &[NodeId]| {
            next(version, upgrade, choice, without, &MachineNames::default())
        };
        let upgrade = |missing: &[u64]| Upgrade {
            to: 2,
            at: None,
            missing: missing.iter().copied().map(NodeId).collect(),
            held_by: vec![],
            without: vec![],
        };
        assert_eq!(next(1, Some(&upgrade(&[])), UpgradeChoice::Now, &[]).unwrap(), 2);
        let refused = next(1, Some(&upgrade(&[3, 4])), UpgradeChoice::Now, &[NodeId(4)]);
        assert!(
            matches!(&refused, Err(MemberRefusal::VersionUnsupported { to: 2, missing }) if *missing == ["3"]),
            "{refused:?}"
        );
        assert_eq!(next(1, Some(&upgrade(&[3])), UpgradeChoice::Now, &[NodeId(3)]).unwrap(), 2);
        assert!(matches!(
            next(1, None, UpgradeChoice::Now, &[]),
            Err(MemberRefusal::VersionUnconfirmed { .. })
        ));
        // Holding it needs no other node.
        assert_eq!(next(1, Some(&upgrade(&[3])), UpgradeChoice::Hold, &[]).unwrap(), 2);
        assert_eq!(next(1, None, UpgradeChoice::Hold, &[]).unwrap(), versions::NEWEST);
        // A response from before the change does not count.
        assert_eq!(
            next(versions::NEWEST, Some(&upgrade(&[3])), UpgradeChoice::Now, &[]).unwrap(),
            versions::NEWEST
        );
    }
}
