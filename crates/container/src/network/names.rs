//! The names of a container's networks, and the instances behind each address.
//!
//! Programs cache addresses for ever. So an address that this container got for a name keeps leading to that name,
//! also after its instance has gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use super::AddressRange;
use crate::request::{Instance, NetworkFile, TunnelPort};

/// Maps the host names of a container's networks to addresses, and addresses to instances.
pub(super) struct Names {
    range: AddressRange,
    own: Ipv4Addr,
    own_names: Vec<String>,
    /// Whether a name of one network hides the same name of later ones.
    is_ranked: bool,
    tunnel_ports: BTreeMap<String, Vec<TunnelPort>>,
    instances: BTreeMap<Ipv4Addr, Instance>,
    given: BTreeMap<Ipv4Addr, NameLookup>,
    /// The names whose instances have had no addresses, as those that 0.3.0 started.
    behind_tunnel_ports: BTreeSet<String>,
    has_news: bool,
    turn: usize,
}

/// What the container asked for when it got an address.
#[derive(Clone, PartialEq)]
struct NameLookup {
    name: String,
    /// The index that had the address; `None` if it stands for all.
    host: Option<String>,
}

impl Names {
    pub(super) fn new(range: AddressRange, own: Ipv4Addr, own_names: Vec<String>, is_ranked: bool) -> Self {
        Self {
            range,
            own,
            own_names,
            is_ranked,
            tunnel_ports: BTreeMap::new(),
            instances: BTreeMap::new(),
            given: BTreeMap::new(),
            behind_tunnel_ports: BTreeSet::new(),
            has_news: false,
            turn: 0,
        }
    }

    /// Replaces the members by those of these networks.
    pub(super) fn load(&mut self, files: impl Iterator<Item = NetworkFile>) {
        self.tunnel_ports.clear();
        self.instances.clear();
        for NetworkFile::V1 { mut names, mut instances } in files {
            let is_visible = |name: &String| !self.is_ranked || !self.tunnel_ports.contains_key(name);
            names.retain(|name, _| is_visible(name));
            for instance in &mut instances {
                instance.names.retain(is_visible);
            }
            for (name, tunnel_ports) in names {
                self.tunnel_ports.entry(name.to_ascii_lowercase()).or_default().extend(tunnel_ports);
            }
            // A container without an address of its own calls only tunnel ports.
            if self.own == self.range.common() {
                continue;
            }
            for instance in instances {
                let known = self.instances.entry(instance.address);
                known.and_modify(|known| known.names.extend_from_slice(&instance.names)).or_insert(instance);
            }
        }
        self.behind_tunnel_ports =
            self.tunnel_ports.keys().filter(|name| self.is_behind_tunnel_ports(name)).cloned().collect();
    }

    pub(super) fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.instances.values()
    }

    pub(super) fn holder(&self, address: Ipv4Addr) -> Option<&Instance> {
        self.instances.get(&address)
    }

    /// The names of LRPs hide those of single instances.
    fn named(&self, name: &str) -> Vec<&Instance> {
        if name.is_empty() {
            return Vec::new();
        }
        let is_of_lrp = self.tunnel_ports.contains_key(name);
        let has_name = |instance: &&Instance| {
            if is_of_lrp {
                instance.names.iter().any(|known| known == name)
            } else {
                instance.host == name || instance.alias == name
            }
        };
        let mut instances = Vec::from_iter(self.instances().filter(has_name));
        // A host name must lead to its own instance, even if it is the name of the LRP.
        let aliased = Vec::from_iter(instances.iter().copied().filter(|instance| instance.alias == name));
        if aliased.iter().any(|instance| instance.is_listed) {
            let hosts: BTreeSet<_> = aliased.iter().map(|instance| &instance.host).collect();
            instances.retain(|instance| hosts.contains(&instance.host));
        }
        instances
    }

    /// Empty unless a network has the name, which must be in lower case.
    pub(super) fn resolve(&mut self, name: &str) -> Vec<Ipv4Addr> {
        let mut answers = self.listed_addresses(name);
        self.rotate(&mut answers);
        // Replicas find each other this way, so no address may lead to another one of them.
        let is_own_name = self.own_names.iter().any(|own| own.eq_ignore_ascii_case(name));
        let has_own_address = answers.iter().any(|(address, _)| *address == self.own);
        if is_own_name || has_own_address {
            let others =
                answers.into_iter().map(|(address, _)| address).filter(|address| *address != self.own);
            return [self.own].into_iter().chain(others).collect();
        }
        let is_of_lrp = self.tunnel_ports.contains_key(name);
        if is_of_lrp
            && answers.is_empty()
            && let Some(address) = self.stand_in(name)
        {
            answers.push((address, None));
        }
        for (address, host) in &answers {
            self.remember_lookup(*address, NameLookup { name: name.to_owned(), host: host.clone() });
        }
        answers.into_iter().map(|(address, _)| address).collect()
    }

    /// The address and the host name of one instance for each index. Empty if one address has to stand for all.
    fn listed_addresses(&self, name: &str) -> Vec<(Ipv4Addr, Option<String>)> {
        let mut instances = self.named(name);
        let is_of_lrp = self.tunnel_ports.contains_key(name);
        let has_unlisted = instances.iter().any(|instance| !instance.is_listed);
        if is_of_lrp && (has_unlisted || self.behind_tunnel_ports.contains(name)) {
            return Vec::new();
        }
        // Of the copies of an index, this container comes first, and then one that serves.
        instances
            .sort_by_key(|instance| (&instance.host, instance.address != self.own, !instance.is_serving));
        instances.dedup_by(|a, b| a.host == b.host);
        instances.into_iter().map(|instance| (instance.address, Some(instance.host.clone()))).collect()
    }

    fn remember_lookup(&mut self, address: Ipv4Addr, lookup: NameLookup) {
        // Whoever has asked for one instance must not reach another.
        let is_of_instance =
            |known: &NameLookup| known.host == lookup.host && !self.tunnel_ports.contains_key(&known.name);
        if lookup.host.is_some() && self.given.get(&address).is_some_and(is_of_instance) {
            return;
        }
        let previous = self.given.insert(address, lookup.clone());
        self.has_news |= previous != Some(lookup);
    }

    /// Whether an address has got a meaning since the last call.
    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// The address that the name had, or an unused one, or that of a name that is gone.
    fn stand_in(&self, name: &str) -> Option<Ipv4Addr> {
        let rank = |address| match self.given.get(&address) {
            Some(meaning) if meaning.name == name => Some((0, address)),
            None => Some((1, address)),
            Some(meaning) if !self.tunnel_ports.contains_key(&meaning.name) => Some((2, address)),
            Some(_) => None,
        };
        self.range.of_names().filter_map(rank).min().map(|(_, address)| address)
    }

    /// The instances that are equally right for a new connection to an address.
    pub(super) fn targets(&self, address: Ipv4Addr, is_up: impl Fn(&Instance) -> bool) -> Vec<&Instance> {
        let holder = self.holder(address);
        if holder.is_some_and(|holder| holder.is_serving && is_up(holder)) {
            return Vec::from_iter(holder);
        }
        let Some(NameLookup { name, host }) = self.given.get(&address) else { return Vec::from_iter(holder) };
        let mut instances = self.named(name);
        // Another LRP has got the address.
        if holder.is_some_and(|holder| !instances.contains(&holder)) {
            return Vec::from_iter(holder);
        }
        let rank = |instance: &Instance| {
            let has_same_index = Some(&instance.host) == host.as_ref();
            (is_up(instance), instance.is_serving, instance.address == address, has_same_index)
        };
        let best = instances.iter().map(|instance| rank(instance)).max();
        instances.retain(|instance| Some(rank(instance)) == best);
        instances
    }

    /// The instances that may take a call which `first` refuses: the other copy of its index, and all healthy ones if
    /// the address is that of a name or `first` is new. Without a health check, it counts as healthy before it listens.
    pub(super) fn substitutes(&self, address: Ipv4Addr, first: &Instance, is_new: bool) -> Vec<&Instance> {
        let Some(NameLookup { name, host }) = self.given.get(&address) else { return Vec::new() };
        let mut instances = self.named(name);
        let takes_any = (host.is_none() || is_new) && instances.contains(&first);
        instances.retain(|instance| {
            let is_eligible = instance.host == first.host || (takes_any && instance.is_serving);
            is_eligible && instance.address != first.address
        });
        instances.sort_by_key(|instance| instance.host != first.host);
        instances
    }

    /// A name stays so while it has no instance, because the relay waits for the next one.
    fn is_behind_tunnel_ports(&self, name: &String) -> bool {
        let named = self.instances().filter(|instance| instance.names.contains(name));
        let tokens: BTreeSet<_> = named.map(|instance| instance.tunnel_port.token).collect();
        let has_port_without_address =
            self.tunnel_ports[name].iter().any(|tunnel_port| !tokens.contains(&tunnel_port.token));
        let awaits_next_instance = tokens.is_empty() && self.behind_tunnel_ports.contains(name);
        has_port_without_address || awaits_next_instance
    }

    /// The addresses whose connections have to pass through [`super::tunnel_port::call`].
    pub(super) fn relayed(&self) -> BTreeSet<Ipv4Addr> {
        let free = self.given.iter().filter(|(address, _)| self.holder(**address).is_none());
        let relayed = free.filter(|(_, meaning)| {
            self.own == self.range.common() || self.behind_tunnel_ports.contains(&meaning.name)
        });
        relayed.map(|(address, _)| *address).collect()
    }

    /// All addresses that lead to members.
    pub(super) fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.instances.keys().chain(self.given.keys()).copied()
    }

    /// The tunnel ports behind an address, each time with another one first. `None` if no name has the address.
    pub(super) fn listeners_at(&mut self, address: Ipv4Addr) -> Option<Vec<TunnelPort>> {
        let name = &self.given.get(&address)?.name;
        let mut tunnel_ports = self.tunnel_ports.get(name).cloned().unwrap_or_default();
        self.rotate(&mut tunnel_ports);
        Some(tunnel_ports)
    }

    fn rotate<T>(&mut self, list: &mut [T]) {
        self.turn += 1;
        // A hash, because calls that alternate between two names would always get the same order otherwise.
        let first = (self.turn.wrapping_mul(0x9e37_79b9) >> 16).checked_rem(list.len());
        list.rotate_left(first.unwrap_or_default());
    }
}
