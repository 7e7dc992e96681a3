//! The mapped ports of an LRP that the ingress routes, and which of them it closes to other callers.

use std::collections::BTreeSet;

use super::{
    declared,
    port_entries::{self, PortEntry},
    tcp,
};
use crate::{machine::state::State, processes::lrp::desired::DesiredRecord};

/// The ports of the container that its routes lead to, while the ingress is enabled.
pub fn routed(state: &State, desired: &DesiredRecord) -> BTreeSet<u16> {
    let Some(config) = state.certificates.config() else { return BTreeSet::new() };
    let definition = &desired.definition;
    let first = definition.ports.first().copied().or(definition.publish.first().map(|fixed| fixed.port));
    let of_hosts = declared::all(&desired.changeable).flatten().filter(|route| route.redirect.is_none());
    let of_tcp = tcp::declared(&desired.changeable.routes).into_iter().flatten();
    let of_tcp = of_tcp.filter(|route| config.tcp_ports.contains(&route.external_port));
    of_hosts
        .filter_map(|route| route.port.or(first))
        .chain(of_tcp.map(|route| route.container_port))
        .collect()
}

/// The ports of the container whose mapped ports take only the checks of their own node.
pub fn closed(state: &State, desired: &DesiredRecord) -> BTreeSet<u16> {
    if !state.certificates.config().is_some_and(|config| config.closes_plain_ports) {
        return BTreeSet::new();
    }
    let entries = port_entries::all(&desired.changeable.routes);
    let mut ports = routed(state, desired);
    ports.retain(|port| !entries.contains(&PortEntry::Open { open: *port }));
    ports
}
