//! The healthy endpoints of LRPs, by name.
//!
//! Each node has one [`EndpointTable`] for its HTTP API and its DNS server. [`Endpoints`] brings it up to date with a
//! state. It checks only the LRPs and instances that differ from the state before, so a change costs the
//! same in a cluster of any size.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{
    Lrps,
    actual::{ActualKey, ActualRecord, InstancePhase, NetInfo, PortMapping},
    desired::DesiredRecord,
    guid::ProcessGuid,
};
use crate::{
    ids::NodeId,
    machine::{
        maps::{diff, set_or_remove},
        state::State,
    },
};

/// The field of `routes` that has the names of an LRP.
pub(crate) const NAMES: &str = "names";
/// The longest label in DNS.
const LABEL_BYTES_MAX: usize = 63;

/// Keeps a node's table of healthy service endpoints in step with the LRPs.
#[derive(Debug, Clone, Default)]
pub struct Endpoints {
    seen: Lrps,
    table: EndpointTable,
}

/// The healthy endpoints of all LRPs at one moment, by name. A clone shares everything with its original.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct EndpointTable {
    index: u64,
    /// By name in lower case, because DNS ignores case.
    lists: OrdMap<Arc<str>, List>,
    /// By the name of the list. A map for each list would take several times the memory, because most LRPs
    /// have one or two instances.
    instances: OrdMap<(Arc<str>, ActualKey), Instance>,
    /// The zone of each node, as its last cell announced it. While a node restarts, it has no cell.
    zones: OrdMap<NodeId, Arc<str>>,
}

/// The list of healthy instances under a name. [`EndpointTable::endpoints`] has its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    name: Arc<str>,
    index: u64,
    /// The number of LRPs with this name. Without any, the table has no such list.
    lrps: u32,
}

/// The network addresses and the node of a healthy instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Instance {
    pub(crate) net: Arc<NetInfo>,
    node: NodeId,
}

/// A port of a healthy instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint<'a> {
    pub key: &'a ActualKey,
    /// The address of its cell.
    pub address: &'a str,
    pub port: PortMapping,
    /// Whether this is the first port in the definition.
    pub is_first: bool,
    /// The zone of its cell. If only the zone changes, the list keeps its index.
    pub zone: &'a str,
}

/// The changes between two states.
struct Changes<'a> {
    table: &'a mut EndpointTable,
    /// The LRPs of the newer state.
    lrps: &'a Lrps,
    /// The log index of the newer state.
    index: u64,
}

/// Returns the names of an LRP in lower case: those in `routes.names`, or else its guid. An empty list gives it no
/// name. A value that is not a list of names is meant for another router, and is ignored.
pub fn names_of(desired: &DesiredRecord) -> BTreeSet<Arc<str>> {
    let lower = |name: &str| Arc::from(name.to_ascii_lowercase());
    match desired.changeable.routes.get(NAMES).and_then(|value| names_in(value)) {
        Some(names) => names.iter().filter(|name| !name.is_empty()).map(|name| lower(name)).collect(),
        None => {
            let guid = Arc::<str>::from(desired.guid.clone());
            // Most guids are in lower case already, so share the string instead of copying it.
            let is_lower = !guid.bytes().any(|byte| byte.is_ascii_uppercase());
            BTreeSet::from([if is_lower { guid } else { lower(&guid) }])
        }
    }
}

/// The names in a value of `routes.names`. `None` if it is not a list of strings.
pub(crate) fn names_in(value: &str) -> Option<Vec<String>> {
    serde_json::from_str(value).ok()
}

/// Whether DNS can express a name. Other names work only over HTTP.
pub fn is_label(name: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=LABEL_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_legal)
}

/// The key of an instance in [`EndpointTable::instances`].
fn entry_key(list: &List, key: &ActualKey) -> (Arc<str>, ActualKey) {
    (list.name.clone(), key.clone())
}

/// The instance of an index, if callers may use it: the copy that clients see is healthy, has a port, and
/// does not have to stop.
pub(crate) fn listed(lrps: &Lrps, key: &ActualKey) -> Option<Instance> {
    if !lrps.is_desired(key) {
        return None;
    }
    let any_domain = None;
    let (_, actual) = lrps.group(key)?.resolved(any_domain)?;
    reachable(actual)
}

/// Returns the reachable stranded instances of an LRP, but only if it has no other instance that serves.
pub(crate) fn last_resorts<'a>(
    lrps: &'a Lrps,
    guid: &'a ProcessGuid,
) -> impl Iterator<Item = (&'a ActualKey, Instance)> {
    lrps.last_resorts(guid).filter_map(|(key, actual)| Some((key, reachable(actual)?)))
}

/// Returns the addresses of a healthy instance, with its fixed ports. `None` if it is stopping, idle or has
/// no port.
fn reachable(actual: &ActualRecord) -> Option<Instance> {
    let InstancePhase::Running { instance, net, stopping: None } = &actual.phase else { return None };
    let mut net = net.clone();
    for fixed in actual.bindings.iter().flat_map(|bindings| &bindings.ports) {
        // Skip a port that is mapped already: listed twice, the instance would get twice its share of the traffic.
        if fixed.is_endpoint() && net.ports.iter().all(|port| port.container_port != fixed.port) {
            let port = PortMapping { container_port: fixed.port, host_port: fixed.host_port };
            Arc::make_mut(&mut net).ports.push(port);
        }
    }
    if net.is_idle || net.ports.is_empty() {
        return None;
    }
    Some(Instance { net, node: instance.cell.node })
}

impl Endpoints {
    pub fn table(&self) -> &EndpointTable {
        &self.table
    }

    /// Whether the table may differ from that of `state`. Compares only pointers.
    pub fn may_differ(&self, state: &State) -> bool {
        self.table.index == 0 || !state.lrps.is_unchanged(&self.seen)
    }

    /// Brings the table up to date with a newer state. Returns whether a list has changed; a new table counts
    /// as a change, because its readers may know other lists from another node.
    pub fn follow(&mut self, state: &State) -> bool {
        let seen = std::mem::replace(&mut self.seen, state.lrps.clone());
        for (node, _, new) in diff(&seen.cells, &state.lrps.cells) {
            if let Some(cell) = new {
                self.table.zones.insert(*node, cell.zone.clone());
            }
        }

        let index_before = self.table.index;
        let is_new_table = index_before == 0;
        if is_new_table {
            self.table.index = state.index();
        }
        let mut changes = Changes { table: &mut self.table, lrps: &state.lrps, index: state.index() };
        for (guid, old, new) in diff(&seen.desired, &state.lrps.desired) {
            changes.update_lrp(guid, old, new);
        }

        let changed_records = diff(&seen.actual, &state.lrps.actual).map(|(key, ..)| key);
        let changed_stranded = diff(&seen.stranded, &state.lrps.stranded).map(|(key, ..)| key);
        let mut changed_lrps =
            BTreeSet::from_iter(diff(&seen.desired, &state.lrps.desired).map(|(guid, ..)| guid));
        for key in changed_records.chain(changed_stranded) {
            changes.update_instance(key);
            changed_lrps.insert(&key.guid);
        }
        // Whether a stranded instance is listed depends on all other instances of its LRP, so these come last.
        for guid in changed_lrps {
            changes.update_stranded(guid);
        }
        self.table.index != index_before
    }
}

impl Changes<'_> {
    /// Updates the lists after the names or the instance count of an LRP have changed. The caller applies the changes
    /// of individual instances afterwards.
    fn update_lrp(
        &mut self,
        guid: &ProcessGuid,
        before: Option<&Arc<DesiredRecord>>,
        after: Option<&Arc<DesiredRecord>>,
    ) {
        let names = |desired: Option<&Arc<DesiredRecord>>| {
            desired.map(|desired| names_of(desired)).unwrap_or_default()
        };
        let old_names = names(before);
        let new_names = names(after);
        for name in old_names.difference(&new_names) {
            self.remove_from_list(name, guid);
        }
        for name in new_names.difference(&old_names) {
            self.add_to_list(name, guid);
        }
        let count = |desired: Option<&Arc<DesiredRecord>>| desired.map_or(0, |desired| desired.instances());
        let old_count = count(before);
        let new_count = count(after);
        // Skip system LRPs: their records change along with their count, so `follow` updates them anyway.
        if old_count != new_count && !self.lrps.is_system(guid) {
            // Only the indexes from the lower count on have become desired, or stopped being so.
            let lrps = self.lrps;
            let from = ActualKey::new(guid, old_count.min(new_count));
            for (key, _) in lrps.groups_from(from) {
                self.update_instance(key);
            }
        }
    }

    /// Adds an LRP and its instances to the list `name`, and creates the list if it does not exist.
    fn add_to_list(&mut self, name: &Arc<str>, guid: &ProcessGuid) {
        let empty = || List { name: name.clone(), index: 0, lrps: 0 };
        self.table.lists.entry(name.clone()).or_insert_with(empty).lrps += 1;
        self.mark_changed(name);
        let lrps = self.lrps;
        for (key, _) in lrps.groups_of(guid) {
            self.set(name, key, listed(lrps, key).as_ref());
        }
    }

    /// Removes an LRP and its instances from the list of a name, and removes the list with its last LRP.
    fn remove_from_list(&mut self, name: &str, guid: &ProcessGuid) {
        let Some(list) = self.table.lists.get_mut(name) else { return };
        list.lrps -= 1;
        let was_last_lrp = list.lrps == 0;
        let first = entry_key(list, &ActualKey::new(guid, 0));
        let entries = self.table.instances.range(first..).map(|(entry, _)| entry);
        let entries_of_lrp = entries.take_while(|(list_name, key)| **list_name == *name && key.guid == *guid);
        for entry in entries_of_lrp.cloned().collect::<Vec<_>>() {
            self.table.instances.remove(&entry);
        }
        self.mark_changed(name);
        if was_last_lrp {
            self.table.lists.remove(name);
        }
    }

    /// Puts an instance on the lists of its LRP, or takes it off. Skips an index with a stranded instance, which
    /// `update_stranded` handles.
    fn update_instance(&mut self, key: &ActualKey) {
        if self.lrps.stranded(key).is_none() {
            self.set_under_all_names(key, listed(self.lrps, key).as_ref());
        }
    }

    /// Updates the entries of the indexes that have a stranded instance. Such an instance is listed only while no
    /// other instance of the LRP serves.
    fn update_stranded(&mut self, guid: &ProcessGuid) {
        let lrps = self.lrps;
        let mut resorts: BTreeMap<_, _> = last_resorts(lrps, guid).collect();
        for (key, _) in lrps.stranded_of(guid) {
            let instance = resorts.remove(key).or_else(|| listed(lrps, key));
            self.set_under_all_names(key, instance.as_ref());
        }
    }

    fn set_under_all_names(&mut self, key: &ActualKey, new_value: Option<&Instance>) {
        // An LRP that is gone has left its lists.
        let Some(desired) = self.lrps.desired(key.guid.as_str()) else { return };

        for name in &names_of(desired) {
            self.set(name, key, new_value);
        }
    }

    fn set(&mut self, name: &str, key: &ActualKey, new_value: Option<&Instance>) {
        let Some(place) = self.table.lists.get(name).map(|list| entry_key(list, key)) else { return };
        if self.table.instances.get(&place) == new_value {
            return;
        }
        set_or_remove(&mut self.table.instances, place, new_value.cloned());
        self.mark_changed(name);
    }

    /// Records that a list has changed.
    fn mark_changed(&mut self, name: &str) {
        self.table.index = self.index;
        if let Some(list) = self.table.lists.get_mut(name) {
            list.index = self.index;
        }
    }
}

impl EndpointTable {
    /// The log index of the first state with these lists that this node has seen. It never falls, even if the
    /// cluster is restored from a backup.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The list of a name in any case. `None` if no LRP has the name.
    pub fn list(&self, name: &str) -> Option<&List> {
        self.lists.get(&*name.to_ascii_lowercase())
    }

    /// All lists, ordered by name.
    pub fn lists(&self) -> impl Iterator<Item = (&str, &List)> {
        self.lists.iter().map(|(name, list)| (&**name, list))
    }

    /// Returns a table for a worker, with only one name and at most `count_max` of its instances. `seed` selects where
    /// that window starts, so different seeds cover all instances. The cost does not depend on the length of the list.
    pub fn window(&self, name: &str, seed: u64, count_max: usize) -> Self {
        let mut window = Self { index: self.index, ..Self::default() };
        let Some(list) = self.list(name) else { return window };
        window.lists.insert(list.name.clone(), list.clone());
        let is_in_list = |((name, _), _): &(&(Arc<str>, ActualKey), &Instance)| *name == list.name;
        let entries_from =
            |key: &ActualKey| self.instances.range(entry_key(list, key)..).take_while(is_in_list);
        let lowest = ActualKey::new(&ProcessGuid::lowest(), 0);

        // For each LRP with this name: its first listed index, and the length of the range up to its last one.
        let mut spans = Vec::new();
        let mut next = entries_from(&lowest).next();
        while let Some(((_, first), _)) = next {
            let end = ActualKey::new(&first.guid, u32::MAX);
            let last = self
                .instances
                .get_prev(&entry_key(list, &end))
                .map_or(first.index, |((_, key), _)| key.index);
            spans.push((first, u64::from(last - first.index) + 1));
            next = entries_from(&end).find(|((_, key), _)| key.guid != first.guid);
        }

        // The seed selects one index in all these ranges. The window begins there, and wraps around.
        let total_len: u64 = spans.iter().map(|(_, len)| len).sum();
        let mut offset = seed % total_len.max(1);
        let mut start = None;
        for (first, len) in spans {
            if offset < len {
                start = Some(ActualKey::new(&first.guid, first.index + offset as u32));
                break;
            }
            offset -= len;
        }
        let Some(start) = start else { return window };

        let before_start = entries_from(&lowest).take_while(|((_, key), _)| *key < start);
        for (entry, Instance { net, node }) in entries_from(&start).chain(before_start).take(count_max) {
            // Tokens and keys are only for the members of its network, and for the proxies.
            let net = Arc::new(NetInfo {
                address: net.address.clone(),
                ports: net.ports.clone(),
                ..NetInfo::default()
            });
            window.instances.insert(entry.clone(), Instance { net, node: *node });
        }
        window
    }

    /// The endpoints of a list, ordered by guid, index, and place in the definition.
    pub fn endpoints<'a>(&'a self, list: &'a List) -> impl Iterator<Item = Endpoint<'a>> {
        let first = entry_key(list, &ActualKey::new(&ProcessGuid::lowest(), 0));
        let instances = self.instances.range(first..).take_while(move |((name, _), _)| *name == list.name);
        instances.flat_map(move |((_, key), Instance { net, node })| {
            let zone = self.zones.get(node).map_or("", |zone| &**zone);
            net.ports.iter().enumerate().map(move |(position, port)| Endpoint {
                key,
                address: &net.address,
                port: *port,
                is_first: position == 0,
                zone,
            })
        })
    }
}

impl List {
    /// As [`EndpointTable::index`], for this list alone.
    pub fn index(&self) -> u64 {
        self.index
    }
}
