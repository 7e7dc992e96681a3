//! `x-capstan.hosts` and `x-capstan.port`: the routes of a service, and their ports.

use std::collections::BTreeSet;

use capstan_model::{
    ingress::declared::{self, HOSTS, Site},
    processes::lrp::publish::Publish,
};
use serde_json::{json, value::to_raw_value};

use super::{Converter, Service, needs_version_5, service::push_new};
use crate::{
    finding::Checked,
    load::{Node, Value},
};

pub(super) fn hosts_of(service: &Node) -> Option<&Node> {
    service.get("x-capstan")?.get(HOSTS)
}

impl Converter<'_> {
    /// Comes after `ports`. The main port becomes the first one, so that an update can change it without a gap.
    pub(super) fn hosts(&self, node: &Node, earlier: &[Service], service: &mut Service) -> Checked {
        let chosen = node.get("x-capstan").and_then(|own| own.get("port"));
        let Some(hosts) = hosts_of(node) else {
            return chosen
                .map_or(Ok(()), |port| Err(port.at.error("needs hosts", "add hosts, or remove it")));
        };
        if self.is_classic {
            return Err(needs_version_5(hosts));
        } else if service.is_task {
            return Err(hosts.at.error("a service that runs to completion has no hosts", "remove them"));
        }
        let (mut entries, mut named) = (Vec::new(), Vec::new());
        for item in hosts.items()? {
            let (mut host, mut port) = (item, None);
            if let Value::Mapping(_) = item.value {
                self.only(item, &["host", "port"])?;
                (host, port) = (item.required("host")?, item.get("port").map(read_port).transpose()?);
            }
            let site = host
                .text()?
                .parse::<Site>()
                .map_err(|error| host.at.error(error.to_string(), "correct it"))?;
            if let Some(other) = earlier.iter().find(|other| other.has_site(&site)) {
                let text = format!("{} has {site} too", other.name);
                return Err(host.at.error(text, "give each service its own host or path"));
            }
            named.extend(port);
            let site = site.to_string();
            push_new(
                &mut entries,
                port.map_or_else(|| json!(site), |port| json!({ "host": site, "port": port })),
            );
        }
        let main = match chosen {
            Some(port) => Some(read_port(port)?),
            None if entries.iter().all(serde_json::Value::is_object) => None,
            None => match self.tcp_ports(node, service)?[..] {
                [only] => Some(only),
                // The cluster reads the image's `EXPOSE`.
                [] if named.is_empty() && service.manifest.lrp.publish.is_empty() => None,
                _ => {
                    return Err(hosts
                        .at
                        .error("may lead to several ports", "choose one with x-capstan.port"));
                }
            },
        };
        let lrp = &mut service.manifest.lrp;
        for port in main.into_iter().chain(named).chain(std::mem::take(&mut lrp.ports)) {
            push_new(&mut lrp.ports, port);
        }
        lrp.routes.insert(HOSTS.to_owned(), to_raw_value(&entries).expect("they are JSON"));
        if lrp.publish.is_empty() {
            return Ok(());
        }
        Err(hosts.at.note("needs no host port in ports; with one, each update stops the old instance first"))
    }

    /// Those in `ports` and `expose`. A range counts with both ends.
    fn tcp_ports(&self, node: &Node, service: &Service) -> Checked<Vec<u16>> {
        let lrp = &service.manifest.lrp;
        let fixed =
            lrp.publish.iter().filter_map(|port| port.parse::<Publish>().ok()).filter(|it| !it.is_udp);
        let mut ports: BTreeSet<u16> = fixed.map(|it| it.port).chain(lrp.ports.iter().copied()).collect();
        for item in self.items_of(node, "expose") {
            let text = item.text()?;
            for port in text.trim_end_matches("/tcp").split('-').filter(|_| !text.ends_with("/udp")) {
                ports.insert(port.parse().map_err(|_| item.must_be("a port"))?);
            }
        }
        Ok(Vec::from_iter(ports))
    }
}

fn read_port(node: &Node) -> Checked<u16> {
    node.number::<u16>().ok().filter(|port| *port > 0).ok_or_else(|| node.must_be("a port from 1 to 65535"))
}

impl Service {
    fn has_site(&self, site: &Site) -> bool {
        let routes = self.manifest.lrp.routes.iter().flat_map(|(key, json)| declared::read(key, json.get()));
        routes.flatten().any(|route| route.site == *site)
    }
}
