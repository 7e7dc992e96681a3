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
        let (tunnel_ports, instances, given, behind_tunnel_ports) = Default::default();
        Self {
            range,
            own,
            own_names,
            is_ranked,
            tunnel_ports,
            instances,
            given,
            behind_tunnel_ports,
            has_news: false,
            turn: 0,
        }
    }

    /// Replaces the members by those of these networks.
    pub(super) fn load(&mut self, files: impl Iterator<Item = NetworkFile>) {
        (self.tunnel_ports, self.instances) = Default::default();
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
            for instance in instances.into_iter().filter(|_| self.own != self.range.common()) {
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
        let is_of_lrp = self.tunnel_ports.contains_key(name);
        let has_name = |it: &&Instance| {
            if is_of_lrp {
                it.names.iter().any(|known| known == name)
            } else {
                it.host == name || it.alias == name
            }
        };
        let mut found = Vec::from_iter(self.instances().filter(has_name).filter(|_| !name.is_empty()));
        // A host name must lead to its own instance, even if it is the name of the LRP.
        if found.iter().any(|it| it.alias == name && it.is_listed) {
            let hosts: BTreeSet<_> = found.iter().filter(|it| it.alias == name).map(|it| &it.host).collect();
            found = found.iter().copied().filter(|it| hosts.contains(&it.host)).collect();
        }
        found
    }

    /// Empty unless a network has the name, which must be in lower case.
    pub(super) fn resolve(&mut self, name: &str) -> Vec<Ipv4Addr> {
        let is_of_lrp = self.tunnel_ports.contains_key(name);
        let mut found = self.named(name);
        let is_listed =
            !is_of_lrp || found.iter().all(|it| it.is_listed) && !self.behind_tunnel_ports.contains(name);
        found.retain(|_| is_listed);
        found.sort_by_key(|it| (&it.host, it.address != self.own, !it.is_serving));
        found.dedup_by(|a, b| a.host == b.host);
        let mut found: Vec<_> = found.into_iter().map(|it| (it.address, Some(it.host.clone()))).collect();
        self.rotate(&mut found);
        // Replicas find each other this way, so no address may lead to another one of them.
        if self.own_names.iter().any(|own| own.eq_ignore_ascii_case(name))
            || found.iter().any(|it| it.0 == self.own)
        {
            let others = found.into_iter().map(|(address, _)| address).filter(|address| *address != self.own);
            return [self.own].into_iter().chain(others).collect();
        }
        if is_of_lrp && found.is_empty() {
            found.extend(self.stand_in(name).map(|address| (address, None)));
        }
        for (address, host) in &found {
            // Whoever has asked for one instance must not reach another.
            let is_of_instance =
                |known: &NameLookup| known.host == *host && !self.tunnel_ports.contains_key(&known.name);
            if host.is_some() && self.given.get(address).is_some_and(is_of_instance) {
                continue;
            }
            let meaning = NameLookup { name: name.to_owned(), host: host.clone() };
            self.has_news |= self.given.insert(*address, meaning.clone()) != Some(meaning);
        }
        found.into_iter().map(|(address, _)| address).collect()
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
            Some(meaning) => (!self.tunnel_ports.contains_key(&meaning.name)).then_some((2, address)),
        };
        self.range.of_names().filter_map(rank).min().map(|(_, address)| address)
    }

    /// The instances that are equally right for a new connection to an address.
    pub(super) fn targets(&self, address: Ipv4Addr, is_up: impl Fn(&Instance) -> bool) -> Vec<&Instance> {
        let holder = self.holder(address);
        let is_settled = holder.is_some_and(|it| it.is_serving && is_up(it));
        let meaning = self.given.get(&address).filter(|_| !is_settled);
        let Some(NameLookup { name, host }) = meaning else { return Vec::from_iter(holder) };
        let mut found = self.named(name);
        // Another LRP has got the address.
        if holder.is_some_and(|holder| !found.contains(&holder)) {
            return Vec::from_iter(holder);
        }
        let rank = |it: &Instance| {
            (is_up(it), it.is_serving, it.address == address, Some(&it.host) == host.as_ref())
        };
        let best = found.iter().map(|it| rank(it)).max();
        found.retain(|it| Some(rank(it)) == best);
        found
    }

    /// The instances that may take a call which `first` refuses: the other copy of its index, and all healthy ones if
    /// the address is that of a name or `first` is new. Without a health check, it counts as healthy before it listens.
    pub(super) fn substitutes(&self, address: Ipv4Addr, first: &Instance, is_new: bool) -> Vec<&Instance> {
        let Some(NameLookup { name, host }) = self.given.get(&address) else { return Vec::new() };
        let mut found = self.named(name);
        let takes_any = (host.is_none() || is_new) && found.contains(&first);
        found.retain(|it| {
            it.address != first.address && (it.host == first.host || takes_any && it.is_serving)
        });
        found.sort_by_key(|it| it.host != first.host);
        found
    }

    /// A name stays so while it has no instance, because the relay waits for the next one.
    fn is_behind_tunnel_ports(&self, name: &String) -> bool {
        let named = self.instances().filter(|it| it.names.contains(name));
        let tokens: BTreeSet<_> = named.map(|it| it.tunnel_port.token).collect();
        self.tunnel_ports[name].iter().any(|tunnel_port| !tokens.contains(&tunnel_port.token))
            || tokens.is_empty() && self.behind_tunnel_ports.contains(name)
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
        let mut tunnel_ports =
            self.tunnel_ports.get(&self.given.get(&address)?.name).cloned().unwrap_or_default();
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
