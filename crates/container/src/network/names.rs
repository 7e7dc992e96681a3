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
    own_address: Ipv4Addr,
    own_names: Vec<String>,
    /// Whether a name of one network hides the same name of later ones.
    is_ranked: bool,
    tunnel_ports: BTreeMap<String, Vec<TunnelPort>>,
    instances: BTreeMap<Ipv4Addr, Instance>,
    /// The addresses that this container has got in DNS responses, each with the lookup that returned it.
    lookups: BTreeMap<Ipv4Addr, NameLookup>,
    /// The names whose instances have had no addresses, as those that 0.3.0 started.
    behind_tunnel_ports: BTreeSet<String>,
    lookups_changed: bool,
    /// The number of calls of `rotate`.
    rotations: usize,
}

/// What the container asked for when it got an address.
#[derive(Clone, PartialEq)]
struct NameLookup {
    name: String,
    /// The index that had the address; `None` if it stands for all.
    host: Option<String>,
}

impl Names {
    pub(super) fn new(
        range: AddressRange,
        own_address: Ipv4Addr,
        own_names: Vec<String>,
        is_ranked: bool,
    ) -> Self {
        Self {
            range,
            own_address,
            own_names,
            is_ranked,
            tunnel_ports: BTreeMap::new(),
            instances: BTreeMap::new(),
            lookups: BTreeMap::new(),
            behind_tunnel_ports: BTreeSet::new(),
            lookups_changed: false,
            rotations: 0,
        }
    }

    /// Whether this container has an address of its own. Those without one all use the same address.
    fn has_own_address(&self) -> bool {
        self.own_address != self.range.common()
    }

    /// Replaces the known names and instances by those in `files`, one file for each network. If the networks are
    /// ranked, a name in one file hides the same name in later files.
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
            if !self.has_own_address() {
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

    /// The instance that has this address now.
    pub(super) fn instance_at(&self, address: Ipv4Addr) -> Option<&Instance> {
        self.instances.get(&address)
    }

    /// Returns the instances that a DNS name refers to. The name of an LRP takes precedence over the host name or alias
    /// of a single instance.
    fn instances_named(&self, name: &str) -> Vec<&Instance> {
        if name.is_empty() {
            return Vec::new();
        }
        let is_lrp_name = self.tunnel_ports.contains_key(name);
        let has_name = |instance: &&Instance| {
            if is_lrp_name {
                instance.names.iter().any(|known| known == name)
            } else {
                instance.host == name || instance.alias == name
            }
        };
        let mut instances = Vec::from_iter(self.instances().filter(has_name));
        // If the name is also the alias of a listed instance, it resolves only to that index, even if an LRP has the
        // name too.
        let aliased = Vec::from_iter(instances.iter().copied().filter(|instance| instance.alias == name));
        if aliased.iter().any(|instance| instance.is_listed) {
            let hosts: BTreeSet<_> = aliased.iter().map(|instance| &instance.host).collect();
            instances.retain(|instance| hosts.contains(&instance.host));
        }
        instances
    }

    /// Returns the addresses of a name, which must be in lower case. Empty unless a network has the name.
    pub(super) fn resolve(&mut self, name: &str) -> Vec<Ipv4Addr> {
        let mut answers = self.listed_addresses(name);
        self.rotate(&mut answers);
        // A name of this container resolves to its own address first. The lookup is not remembered, because replicas
        // find each other this way, and an address must not be redirected to another replica.
        let is_own_name = self.own_names.iter().any(|own| own.eq_ignore_ascii_case(name));
        let lists_this_container = answers.iter().any(|(address, _)| *address == self.own_address);
        if is_own_name || lists_this_container {
            let others = answers
                .into_iter()
                .map(|(address, _)| address)
                .filter(|address| *address != self.own_address);
            return [self.own_address].into_iter().chain(others).collect();
        }
        let is_lrp_name = self.tunnel_ports.contains_key(name);
        if is_lrp_name
            && answers.is_empty()
            && let Some(address) = self.pick_virtual_address(name)
        {
            answers.push((address, None));
        }
        for (address, host) in &answers {
            self.remember_lookup(*address, NameLookup { name: name.to_owned(), host: host.clone() });
        }
        answers.into_iter().map(|(address, _)| address).collect()
    }

    /// Returns the address and the host name of one instance for each index behind `name`. Returns nothing for an LRP
    /// that has an unlisted instance or is reached through tunnel ports, because it gets one virtual address instead.
    fn listed_addresses(&self, name: &str) -> Vec<(Ipv4Addr, Option<String>)> {
        let mut instances = self.instances_named(name);
        let is_lrp_name = self.tunnel_ports.contains_key(name);
        let has_unlisted = instances.iter().any(|instance| !instance.is_listed);
        if is_lrp_name && (has_unlisted || self.behind_tunnel_ports.contains(name)) {
            return Vec::new();
        }
        // During an update an index has two instances. Prefer this container, and then one that is serving.
        instances.sort_by_key(|instance| {
            (&instance.host, instance.address != self.own_address, !instance.is_serving)
        });
        instances.dedup_by(|a, b| a.host == b.host);
        instances.into_iter().map(|instance| (instance.address, Some(instance.host.clone()))).collect()
    }

    /// Records the name for which the container got an address, so that the address keeps leading to that name.
    fn remember_lookup(&mut self, address: Ipv4Addr, lookup: NameLookup) {
        // Whoever has asked for one instance must not reach another.
        let is_lookup_of_same_instance =
            |known: &NameLookup| known.host == lookup.host && !self.tunnel_ports.contains_key(&known.name);
        if lookup.host.is_some() && self.lookups.get(&address).is_some_and(is_lookup_of_same_instance) {
            return;
        }
        let previous = self.lookups.insert(address, lookup.clone());
        self.lookups_changed |= previous != Some(lookup);
    }

    /// Whether the remembered lookups have changed since the last call.
    pub(super) fn take_lookups_changed(&mut self) -> bool {
        std::mem::take(&mut self.lookups_changed)
    }

    /// Picks one address to stand for all instances of a name: the one that the name had, else an unused one, else
    /// that of a name that is gone.
    fn pick_virtual_address(&self, name: &str) -> Option<Ipv4Addr> {
        let rank = |address| match self.lookups.get(&address) {
            Some(lookup) if lookup.name == name => Some((0, address)),
            None => Some((1, address)),
            Some(lookup) if !self.tunnel_ports.contains_key(&lookup.name) => Some((2, address)),
            Some(_) => None,
        };
        self.range.virtual_addresses().filter_map(rank).min().map(|(_, address)| address)
    }

    /// Returns the best instances for a new connection to an address: its present holder if that is up and serving, or
    /// else the best ranked ones of the name for which this container got the address.
    pub(super) fn targets(&self, address: Ipv4Addr, is_up: impl Fn(&Instance) -> bool) -> Vec<&Instance> {
        let holder = self.instance_at(address);
        if holder.is_some_and(|holder| holder.is_serving && is_up(holder)) {
            return Vec::from_iter(holder);
        }
        let Some(NameLookup { name, host }) = self.lookups.get(&address) else {
            return Vec::from_iter(holder);
        };
        let mut instances = self.instances_named(name);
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

    /// Returns the instances that may take a connection to `address` after `first` has refused it. The other instance
    /// of the same index comes first. All serving instances of the name follow if the address is virtual, or if `first`
    /// has not accepted a connection yet (`is_new`): without a health check, it counts as serving before it listens.
    pub(super) fn substitutes(&self, address: Ipv4Addr, first: &Instance, is_new: bool) -> Vec<&Instance> {
        let Some(NameLookup { name, host }) = self.lookups.get(&address) else { return Vec::new() };
        let mut instances = self.instances_named(name);
        let takes_any = (host.is_none() || is_new) && instances.contains(&first);
        instances.retain(|instance| {
            let is_eligible = instance.host == first.host || (takes_any && instance.is_serving);
            is_eligible && instance.address != first.address
        });
        instances.sort_by_key(|instance| instance.host != first.host);
        instances
    }

    /// Whether `name` must be reached through tunnel ports, because one of them belongs to no instance with an address.
    /// While the name has no instances, it keeps that state, because the relay waits for the next instance.
    fn is_behind_tunnel_ports(&self, name: &String) -> bool {
        let named = self.instances().filter(|instance| instance.names.contains(name));
        let tokens: BTreeSet<_> = named.map(|instance| instance.tunnel_port.token).collect();
        let has_port_without_address =
            self.tunnel_ports[name].iter().any(|tunnel_port| !tokens.contains(&tunnel_port.token));
        let awaits_next_instance = tokens.is_empty() && self.behind_tunnel_ports.contains(name);
        has_port_without_address || awaits_next_instance
    }

    /// The addresses whose connections have to pass through [`super::tunnel_port::relay_call`].
    pub(super) fn relayed(&self) -> BTreeSet<Ipv4Addr> {
        let mut relayed = BTreeSet::new();
        for (address, lookup) in &self.lookups {
            let belongs_to_instance = self.instances.contains_key(address);
            let needs_tunnel_port =
                !self.has_own_address() || self.behind_tunnel_ports.contains(&lookup.name);
            if needs_tunnel_port && !belongs_to_instance {
                relayed.insert(*address);
            }
        }
        relayed
    }

    /// All addresses that lead to members.
    pub(super) fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.instances.keys().chain(self.lookups.keys()).copied()
    }

    /// Returns the tunnel ports of the name that resolved to `address`, rotated to spread the load. Returns `None` if
    /// no lookup has returned that address.
    pub(super) fn listeners_at(&mut self, address: Ipv4Addr) -> Option<Vec<TunnelPort>> {
        let name = &self.lookups.get(&address)?.name;
        let mut tunnel_ports = self.tunnel_ports.get(name).cloned().unwrap_or_default();
        self.rotate(&mut tunnel_ports);
        Some(tunnel_ports)
    }

    /// Rotates a list by a pseudo-random offset.
    fn rotate<T>(&mut self, list: &mut [T]) {
        self.rotations += 1;
        // A hash, because calls that alternate between two names would always get the same order otherwise.
        let first = (self.rotations.wrapping_mul(0x9e37_79b9) >> 16).checked_rem(list.len());
        list.rotate_left(first.unwrap_or_default());
    }
}
