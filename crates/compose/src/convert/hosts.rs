//! `x-capstan.hosts` and `x-capstan.port`: the routes of a service, and their ports.

use std::collections::BTreeSet;

use capstan_model::ingress::declared::{self, ENTRY_KEYS, HOSTS, Route, RouteError, Site};
use serde_json::{json, value::to_raw_value};

use super::{Converter, Service, needs_version_5, service::push_new};
use crate::{
    finding::KeyResult,
    load::{Node, Value},
};

pub(super) fn hosts_of(service: &Node) -> Option<&Node> {
    service.get("x-capstan")?.get(HOSTS)
}

impl Converter<'_> {
    /// Reads `x-capstan.hosts` into routes. Call it after `ports` is read. The main port becomes the first one, so that
    /// an update can change it without a gap.
    pub(super) fn hosts(&self, node: &Node, earlier: &[Service], service: &mut Service) -> KeyResult {
        let chosen_port = node.get("x-capstan").and_then(|own| own.get("port"));
        let Some(hosts) = hosts_of(node) else {
            return chosen_port
                .map_or(Ok(()), |port| Err(port.at.error("needs hosts", "add hosts, or remove it")));
        };
        if self.is_classic {
            return Err(needs_version_5(hosts));
        } else if service.is_task {
            return Err(hosts.at.error("a service that runs to completion has no hosts", "remove them"));
        }

        let mut entries = Vec::new();
        let mut named_ports = Vec::new();
        let mut needs_main_port = false;
        for item in hosts.items()? {
            let (entry, route) = self.entry(item)?;
            if let Some(other) = earlier.iter().find(|other| other.has_site(&route.site)) {
                let text = format!("{} has {} too", other.name, route.site);
                let host = item.get("host").unwrap_or(item);
                return Err(host.at.error(text, "give each service its own host or path"));
            }
            named_ports.extend(route.port);
            needs_main_port |= route.port.is_none() && route.redirect.is_none();
            push_new(&mut entries, entry);
        }
        // Each entry is valid by itself. Validate them together too.
        let routes = declared::read(HOSTS, &json!(entries).to_string());
        if let Some(Err(error)) = routes.iter().find(|route| route.is_err()) {
            return Err(hosts.at.error(error.to_string(), "correct it"));
        }

        // The main port serves the routes that name no port of their own.
        let main_port = match chosen_port {
            Some(port) => Some(read_port(port)?),
            None if !needs_main_port => None,
            None => match self.tcp_ports(node, service)?[..] {
                [only_port] => Some(only_port),
                // The file names no port, so the cluster takes it from the image's `EXPOSE`.
                [] if named_ports.is_empty() && service.manifest.lrp.publish.is_empty() => None,
                _ => {
                    return Err(hosts
                        .at
                        .error("may lead to several ports", "choose one with x-capstan.port"));
                }
            },
        };

        let lrp = &mut service.manifest.lrp;
        for port in main_port.into_iter().chain(named_ports).chain(std::mem::take(&mut lrp.ports)) {
            push_new(&mut lrp.ports, port);
        }
        lrp.routes.insert(HOSTS.to_owned(), to_raw_value(&entries).expect("they are JSON"));
        if lrp.publish.is_empty() {
            return Ok(());
        }
        Err(hosts.at.note("needs no host port in ports; with one, each update stops the old instance first"))
    }

    /// Reads an item of `hosts`. Returns its JSON for `routes.hosts`, and the route that this declares.
    fn entry(&self, item: &Node) -> KeyResult<(serde_json::Value, Route)> {
        let mut host = item;
        let mut fields = serde_json::Map::new();
        if let Value::Mapping(_) = item.value {
            host = item.required("host")?;
            // `entries` includes keys without a value: deleting the last address of `allow` must not allow everyone.
            for field in item.entries()? {
                let value = match &*field.name {
                    "allow" => json!(field.strings()?),
                    "host" => continue,
                    key if key.starts_with("x-") => continue,
                    key if field.is_null() && ENTRY_KEYS.contains(&key) => continue,
                    "port" => json!(read_port(field)?),
                    "redirect" if field.flag().is_ok() => return Err(field.must_be("a host name")),
                    "redirect" | "protocol" => json!(field.text()?),
                    _ => {
                        let next = format!("use one of {}", ENTRY_KEYS.join(", "));
                        return Err(field.at.error("is no key of a host", next));
                    }
                };
                fields.insert(field.name.clone(), value);
            }
        }

        let invalid = |node: &Node, error: RouteError| node.at.error(error.to_string(), "correct it");
        let site = json!(host.text()?.parse::<Site>().map_err(|error| invalid(host, error))?.to_string());
        let entry = if fields.is_empty() {
            site
        } else {
            fields.insert("host".to_owned(), site);
            fields.into()
        };
        // Parse the entry as the cluster will. A list of one entry gives one result.
        let route = declared::read(HOSTS, &json!([entry]).to_string()).remove(0);
        Ok((entry, route.map_err(|error| invalid(item, error))?))
    }

    /// Returns the TCP ports in `ports` and `expose`, sorted. Of a range in `expose`, only the two ends count.
    fn tcp_ports(&self, node: &Node, service: &Service) -> KeyResult<Vec<u16>> {
        let lrp = &service.manifest.lrp;
        let fixed = super::fixed_ports(lrp).filter(|publish| !publish.is_udp);
        let mut ports: BTreeSet<u16> =
            fixed.map(|publish| publish.port).chain(lrp.ports.iter().copied()).collect();
        for item in self.items_of(node, "expose") {
            let text = item.text()?;
            if text.ends_with("/udp") {
                continue;
            }
            for port in text.trim_end_matches("/tcp").split('-') {
                ports.insert(port.parse().map_err(|_| item.must_be("a port"))?);
            }
        }
        Ok(Vec::from_iter(ports))
    }
}

fn read_port(node: &Node) -> KeyResult<u16> {
    node.number::<u16>().ok().filter(|port| *port > 0).ok_or_else(|| node.must_be("a port from 1 to 65535"))
}

impl Service {
    fn has_site(&self, site: &Site) -> bool {
        let routes = self.manifest.lrp.routes.iter().flat_map(|(key, json)| declared::read(key, json.get()));
        routes.flatten().any(|route| route.site == *site)
    }
}
