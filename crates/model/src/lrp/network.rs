//! Networks: groups of containers that reach each other by name. A network exists as long as it has members.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Lrps,
    actual::{ActualKey, Door, Group, Phase},
    definition::Definition,
    desired::Desired,
    guid::{Guid, ProcessGuid},
};
use crate::{assignment::diff, ids::NodeId, rejection::Rejection};

/// The most host names in a network. Each gets an address of a /24 inside the containers.
pub const NAMES_MAX: usize = 254;
/// The most instances of one name that a worker gets.
pub const PEERS_MAX: usize = 100;

/// All host names of a network, each with the healthy instances behind it. Several LRPs may share a name.
pub type Members = BTreeMap<Arc<str>, Vec<Peer>>;

/// A healthy instance in a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The address of its cell.
    pub address: Arc<str>,
    pub door: Door,
}

/// The host names of an LRP in its network, in lower case: its guid, and `network.names`.
pub fn host_names(guid: &ProcessGuid, definition: &Definition) -> BTreeSet<Arc<str>> {
    let Some(network) = &definition.sandbox.network else { return BTreeSet::new() };
    let names = network.names.iter().map(|name| &**name).chain([guid.as_str()]);
    names.map(|name| name.to_ascii_lowercase().into()).collect()
}

/// Reads only the LRPs of this network. The result stays the same while [`Lrps::is_unchanged`].
pub fn members(lrps: &Lrps, network: &str) -> Members {
    by_name(lrps, network, |guid| {
        lrps.groups_of(guid).filter_map(|(key, group)| peer(lrps, network, key, group)).collect()
    })
}

/// The members of all networks, ordered by name.
pub fn all(lrps: &Lrps) -> impl Iterator<Item = (Arc<str>, Members)> {
    let names: BTreeSet<&Arc<str>> = lrps.indexes.networks.iter().map(|(name, _)| name).collect();
    names.into_iter().map(|name| (name.clone(), members(lrps, name)))
}

/// As [`members`], with at most [`PEERS_MAX`] instances of each name. Each worker gets another window of them, so
/// that calls reach all.
pub(crate) fn members_for(lrps: &Lrps, network: &str, worker: NodeId) -> Members {
    let offset = xxh3_64(&worker.0.to_le_bytes());
    let mut members = by_name(lrps, network, |guid| {
        let last = lrps.actual.get_prev(&ActualKey::new(guid, u32::MAX)).filter(|(key, _)| key.guid == *guid);
        let first = (offset % last.map_or(1, |(key, _)| u64::from(key.index) + 1)) as u32;
        let wrapped = lrps.groups_of(guid).take_while(|(key, _)| key.index < first);
        let groups = lrps.groups_from(ActualKey::new(guid, first)).chain(wrapped);
        groups.filter_map(|(key, group)| peer(lrps, network, key, group)).take(PEERS_MAX).collect()
    });
    for peers in members.values_mut().filter(|peers| peers.len() > PEERS_MAX) {
        let first = (offset % peers.len() as u64) as usize;
        peers.rotate_left(first);
        peers.truncate(PEERS_MAX);
    }
    members
}

fn by_name(lrps: &Lrps, network: &str, peers_of: impl Fn(&ProcessGuid) -> Vec<Peer>) -> Members {
    let mut members = Members::new();
    for desired in desired_in(lrps, network) {
        let peers = peers_of(&desired.guid);
        for name in host_names(&desired.guid, &desired.definition) {
            members.entry(name).or_default().extend_from_slice(&peers);
        }
    }
    members
}

/// At least the networks whose members differ for any worker.
pub(crate) fn changed(before: &Lrps, after: &Lrps) -> BTreeSet<Arc<str>> {
    if before.indexes.networks.is_empty() && after.indexes.networks.is_empty() {
        return BTreeSet::new();
    }
    let network_of = |lrps: &Lrps, guid: &ProcessGuid| {
        Some(lrps.desired(guid.as_str())?.definition.sandbox.network.as_ref()?.name.clone())
    };
    let guids =
        diff(&before.desired, &after.desired).map(|(guid, ..)| guid).chain(after.redefined_since(before));
    let of_lrps = guids.flat_map(|guid| [network_of(before, guid), network_of(after, guid)]).flatten();
    let of_instances = diff(&before.actual, &after.actual).filter_map(|(key, then, now)| {
        network_of(after, &key.guid).filter(|network| {
            // An index that comes or goes may move the windows.
            then.zip(now)
                .is_none_or(|(then, now)| peer(before, network, key, then) != peer(after, network, key, now))
        })
    });
    of_lrps.chain(of_instances).collect()
}

/// The copy of an index that callers may use. During an update, it may still be in another network.
fn peer(lrps: &Lrps, network: &str, key: &ActualKey, group: &Group) -> Option<Peer> {
    let (_, actual) = group.resolved(None)?;
    let Phase::Running { net, stopping: None, .. } = &actual.phase else { return None };
    let program = lrps.program(&key.guid, actual.version).filter(|_| lrps.is_desired(key))?;
    let is_member = *program.definition.sandbox.network.as_ref()?.name == *network;
    Some(Peer { address: net.address.clone(), door: net.door.filter(|_| is_member)? })
}

fn desired_in<'a>(lrps: &'a Lrps, network: &'a str) -> impl Iterator<Item = &'a Arc<Desired>> {
    let from = lrps.indexes.networks.range((Arc::from(network), Guid::lowest())..);
    from.take_while(move |(name, _)| **name == *network).filter_map(|(_, guid)| lrps.desired.get(guid))
}

/// Refuses a definition that would give its network more than [`NAMES_MAX`] names.
pub(super) fn check_names(lrps: &Lrps, guid: &ProcessGuid, definition: &Definition) -> Result<(), Rejection> {
    let Some(network) = &definition.sandbox.network else { return Ok(()) };
    let mut names = host_names(guid, definition);
    for other in desired_in(lrps, &network.name).filter(|other| other.guid != *guid) {
        names.append(&mut host_names(&other.guid, &other.definition));
    }
    if names.len() <= NAMES_MAX {
        return Ok(());
    }
    Err(Rejection::TooMany {
        what: format!("host names in network {}", network.name),
        count_max: NAMES_MAX as u64,
    })
}
