//! `x-capstan.tcp`, and the marks on ports that stay open although they have a route.

use capstan_model::ingress::{
    declared::{self, HOSTS},
    port_entries::PortEntry,
};
use serde_json::{Value, json, value::to_raw_value};

use super::{Converter, Service, needs_version_5, service::push_new};
use crate::{finding::KeyResult, load::Node};

impl Converter<'_> {
    /// Reads `x-capstan.tcp` into routes. Call it after `hosts`, whose main port must stay the first.
    pub(super) fn tcp_routes(&self, node: &Node, earlier: &[Service], service: &mut Service) -> KeyResult {
        let Some(routes) = node.get("x-capstan").and_then(|own| own.get("tcp")) else { return Ok(()) };
        if self.is_classic {
            return Err(needs_version_5(routes));
        } else if service.is_task {
            return Err(routes.at.error("a service that runs to completion has no routes", "remove them"));
        }
        for item in routes.items()? {
            let (proxy_port, container_port) = read_route(item)?;
            if let Some(other) =
                earlier.iter().chain([&*service]).find(|other| other.has_tcp_port(proxy_port))
            {
                let text = format!("{} has the TCP port {proxy_port} already", other.name);
                return Err(item.at.error(text, "give each route its own port"));
            }
            push_new(&mut service.manifest.lrp.ports, container_port);
            service.add_entry(PortEntry::Tcp { tcp: proxy_port, port: container_port });
        }
        Ok(())
    }
}

/// Parses a TCP route, `PORT` or `INGRESS_PORT:CONTAINER_PORT`, into the ingress port and the container port.
fn read_route(item: &Node) -> KeyResult<(u16, u16)> {
    let text = item.text()?;
    let (outer, inner) = text.split_once(':').unwrap_or((text, text));
    let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
    port(outer).zip(port(inner)).ok_or_else(|| item.must_be("PORT or INGRESS_PORT:CONTAINER_PORT"))
}

impl Service {
    /// Keeps each port in `listed` open that a route leads to. `listed` has the dynamic ports of the key `ports`.
    pub(super) fn mark_routed_ports_open(&mut self, listed: &[u16]) {
        let main_port = self.manifest.lrp.ports.first().copied();
        let sites = declared::read(HOSTS, &json!(self.entries()).to_string()).into_iter().flatten();
        let site_ports =
            sites.filter(|site| site.redirect.is_none()).filter_map(|site| site.port.or(main_port));
        let tcp_ports = self.tcp_entries().map(|(_, container_port)| container_port);
        let routed = Vec::from_iter(site_ports.chain(tcp_ports));
        for &open in listed.iter().filter(|port| routed.contains(port)) {
            self.add_entry(PortEntry::Open { open });
        }
    }

    /// Removes the marks of [`Self::mark_routed_ports_open`]. A cluster before version 7 closes no port, and would
    /// refuse them.
    pub(crate) fn remove_open_marks(&mut self) {
        let mut entries = self.entries();
        let count = entries.len();
        entries.retain(|entry| !matches!(PortEntry::read(entry), Some(PortEntry::Open { .. })));
        if entries.len() < count {
            self.set_entries(&entries);
        }
    }

    fn has_tcp_port(&self, port: u16) -> bool {
        self.tcp_entries().any(|(tcp, _)| tcp == port)
    }

    /// Returns the port of the proxies and the port of the container for each TCP route.
    fn tcp_entries(&self) -> impl Iterator<Item = (u16, u16)> {
        self.entries().into_iter().filter_map(|entry| match PortEntry::read(&entry)? {
            PortEntry::Tcp { tcp, port } => Some((tcp, port)),
            PortEntry::Open { .. } => None,
        })
    }

    fn add_entry(&mut self, entry: PortEntry) {
        let mut entries = self.entries();
        entries.push(json!(entry));
        self.set_entries(&entries);
    }

    fn entries(&self) -> Vec<Value> {
        let json = self.manifest.lrp.routes.get(HOSTS);
        json.and_then(|json| serde_json::from_str(json.get()).ok()).unwrap_or_default()
    }

    fn set_entries(&mut self, entries: &[Value]) {
        self.manifest.lrp.routes.insert(HOSTS.to_owned(), to_raw_value(entries).expect("they are JSON"));
    }
}
