//! The decisions of the cluster that apply to running containers at once.
//!
//! Each node writes them to a file, which its launchers read. Launchers outlive upgrades, so these types may only gain
//! fields with defaults. Addresses are IPv4, as numbers.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddrV4,
    str::FromStr,
    sync::Arc,
};

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The scope of work that belongs to no project.
pub const NO_PROJECT: &str = "";

/// The policy for the containers of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkPolicy {
    /// Whether every caller of a tunnel port can use TLS, and so has to.
    pub refuses_plain_tunnels: bool,
    /// Empty unless a scope closes mapped ports, or logs their use.
    pub cell_ports: Vec<CellPorts>,
    /// By project, and for [`NO_PROJECT`].
    pub scopes: BTreeMap<Arc<str>, ScopePolicy>,
    /// By the guid of each LRP and task on the node.
    pub units: BTreeMap<Arc<str>, UnitPolicy>,
}

/// The policy for the work of one project, or for all that belongs to none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScopePolicy {
    /// Rules in their short form, one of which each outgoing call needs. `None` allows all.
    pub ceiling: Option<Vec<String>>,
    pub enforces_diego_fields: bool,
    pub mapped_ports: MappedPorts,
    /// The mapped ports of its own instances. Empty while all are open.
    pub own_endpoints: BTreeSet<(u32, u16)>,
}

/// The policy for one LRP or task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnitPolicy {
    /// Its key in [`NetworkPolicy::scopes`].
    pub project: Arc<str>,
    /// The ports of its containers that only the ingress may reach.
    pub closed_ports: BTreeSet<u16>,
}

/// The ports from which a cell maps those of its instances, at each of its addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CellPorts {
    pub addresses: Vec<u32>,
    pub first: u16,
    pub last: u16,
    /// The fixed ports among them, which stay open.
    pub fixed: Vec<u16>,
}

/// Whether containers reach the mapped ports of other projects. Each variant is stricter than the one before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub enum MappedPorts {
    #[default]
    #[display("open")]
    Open,
    /// They do, and their output names each such port.
    #[display("logged")]
    Logged,
    #[display("closed")]
    Closed,
}

impl ScopePolicy {
    /// Whether a container needs a filter for this policy.
    pub fn restricts(&self, has_diego_rules: bool) -> bool {
        let enforces_diego_rules = self.enforces_diego_fields && has_diego_rules;
        self.ceiling.is_some() || self.mapped_ports == MappedPorts::Closed || enforces_diego_rules
    }
}

impl CellPorts {
    /// Whether `target` is in this cell's range of mapped ports. The fixed ports in that range do not count, because
    /// they stay open.
    pub fn contains(&self, target: SocketAddrV4) -> bool {
        (self.first..=self.last).contains(&target.port())
            && self.addresses.contains(&target.ip().to_bits())
            && !self.fixed.contains(&target.port())
    }
}

impl MappedPorts {
    pub const NAMES: [&str; 3] = ["open", "logged", "closed"];
}

impl FromStr for MappedPorts {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        [Self::Open, Self::Logged, Self::Closed].into_iter().find(|mode| mode.to_string() == text).ok_or(())
    }
}
