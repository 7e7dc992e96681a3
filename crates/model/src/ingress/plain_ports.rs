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
    let default_port =
        definition.ports.first().copied().or(definition.publish.first().map(|published| published.port));
    let http_routes = declared::all(&desired.changeable).flatten().filter(|route| route.redirect.is_none());
    let tcp_routes = tcp::declared(&desired.changeable.routes).into_iter().flatten();
    let tcp_routes = tcp_routes.filter(|route| config.tcp_ports.contains(&route.external_port));
    http_routes
        .filter_map(|route| route.port.or(default_port))
        .chain(tcp_routes.map(|route| route.container_port))
        .collect()
}

/// Returns the container ports whose mapped ports are closed to all but the health checks of their own node. If the
/// ingress closes plain ports, these are the routed ones without an `open` entry.
pub fn closed(state: &State, desired: &DesiredRecord) -> BTreeSet<u16> {
    if !state.certificates.config().is_some_and(|config| config.closes_plain_ports) {
        return BTreeSet::new();
    }
    let entries = port_entries::all(&desired.changeable.routes);
    let mut ports = routed(state, desired);
    ports.retain(|port| !entries.contains(&PortEntry::Open { open: *port }));
    ports
}
