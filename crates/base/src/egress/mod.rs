//! The filter of a container's outgoing calls (ADR 78). Its launcher asks it, so nothing in the container can change
//! it. Calls to the members of its networks, and to its resolver, never get here.

mod rule;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    net::{Ipv4Addr, SocketAddrV4},
};

pub use self::rule::{Rule, RuleError, Services, network, parse_ports};
use crate::network_policy::{CellPorts, MappedPorts, ScopePolicy};

/// A TCP connection, a UDP datagram or an ICMP message that a container sends to another host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Call {
    pub address: Ipv4Addr,
    pub service: Service,
}

/// The protocol of a call, with its destination port or its ICMP type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    Tcp(u16),
    Udp(u16),
    Icmp { kind: u8, code: u8 },
}

/// Everything that decides on the calls of one container.
#[derive(Debug, Clone)]
pub struct Filter {
    pub gateway: Ipv4Addr,
    pub is_internal: bool,
    pub allows_link_local: bool,
    /// Those of the key `egress`; `None` without it.
    own_rules: Option<Vec<Rule>>,
    /// Those of `egress_rules`. Diego's clients cannot tell an empty list from none, so both allow all.
    diego_rules: Vec<Rule>,
    ceiling: Option<Vec<Rule>>,
    scope: ScopePolicy,
    cell_ports: Vec<CellPorts>,
}

/// The decision on a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Allow,
    /// A rule with `log` allows it.
    AllowAndLog,
    /// [`MappedPorts::Closed`] would deny it.
    AllowMappedPort,
    Deny(Denial),
}

/// Why a call is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Denial {
    #[display("no container may call this address")]
    Reserved,
    #[display("its networks are internal")]
    Internal,
    #[display("the setting cell.link_local is off")]
    LinkLocal,
    #[display("it is a mapped port of another project")]
    MappedPort,
    #[display("no egress rule of its project allows it")]
    Ceiling,
    #[display("no rule of egress allows it")]
    OwnRules,
    #[display("no rule of egress_rules allows it")]
    DiegoRules,
}

impl Filter {
    /// Creates a filter that denies link-local addresses, and has no policy yet.
    pub fn new(gateway: Ipv4Addr, own_rules: Option<&[String]>, diego_rules: Vec<Rule>) -> Self {
        Self {
            gateway,
            is_internal: false,
            allows_link_local: false,
            own_rules: own_rules.map(Rule::parse_all),
            diego_rules,
            ceiling: None,
            scope: ScopePolicy::default(),
            cell_ports: Vec::new(),
        }
    }

    /// Replaces the part of the filter that admins control: the policy of the container's scope, and the cells' ranges
    /// of mapped ports.
    pub fn set_policy(&mut self, scope: ScopePolicy, cell_ports: Vec<CellPorts>) {
        self.ceiling = scope.ceiling.as_deref().map(Rule::parse_all);
        self.scope = scope;
        self.cell_ports = cell_ports;
    }

    /// Whether rules or closed ports are in effect.
    pub fn is_restricted(&self) -> bool {
        self.own_rules.is_some() || self.scope.restricts(!self.diego_rules.is_empty())
    }

    /// Decides whether the container may make `call`. If several reasons deny it, the verdict names the first.
    pub fn decide(&self, call: Call) -> Verdict {
        let is_mapped_port = self.is_foreign_mapped_port(call);
        // A list of rules denies all that none of its rules allows. `None` denies nothing.
        let is_denied_by =
            |rules: Option<&[Rule]>| rules.is_some_and(|rules| !rules.iter().any(|rule| rule.allows(call)));
        let has_diego_rules = self.scope.enforces_diego_fields && !self.diego_rules.is_empty();
        let diego_rules = has_diego_rules.then_some(&*self.diego_rules);
        let denials = [
            (self.is_reserved(call.address), Denial::Reserved),
            (self.is_internal, Denial::Internal),
            // Clouds give out the credentials of the machine there.
            (call.address.is_link_local() && !self.allows_link_local, Denial::LinkLocal),
            (is_mapped_port && self.scope.mapped_ports == MappedPorts::Closed, Denial::MappedPort),
            (is_denied_by(self.ceiling.as_deref()), Denial::Ceiling),
            (is_denied_by(self.own_rules.as_deref()), Denial::OwnRules),
            (is_denied_by(diego_rules), Denial::DiegoRules),
        ];
        if let Some((_, denial)) = denials.into_iter().find(|(applies, _)| *applies) {
            return Verdict::Deny(denial);
        }

        if is_mapped_port {
            return Verdict::AllowMappedPort;
        }
        // Only TCP connections are logged, and the last matching rule decides.
        let last_match = diego_rules.and_then(|rules| rules.iter().rfind(|rule| rule.allows(call)));
        let is_logged = last_match.is_some_and(|rule| rule.log) && matches!(call.service, Service::Tcp(_));
        if is_logged { Verdict::AllowAndLog } else { Verdict::Allow }
    }

    /// Whether no container may call this address: the launcher's socket would reach the machine itself, or all
    /// hosts of its network.
    fn is_reserved(&self, address: Ipv4Addr) -> bool {
        address.is_loopback()
            || address.is_multicast()
            || address.is_broadcast()
            || network(Ipv4Addr::UNSPECIFIED, 8).contains(&address)
            || network(self.gateway, 24).contains(&address)
    }

    /// Whether `call` goes to a port that a cell maps for an instance outside the container's scope. Always false while
    /// the policy leaves mapped ports open.
    fn is_foreign_mapped_port(&self, call: Call) -> bool {
        let Service::Tcp(port) = call.service else { return false };
        let target = SocketAddrV4::new(call.address, port);
        self.scope.mapped_ports != MappedPorts::Open
            && self.cell_ports.iter().any(|cell| cell.contains(target))
            && !self.scope.own_endpoints.contains(&(call.address.to_bits(), port))
    }
}

impl Denial {
    /// Whether a rule or a setting of the cluster causes it, which the program cannot know.
    pub fn is_by_rule(self) -> bool {
        !matches!(self, Self::Reserved | Self::Internal | Self::LinkLocal)
    }
}

/// The short form of the rule that would allow it.
impl fmt::Display for Call {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.service {
            Service::Tcp(port) => write!(out, "{}:{port}", self.address),
            Service::Udp(port) => write!(out, "{}:{port}/udp", self.address),
            Service::Icmp { .. } => write!(out, "{}/icmp", self.address),
        }
    }
}
