//! The networks of a service, and its names in each.

use std::collections::BTreeSet;

use capstan_client::Network;

use super::{
    Converter, Service, needs_version_5, no_effect,
    service::{HOST_NAMESPACE, push_new},
    unsupported,
};
use crate::{
    finding::{Finding, KeyResult},
    load::{Node, Value},
};

const DEFAULT_NETWORK: &str = "default";

impl Converter<'_> {
    /// Whether these services use only one network. It then has the name of the stack.
    pub(super) fn has_one_network<'n>(&self, services: impl IntoIterator<Item = &'n Node>) -> bool {
        let used = services.into_iter().flat_map(|service| self.network_entries(service));
        used.map(|entry| entry.name).collect::<BTreeSet<_>>().len() == 1
    }

    fn network_entries(&self, service: &Node) -> Vec<Node> {
        match self.entries_of(service, "networks") {
            [] => vec![service.with_same_location(DEFAULT_NETWORK, Value::Null)],
            entries => entries.to_vec(),
        }
    }

    /// Joins the service to its networks. Call it after all keys that give the service a name. `is_only_network` says
    /// that the stack has only one network.
    pub(super) fn networks(&self, node: &Node, is_only_network: bool, service: &mut Service) -> KeyResult {
        let names = service.manifest.lrp.network.take().map(|network| network.names).unwrap_or_default();
        // The service stays internal only if all of its networks are.
        service.manifest.extras.internal = true;
        match node.get("network_mode").map(|mode| (mode.text(), &mode.at)) {
            None | Some((Ok("" | "bridge" | "default"), _)) => {}
            Some((Ok("none"), _)) => {
                service.join(&format!("{}_none", service.guid()), &[]);
                return Ok(());
            }
            Some((Ok("host"), at)) => {
                return Err(at.error(HOST_NAMESPACE, "remove it, and list the service's ports in ports"));
            }
            Some((_, at)) => {
                let text = "containers may run on different nodes, so they share no namespace";
                return Err(at.error(text, "remove it, and call the other service by its name"));
            }
        }

        self.read_each(&self.network_entries(node), |entry| {
            let declared = match self.declaration("networks", &entry.name, entry) {
                // The default network needs no declaration.
                Err(_) if entry.name == DEFAULT_NETWORK => &entry.with_same_location("", Value::Null),
                declared => declared?,
            };
            service.manifest.extras.internal &= self.is_internal(declared)?;
            let names = [names.clone(), self.aliases(entry, service.is_task)?].concat();
            for network in self.network_names(&entry.name, declared, is_only_network)? {
                service.join(&network, &names);
            }
            Ok(())
        });

        // Only the service with the link sees its alias, so the two get a network of their own.
        for caller in self.entries_of(self.root, "services") {
            let network = format!("{}_{}_links", self.name, caller.name.replace('.', "-"));
            let links =
                self.items_of(caller, "links").iter().filter_map(|link| link.text().ok()?.split_once(':'));
            for (target, alias) in links.filter(|(target, alias)| target != alias) {
                if target == node.name && self.is_classic {
                    return Err(needs_version_5(caller.required("links")?));
                } else if target == node.name {
                    service.join(&network, &[alias.to_owned()]);
                } else if caller.name == node.name {
                    service.join(&network, &[]);
                }
            }
        }
        Ok(())
    }

    /// Returns the names that the cluster uses for the network that the file declares under `key`. An external network
    /// `STACK_default` gets two, because Capstan names the default network of a stack just `STACK`.
    fn network_names(&self, key: &str, declared: &Node, is_only_network: bool) -> KeyResult<Vec<String>> {
        Ok(match self.name_and_external_flag(declared)? {
            (_, is_external) if is_external && self.is_classic && !is_only_network => {
                return Err(needs_version_5(declared));
            }
            _ if self.is_classic && !is_only_network => {
                self.add(declared.at.note("networks separate services only from cluster version 5 on"));
                vec![self.name.to_owned()]
            }
            (Some(name), is_external) => {
                // Docker calls the network of the stack `shop` `shop_default`.
                match name.strip_suffix("_default") {
                    Some(project) if is_external && !self.is_classic => {
                        vec![name.clone(), project.to_owned()]
                    }
                    _ => vec![name],
                }
            }
            _ if is_only_network || key == DEFAULT_NETWORK => vec![self.name.to_owned()],
            _ => vec![format!("{}_{}", self.name, key.replace('.', "-"))],
        })
    }

    /// Validates the keys of a network's declaration, and returns whether it has `internal: true`.
    fn is_internal(&self, declared: &Node) -> KeyResult<bool> {
        self.read_fields(declared, |key, field| match key {
            "internal" if self.is_classic => Err(super::no_effect_before_version_5(field)),
            "name" | "external" | "attachable" | "internal" => Ok(()),
            "driver" if matches!(field.text()?, "bridge" | "overlay") => Ok(()),
            "labels" | "ipam" | "enable_ipv4" | "enable_ipv6" | "driver_opts" => Err(no_effect(field)),
            _ => Err(unsupported(field)),
        })?;
        declared.get("internal").map_or(Ok(false), Node::flag)
    }

    /// Validates the keys of an entry in a service's `networks`, and returns its `aliases`.
    fn aliases(&self, entry: &Node, is_task: bool) -> KeyResult<Vec<String>> {
        let mut aliases = Vec::new();
        self.read_fields(entry, |key, field| match key {
            "aliases" if is_task => Err(field.at.note("a task has no host name")),
            "aliases" => field.strings().map(|names| aliases = names),
            "ipv4_address" | "ipv6_address" => Err(self.fixed_address(field, field.text()?)),
            "priority" | "gw_priority" | "mac_address" => Err(no_effect(field)),
            _ => Err(unsupported(field)),
        })?;
        Ok(aliases)
    }

    /// Returns the finding about a fixed IP address. It is an error if another value of the stack mentions the address,
    /// because connections to it would fail, and otherwise a note.
    fn fixed_address(&self, field: &Node, address: &str) -> Finding {
        let mentions = |node: &Node| usize::from(node.text().is_ok_and(|text| has_address(text, address)));
        // `field` itself is the first mention.
        if !address.is_empty() && self.root.sum(&mentions) > 1 {
            let text = format!("the cluster chooses all addresses, but the stack relies on {address}");
            return field.at.error(text, "call the service by its name");
        }
        field.at.note("has no effect; the cluster chooses the address, so call the service by its name")
    }
}

/// Whether a string has this address, and not only a longer one that begins with it.
fn has_address(text: &str, address: &str) -> bool {
    let mut after_matches = text.split(address).skip(1);
    after_matches.any(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()))
}

impl Service {
    pub(crate) fn networks(&self) -> impl Iterator<Item = &Network> {
        self.manifest.lrp.network.iter().chain(&self.manifest.extras.networks)
    }

    /// Adds the service to a network, or gives it further names there.
    pub(crate) fn join(&mut self, network: &str, names: &[String]) {
        let new = Network { name: network.to_owned(), names: Vec::new() };
        if self.manifest.lrp.network.is_none() {
            self.manifest.lrp.network = Some(new);
        } else if self.networks().all(|joined| joined.name != network) {
            self.manifest.extras.networks.push(new);
        }
        if self.is_task {
            return;
        }
        let mut networks =
            self.manifest.base.lrp.network.iter_mut().chain(&mut self.manifest.extras.networks);
        if let Some(joined) = networks.find(|joined| joined.name == network) {
            for name in names {
                push_new(&mut joined.names, name.to_lowercase());
            }
        }
    }
}
