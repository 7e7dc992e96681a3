//! Networks: groups of containers that reach each other by name. A network exists as long as it has members.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Lrps,
    actual::{ActualKey, ActualRecord, Group, InstancePhase, TunnelPort},
    addresses,
    definition::Definition,
    desired::DesiredRecord,
    guid::{Guid, ProcessGuid},
    sandbox::Sandbox,
};
use crate::{
    ids::NodeId,
    machine::{encoding::added, maps::diff, rejection::Rejection, state::State, versions},
};

/// The most host names in a network. Each gets an address of a /24 inside the containers.
pub const NAMES_MAX: usize = 254;
/// The most instances of one name that a worker gets.
pub const PEERS_MAX: usize = 100;

/// All host names of a network, each with the instances behind it. Several LRPs may share a name.
pub type Members = BTreeMap<Arc<str>, Vec<Peer>>;

/// An instance in a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The address of its cell.
    pub address: Arc<str>,
    #[serde(rename = "door")]
    pub tunnel_port: TunnelPort,
    /// `None` for an instance without an [address](addresses). It is a peer only while it serves.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub host: Option<Arc<Host>>,
}

/// An instance as a host of its network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    pub address: u32,
    /// The name of its index, such as `web-1`.
    pub name: String,
    /// The name that the container itself sees, in lower case.
    pub alias: String,
    /// Whether it is the healthy copy of its index, which callers of its LRP should use.
    pub is_serving: bool,
    /// Whether the names of its LRP resolve to the addresses of the instances.
    pub is_listed: bool,
}

impl Peer {
    pub fn is_serving(&self) -> bool {
        self.host.as_ref().is_none_or(|host| host.is_serving)
    }
}

impl Sandbox {
    /// Each network, with the further names that the LRP has there.
    pub fn networks(&self) -> impl Iterator<Item = (&str, Vec<&str>)> {
        let first = self
            .network
            .iter()
            .map(|network| (&*network.name, network.names.iter().map(|name| &**name).collect()));
        let further = self.extras.iter().flat_map(|extras| &extras.networks);
        first.chain(
            further.map(|network| (&*network.name, network.names.iter().map(|name| &**name).collect())),
        )
    }

    fn lists_instances(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.endpoint_mode == "dnsrr")
    }
}

/// The name of one index in its networks: `web-1` for the first of `web`, as in Docker Compose.
fn instance_name(key: &ActualKey) -> String {
    format!("{}-{}", key.guid.as_str().to_ascii_lowercase(), u64::from(key.index) + 1)
}

/// Returns the default host name of an instance with an address, which is usually its instance name. Index 0 uses the
/// guid of its LRP instead if it may have data, because data can depend on the host name, as RabbitMQ's does.
pub fn hostname(key: &ActualKey, sandbox: &Sandbox) -> String {
    let may_have_data = !sandbox.lists_instances()
        || sandbox.volumes.iter().any(|mount| !mount.read_only)
        || !sandbox.kept_paths().is_empty();
    if key.index == 0 && may_have_data { key.guid.to_string() } else { instance_name(key) }
}

/// The host names of an LRP in one of its networks, in lower case: its guid, and those in `names`.
fn host_names(guid: &ProcessGuid, definition: &Definition, network: &str) -> BTreeSet<Arc<str>> {
    let names =
        definition.sandbox.networks().filter(|(name, _)| *name == network).flat_map(|(_, names)| names);
    names.chain([guid.as_str()]).map(|name| name.to_ascii_lowercase().into()).collect()
}

/// Returns the members of a network. Reads only its LRPs. The result stays the same while
/// [`Lrps::is_unchanged`].
pub fn members(lrps: &Lrps, network: &str) -> Members {
    by_name(lrps, network, |guid| {
        lrps.groups_of(guid)
            .flat_map(|(key, group)| peers(lrps, network, key, group))
            .chain(last_resorts(lrps, network, guid))
            .collect()
    })
}

/// The members of all networks, ordered by name.
pub fn all(lrps: &Lrps) -> impl Iterator<Item = (Arc<str>, Members)> {
    let names: BTreeSet<&Arc<str>> = lrps.indexes.networks.iter().map(|(name, _)| name).collect();
    names.into_iter().map(|name| (name.clone(), members(lrps, name)))
}

/// Returns the members of a network for a worker, with at most [`PEERS_MAX`] instances of each name, the serving ones
/// first. Each worker gets another subset, so that every instance receives traffic.
pub(crate) fn members_for(state: &State, network: &str, worker: NodeId) -> Members {
    let lrps = &state.lrps;
    let has_addresses = addresses::are_supported_on(state, worker);
    let has_tls = state.allows_on(worker, versions::V7);
    // Leaves out what a worker of an older version does not know.
    let for_worker_version = |mut peer: Peer| {
        if !has_tls {
            peer.tunnel_port.secret = None;
        }
        if has_addresses {
            Some(peer)
        } else if peer.is_serving() {
            Some(Peer { host: None, ..peer })
        } else {
            None
        }
    };

    // The subset starts at an index that depends on the worker, and wraps around.
    let offset = xxh3_64(&worker.0.to_le_bytes());
    let mut members = by_name(lrps, network, |guid| {
        let last = lrps.actual.get_prev(&ActualKey::new(guid, u32::MAX)).filter(|(key, _)| key.guid == *guid);
        let index_count = last.map_or(1, |(key, _)| u64::from(key.index) + 1);
        let first = (offset % index_count) as u32;
        let wrapped = lrps.groups_of(guid).take_while(|(key, _)| key.index < first);
        let groups = lrps.groups_from(ActualKey::new(guid, first)).chain(wrapped);
        let mut serving = Vec::new();
        let mut others = Vec::new();
        let candidates = groups.flat_map(|(key, group)| peers(lrps, network, key, group));
        for peer in candidates.chain(last_resorts(lrps, network, guid)).filter_map(for_worker_version) {
            if peer.is_serving() {
                serving.push(peer);
            } else {
                others.push(peer);
            }
            if serving.len() == PEERS_MAX {
                break;
            }
        }
        serving.into_iter().chain(others).take(PEERS_MAX).collect()
    });

    // A name that several LRPs share may still have too many.
    for peers in members.values_mut().filter(|peers| peers.len() > PEERS_MAX) {
        let first = (offset % peers.len() as u64) as usize;
        peers.rotate_left(first);
        peers.sort_by_key(|peer| !peer.is_serving());
        peers.truncate(PEERS_MAX);
    }
    members
}

/// Maps each host name in a network to the peers of all LRPs with that name. `peers_of` returns the peers of one LRP.
fn by_name(lrps: &Lrps, network: &str, peers_of: impl Fn(&ProcessGuid) -> Vec<Peer>) -> Members {
    let mut members = Members::new();
    for desired in desired_in(lrps, network) {
        let peers = peers_of(&desired.guid);
        for name in host_names(&desired.guid, &desired.definition, network) {
            members.entry(name).or_default().extend_from_slice(&peers);
        }
    }
    members
}

/// Returns the networks whose members differ for any worker, and possibly some others.
pub(crate) fn changed(before: &Lrps, after: &Lrps) -> BTreeSet<Arc<str>> {
    if before.indexes.networks.is_empty() && after.indexes.networks.is_empty() {
        return BTreeSet::new();
    }
    let networks_of = |lrps: &Lrps, guid: &ProcessGuid| -> Vec<Arc<str>> {
        let networks =
            lrps.desired(guid.as_str()).into_iter().flat_map(|lrp| lrp.definition.sandbox.networks());
        networks.map(|(name, _)| name.into()).collect()
    };

    // All networks of an LRP that has changed, before and after the change.
    let guids =
        diff(&before.desired, &after.desired).map(|(guid, ..)| guid).chain(after.redefined_since(before));
    // Any other record may decide whether a stranded instance is a peer, or take its address.
    let have_records_changed = !after.actual.ptr_eq(&before.actual);
    let stranded = have_records_changed.then(|| after.stranded.keys()).into_iter().flatten();
    let stranded = stranded.chain(diff(&before.stranded, &after.stranded).map(|(key, ..)| key));
    let guids: BTreeSet<_> = guids.chain(stranded.map(|key| &key.guid)).collect();
    let of_lrps =
        guids.into_iter().flat_map(|guid| [networks_of(before, guid), networks_of(after, guid)]).flatten();

    // The networks in which a changed index has other peers.
    let of_instances = diff(&before.actual, &after.actual).flat_map(|(key, old, new)| {
        networks_of(after, &key.guid).into_iter().filter(move |network| {
            // An added or removed index may change the subset of peers that each worker gets (see `members_for`).
            let (Some(old), Some(new)) = (old, new) else { return true };
            peers(before, network, key, old) != peers(after, network, key, new)
        })
    });
    of_lrps.chain(of_instances).collect()
}

/// Returns the instances of a desired index as peers of `network`. Leaves out those that have to stop, and those whose
/// version is not in this network, as can happen during an update.
fn peers(lrps: &Lrps, network: &str, key: &ActualKey, group: &Group) -> Vec<Peer> {
    if !lrps.is_desired(key) {
        return Vec::new();
    }
    let any_domain = None;
    let chosen = group.resolved(any_domain).map(|(presence, _)| presence);
    group
        .records()
        .filter_map(|(presence, actual)| peer(lrps, network, key, actual, chosen == Some(presence)))
        .collect()
}

/// Returns the stranded instances of an LRP as peers, if no other instance serves. If the address of such an instance
/// has been reassigned, its peer has no `host`.
fn last_resorts<'a>(lrps: &'a Lrps, network: &'a str, guid: &'a ProcessGuid) -> impl Iterator<Item = Peer> {
    lrps.last_resorts(guid).filter_map(move |(key, actual)| {
        let is_chosen = true;
        let peer = peer(lrps, network, key, actual, is_chosen)?;
        Some(if lrps.is_address_taken(actual) { Peer { host: None, ..peer } } else { peer })
    })
}

/// Returns an instance as a peer of `network`, or `None` if it is not one. `is_chosen` tells whether it is
/// the copy of its index that callers should use.
fn peer(lrps: &Lrps, network: &str, key: &ActualKey, actual: &ActualRecord, is_chosen: bool) -> Option<Peer> {
    if actual.stopping().is_some() {
        return None;
    }
    let program = lrps.program(&key.guid, actual.version)?;
    let sandbox = &program.definition.sandbox;
    if !sandbox.networks().any(|(name, _)| name == network) {
        return None;
    }
    let is_serving = is_chosen && actual.is_running();
    match (&actual.attachment, &actual.phase) {
        (Some(attachment), _) => {
            let alias = sandbox
                .container
                .as_ref()
                .map(|container| container.hostname.clone())
                .filter(|name| !name.is_empty());
            let host = Host {
                address: attachment.address,
                name: instance_name(key),
                alias: alias.unwrap_or_else(|| hostname(key, sandbox)).to_ascii_lowercase(),
                is_serving,
                is_listed: sandbox.lists_instances(),
            };
            Some(Peer {
                address: attachment.cell.clone(),
                tunnel_port: attachment.tunnel_port,
                host: Some(Arc::new(host)),
            })
        }
        // An instance without an address of its own is a peer only while it serves.
        (None, InstancePhase::Running { net, .. }) if is_serving => {
            Some(Peer { address: net.address.clone(), tunnel_port: net.tunnel_port?, host: None })
        }
        (None, _) => None,
    }
}

fn desired_in<'a>(lrps: &'a Lrps, network: &'a str) -> impl Iterator<Item = &'a Arc<DesiredRecord>> {
    let from = lrps.indexes.networks.range((Arc::from(network), Guid::lowest())..);
    from.take_while(move |(name, _)| **name == *network).filter_map(|(_, guid)| lrps.desired.get(guid))
}

/// Refuses a definition that would give a network more than [`NAMES_MAX`] names.
pub(super) fn check_names(lrps: &Lrps, guid: &ProcessGuid, definition: &Definition) -> Result<(), Rejection> {
    for (network, _) in definition.sandbox.networks() {
        let mut names = host_names(guid, definition, network);
        for other in desired_in(lrps, network).filter(|other| other.guid != *guid) {
            names.append(&mut host_names(&other.guid, &other.definition, network));
        }
        if names.len() > NAMES_MAX {
            return Err(Rejection::too_many(&format!("host names in network {network}"), NAMES_MAX));
        }
    }
    Ok(())
}
