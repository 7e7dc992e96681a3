//! The healthy instances of LRPs, by name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The healthy instances under all names: the body of `GET /cluster/v1/endpoints`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EndpointLists {
    /// Identifies this version of the lists. `after` with this value waits for the next one.
    pub index: u64,
    /// The seconds since the node last heard from a leader, if it has none now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_for: Option<u64>,
    /// The endpoints by name. A name without healthy instances has an empty list.
    pub names: BTreeMap<String, Vec<Endpoint>>,
}

/// The healthy instances under a name: the body of `GET /cluster/v1/endpoints/{service}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EndpointList {
    /// Identifies this version of the list. `after` with this value waits for the next one.
    pub index: u64,
    /// The seconds since the node last heard from a leader, if it has none now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_for: Option<u64>,
    /// One for each instance and port.
    pub endpoints: Vec<Endpoint>,
}

/// A port of a healthy instance.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Endpoint {
    /// The guid of the LRP.
    pub process_guid: String,
    /// The instance's index.
    pub instance: u32,
    /// The address of its cell.
    pub address: String,
    /// The port of the cell that is forwarded to the instance.
    pub port: u16,
    /// The port in the manifest.
    #[serde(rename = "for")]
    pub container_port: u16,
    /// The zone of its cell.
    pub zone: String,
}

impl Endpoint {
    /// The endpoint as in a URL: `10.0.0.11:61003`, or `[fd00::11]:61003`.
    pub fn authority(&self) -> String {
        let Self { address, port, .. } = self;
        if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_address_has_brackets_before_its_port() {
        for (address, expected) in [("10.0.0.11", "10.0.0.11:80"), ("fd00::11", "[fd00::11]:80")] {
            let endpoint = Endpoint {
                process_guid: "web".to_owned(),
                instance: 0,
                address: address.to_owned(),
                port: 80,
                container_port: 8080,
                zone: "a".to_owned(),
            };
            assert_eq!(endpoint.authority(), expected);
        }
    }
}
