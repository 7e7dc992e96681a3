//! The ways in which the traffic of an LRP is unencrypted or unfiltered (ADR 47).

use std::collections::BTreeSet;

use super::{
    actual::{ActualRecord, InstancePhase, NetInfo},
    desired::DesiredRecord,
    network_policy::{self, has_own_network},
};
use crate::{ingress::plain_ports, machine::state::State};

/// What the manifest of an LRP opens to everybody, or its running instances lack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Exposure {
    /// With the ports of the container.
    MappedPorts(Vec<String>),
    /// With the ports of the node.
    FixedPorts(Vec<String>),
    /// A host process, or a container with `sockets`.
    HostNetwork,
    /// With the indexes of the instances.
    Lacks(Protection, BTreeSet<u32>),
}

/// What a container has only if a node of version 7 has started it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    TunnelTls,
    IngressTls,
    Filter,
}

/// Lists the exposures of an LRP: first those that its manifest asks for, then those from [`lacking`].
pub fn all(state: &State, desired: &DesiredRecord) -> Vec<Exposure> {
    let definition = &desired.definition;
    let is_container = has_own_network(&definition.rootfs, &definition.sandbox);
    let lacking = lacking(state, desired);
    // An instance without ingress TLS was started by an older launcher, which leaves all its ports open.
    let lacks_ingress_tls = lacking.iter().any(|(protection, _)| *protection == Protection::IngressTls);
    let closed_ports = if is_container && !lacks_ingress_tls {
        plain_ports::closed(state, desired)
    } else {
        BTreeSet::new()
    };
    let mapped = Vec::from_iter(
        definition.ports.iter().filter(|port| !closed_ports.contains(port)).map(u16::to_string),
    );
    let fixed = Vec::from_iter(definition.publish.iter().map(|port| port.host_side().to_string()));
    let mut exposures = Vec::new();
    if !mapped.is_empty() {
        exposures.push(Exposure::MappedPorts(mapped));
    }
    if !fixed.is_empty() {
        exposures.push(Exposure::FixedPorts(fixed));
    }
    if !is_container {
        exposures.push(Exposure::HostNetwork);
    }
    exposures.extend(lacking.into_iter().map(|(protection, indexes)| Exposure::Lacks(protection, indexes)));
    exposures
}

/// Lists the protections that running instances of an LRP lack until a restart, each with the affected
/// indexes.
pub fn lacking(state: &State, desired: &DesiredRecord) -> Vec<(Protection, BTreeSet<u32>)> {
    let definition = &desired.definition;
    if !has_own_network(&definition.rootfs, &definition.sandbox) {
        return Vec::new();
    }
    let scope = network_policy::scope(state, network_policy::project_of(state, desired.guid.as_str()));
    let needs_filter = network_policy::needs_filter(
        &scope,
        &definition.rootfs,
        &definition.sandbox,
        &definition.egress_rules,
    );
    let is_routed = !plain_ports::routed(state, desired).is_empty();
    let lacks = |protection, actual: &ActualRecord| match protection {
        Protection::TunnelTls => actual.has_plain_tunnel(),
        Protection::IngressTls => is_routed && net_of(actual).is_some_and(|net| net.proxy_port.is_none()),
        Protection::Filter => needs_filter && net_of(actual).is_some_and(|net| !net.has_filter),
    };
    let mut missing = Vec::new();
    for protection in [Protection::TunnelTls, Protection::IngressTls, Protection::Filter] {
        let groups = state.lrps.groups_of(&desired.guid);
        let affected =
            groups.filter(|(_, group)| group.records().any(|(_, actual)| lacks(protection, actual)));
        let indexes = BTreeSet::from_iter(affected.map(|(key, _)| key.index));
        if !indexes.is_empty() {
            missing.push((protection, indexes));
        }
    }
    missing
}

/// Returns the network details of an instance, or `None` unless it is healthy and has a process.
fn net_of(actual: &ActualRecord) -> Option<&NetInfo> {
    match &actual.phase {
        InstancePhase::Running { net, .. } if !net.is_idle => Some(net),
        _ => None,
    }
}

impl Exposure {
    /// Returns a machine-readable name for this exposure, and an explanation for users.
    pub fn describe(&self) -> (&'static str, &'static str) {
        match self {
            Self::MappedPorts(_) => ("mapped_port", "everybody can call it at a port of its node, in clear"),
            Self::FixedPorts(_) => ("fixed_port", "everybody can call this port of its node, in clear"),
            Self::HostNetwork => ("host_network", "it uses the network of its node, without TLS or a filter"),
            Self::Lacks(Protection::TunnelTls, _) => {
                ("plain_tunnel", "its networks call it in clear until a restart")
            }
            Self::Lacks(Protection::IngressTls, _) => {
                ("plain_ingress", "the ingress calls it in clear until a restart")
            }
            Self::Lacks(Protection::Filter, _) => {
                ("no_filter", "it ignores its egress rules until a restart")
            }
        }
    }
}
