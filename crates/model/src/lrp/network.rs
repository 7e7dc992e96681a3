//! Networks: groups of containers that reach each other by name. A network exists as long as it has members.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    Lrps,
    actual::{ActualKey, Door, Group, Phase},
    definition::Definition,
    desired::Desired,
    guid::{Guid, ProcessGuid},
};
use crate::rejection::Rejection;

/// The most host names in a network. Each gets an address of a /24 inside the containers.
pub const NAMES_MAX: usize = 254;

/// A healthy instance in a network.
#[derive(Debug, Clone, PartialEq, Eq)]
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

/// All host names of a network, each with the healthy instances behind it. Several LRPs may share a name.
///
/// Reads only the LRPs of this network. The result stays the same while [`Lrps::is_unchanged`].
pub fn members(lrps: &Lrps, network: &str) -> BTreeMap<Arc<str>, Vec<Peer>> {
    let mut members = BTreeMap::<_, Vec<Peer>>::new();
    for desired in desired_in(lrps, network) {
        let groups = lrps.groups_of(&desired.guid).take_while(|(key, _)| key.index < desired.instances());
        let peers: Vec<Peer> = groups.filter_map(|(key, group)| peer(lrps, network, key, group)).collect();
        for name in host_names(&desired.guid, &desired.definition) {
            members.entry(name).or_default().extend_from_slice(&peers);
        }
    }
    members
}

/// The copy of an index that callers may use. During an update, it may still be in another network.
fn peer(lrps: &Lrps, network: &str, key: &ActualKey, group: &Group) -> Option<Peer> {
    let (_, actual) = group.resolved(None)?;
    let Phase::Running { net, stopping: None, .. } = &actual.phase else { return None };
    let program = lrps.program(&key.guid, actual.version)?;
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
