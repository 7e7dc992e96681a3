//! Invariants of LRPs, cells and domains.

use std::{collections::BTreeSet, net::Ipv4Addr};

use super::{
    Lrps,
    actual::{ActualKey, ActualRecord, Group, InstancePhase, Presence},
    crash,
    guid::ProcessGuid,
    restart::Restart,
    rollout::{Rollout, RolloutStage},
};
use crate::{
    cluster::members::Member,
    ids::NodeId,
    machine::{
        invariant::{Violation, violation},
        state::State,
    },
};

/// Returns the first invariant that does not hold.
pub(crate) fn check(state: &State) -> Result<(), Violation> {
    check_all(state)
        .map_err(|found| violation("records of LRPs agree with desired LRPs, indexes and cells", found))
}

/// Checks the indexes, the LRPs, the cells, the stranded instances and the restarts. Describes the first violation.
fn check_all(state: &State) -> Result<(), String> {
    let lrps = &state.lrps;
    if lrps.indexes != lrps.rebuild_indexes() {
        return Err("the indexes do not follow from the records".into());
    }
    if !lrps.domains.index_matches() {
        return Err("the index of domains by time does not follow from the domains".into());
    }

    // Each desired index has an ordinary record.
    for desired in lrps.all_desired() {
        let recorded = lrps.desired_groups(desired);
        let instances = recorded.filter(|(_, group)| group.instance.is_some()).count();
        if instances != desired.instances() as usize {
            return Err(format!("{}: {instances} of {} indices", desired.guid, desired.instances()));
        }
    }
    check_rollouts(lrps)?;
    check_addresses(lrps)?;
    for (key, group) in lrps.groups() {
        check_group(lrps, key, group).map_err(|reason| format!("{key}: {reason}"))?;
    }

    for (id, cell) in lrps.cells() {
        let node = state.record(id).ok_or_else(|| format!("cell {id} has no node"))?;
        if node.incarnation != cell.incarnation || node.lost {
            return Err(format!("cell {id} belongs to an incarnation that has ended"));
        }
        if cell.evacuating != (node.draining || node.leaving) {
            return Err(format!("cell {id} does not follow its node"));
        }
        if !state.used(cell.incarnation).is_within(cell.capacity) {
            return Err(format!("cell {id} has more work than it has room for"));
        }
        let ports: Vec<_> = lrps.fixed_ports(id).collect();
        for (position, port) in ports.iter().enumerate() {
            if ports[..position].iter().any(|other| other.collides_with(port)) {
                return Err(format!("cell {id} has given port {} twice", port.host_side()));
            }
        }
    }

    for (key, actual) in &lrps.stranded {
        let may_be_stranded = lrps.is_desired(key) || lrps.is_system(&key.guid);
        if !actual.is_serving() || !may_be_stranded {
            return Err(format!("{key} is stranded, but was not healthy or is not desired"));
        }
    }
    for (node, restart) in &lrps.restarts {
        check_restart(state, *node, restart).map_err(|reason| format!("restart of node {node}: {reason}"))?;
    }
    Ok(())
}

/// Checks that the record of a restart agrees with the node that it is about.
fn check_restart(state: &State, node: NodeId, restart: &Restart) -> Result<(), &'static str> {
    let record = state.record(node).ok_or("there is no such node")?;
    if matches!(state.members.get(node), Some(Member::Removed(_))) {
        return Err("the node was removed");
    }
    let incarnation = match restart {
        Restart::Away { .. } if state.lrps.cells.contains_key(&node) => {
            return Err("the node is away, and has a cell");
        }
        Restart::Away { cell, .. } => cell.incarnation,
        Restart::Over { incarnation, .. } => *incarnation,
    };
    if incarnation.node != node || incarnation.boot > record.incarnation.boot {
        return Err("it is about an incarnation that the node never had");
    }
    Ok(())
}

/// Checks the records of one index: their phases, that only one instance has the volumes, and that only one is healthy.
fn check_group(lrps: &Lrps, key: &ActualKey, group: &Group) -> Result<(), String> {
    if group.is_empty() {
        return Err("it has no record".into());
    }
    for (presence, actual) in group.records() {
        check_phase(actual).map_err(|reason| format!("{presence:?}: {reason}"))?;
        if !lrps.is_desired(key) && actual.stopping().is_none() {
            return Err(format!("{presence:?}: it is neither desired nor being stopped"));
        }
        // With `overlap`, the old copy keeps its volumes until the next instance is placed or healthy.
        let shares_volumes = presence == Presence::Evacuating
            && group.instance.as_ref().is_some_and(|next| {
                next.instance().is_some()
                    && !next.overlaps()
                    && next.volumes().iter().any(|volume| actual.volumes().contains(volume))
            });
        let mounts_volumes = actual.instance().is_some() && !actual.volumes().is_empty();
        if mounts_volumes && (key.index > 0 || shares_volumes) {
            return Err(format!("{presence:?}: it is a second instance with volumes"));
        }
    }

    let Some(evacuating) = &group.evacuating else { return Ok(()) };
    if !evacuating.is_running() {
        return Err(format!("the evacuating instance does not run: {evacuating:?}"));
    }
    match &group.instance {
        Some(instance) if instance.is_running() && !may_both_run(lrps, key, instance, evacuating) => {
            Err("two instances run".into())
        }
        _ => Ok(()),
    }
}

/// Checks that a record is only `Crashed` after enough crashes for a backoff, or without restarts left.
fn check_phase(actual: &ActualRecord) -> Result<(), String> {
    match actual.phase {
        InstancePhase::Crashed if crash::Restarts::of(actual).are_used_up(actual.crash_count) => Ok(()),
        InstancePhase::Crashed if actual.crash_count < crash::WAITS_FROM => {
            Err(format!("it waits after crash {}", actual.crash_count))
        }
        _ => Ok(()),
    }
}

/// Only instances have addresses, and no two have the same.
fn check_addresses(lrps: &Lrps) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for (key, group) in lrps.groups() {
        for (_, actual) in group.records() {
            let Some(attachment) = &actual.attachment else { continue };
            let is_duplicate = !seen.insert(attachment.address);
            if actual.instance().is_none() || is_duplicate {
                return Err(format!(
                    "{key} must not have the address {}",
                    Ipv4Addr::from_bits(attachment.address)
                ));
            }
        }
    }
    Ok(())
}

/// Invariants of versions and updates.
fn check_rollouts(lrps: &Lrps) -> Result<(), String> {
    if let Some((guid, number)) = lrps.versions.keys().find(|(guid, _)| lrps.rollout(guid.as_str()).is_none())
    {
        return Err(format!("{guid} has a version {number} without an update"));
    }
    for (guid, rollout) in &lrps.rollouts {
        check_rollout(lrps, guid, rollout).map_err(|reason| format!("{guid}: {reason}"))?;
    }
    Ok(())
}

/// Checks that the versions which an update and its instances refer to are stored, and agree with its stage.
fn check_rollout(lrps: &Lrps, guid: &ProcessGuid, rollout: &Rollout) -> Result<(), String> {
    let Rollout { wanted, good, newest, stage, waits_since, .. } = rollout;
    let desired = lrps.desired(guid.as_str()).ok_or("it is updated, but not desired")?;
    let stored = |version: u32| lrps.versions.get(&(guid.clone(), version));
    let wanted_version =
        stored(*wanted).ok_or_else(|| format!("version {wanted} is wanted, but not stored"))?;
    if wanted_version.definition != desired.definition {
        return Err(format!("its definition is not that of version {wanted}"));
    }
    if good.is_some_and(|good| stored(good).is_none()) {
        return Err("its good version is not stored".to_owned());
    }
    if lrps.versions_of(guid).any(|(number, _)| number > *newest) {
        return Err(format!("it has a version after {newest}"));
    }
    if waits_since.is_some() && *stage != RolloutStage::Canaries {
        return Err("it waits for a promotion without canaries".to_owned());
    }
    for (key, group) in lrps.desired_groups(desired) {
        for (_, actual) in group.records().filter(|(_, actual)| actual.stopping().is_none()) {
            if stored(actual.version).is_none() {
                return Err(format!("{key} has version {}, which is not stored", actual.version));
            }
            if *stage == RolloutStage::Complete && actual.version != *wanted {
                return Err(format!("{key} has version {} after the update", actual.version));
            }
        }
    }
    Ok(())
}

/// Whether both copies of an index may be healthy: during an update, or while they stop.
fn may_both_run(lrps: &Lrps, key: &ActualKey, new: &ActualRecord, old: &ActualRecord) -> bool {
    let is_updating = lrps.rollout(key.guid.as_str()).is_some_and(|rollout| rollout.is_active());
    new.version != old.version && (is_updating || new.stopping().is_some())
}
