//! The entries of `routes.hosts` that concern a port and name no host. There they follow releases and rollbacks.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::declared::HOSTS;

/// They need cluster version 7.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub enum PortEntry {
    /// A route from the port `tcp` of the proxies to the port `port` of the container.
    Tcp { tcp: u16, port: u16 },
    /// A port of the container whose mapped port stays open to everybody, although it has a route.
    Open { open: u16 },
}

impl PortEntry {
    pub fn read(entry: &Value) -> Option<Self> {
        Self::deserialize(entry).ok()
    }
}

pub fn all(routes: &BTreeMap<Arc<str>, Arc<str>>) -> Vec<PortEntry> {
    let entries: Option<Vec<Value>> = routes.get(HOSTS).and_then(|json| serde_json::from_str(json).ok());
    entries.iter().flatten().filter_map(PortEntry::read).collect()
}
