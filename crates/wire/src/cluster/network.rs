//! What of a cluster's traffic is not private.

use serde::{Deserialize, Serialize};

use super::Waiting;

/// The body of `GET /cluster/v1/network`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct NetworkReport {
    /// Whether containers refuse callers from their networks that use no TLS.
    pub refuses_plain_tunnels: bool,
    /// The nodes whose tasks, steps or binary still need tunnels without TLS, by name.
    pub plain_nodes: Vec<String>,
    /// The exceptions of the LRPs that the caller may read, ordered by LRP.
    pub exposures: Vec<Exposure>,
}

/// A way in which the traffic of an LRP is unencrypted or unfiltered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Exposure {
    /// The LRP.
    pub process_guid: String,
    /// By its manifest: `mapped_port`, `fixed_port` or `host_network`. Until a restart of its instances: `plain_tunnel`,
    /// `plain_ingress` or `no_filter`.
    pub kind: String,
    /// The ports of the container for `mapped_port`, and those of the node for `fixed_port`.
    pub ports: Vec<String>,
    /// The indexes of the instances that need a restart.
    pub instances: Vec<u32>,
    /// One sentence for people.
    pub meaning: String,
}

/// The facts about the network for `capstan cluster doctor`. Each is absent if there is no such case.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct NetworkHealth {
    /// LRPs with instances whose tunnels or ingress have no TLS until their restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_clear: Option<Waiting>,
    /// LRPs with instances that ignore the egress rules which apply to them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfiltered: Option<Waiting>,
    /// LRPs with fields of Diego that only wait for the setting `diego_fields`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignored_fields: Option<Waiting>,
    /// Sites whose `allow` covers a node that runs containers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sites_open_to_nodes: Option<Waiting>,
    /// Nodes whose tasks, steps or binary still need tunnels without TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plain_nodes: Option<Waiting>,
}

/// A field of a manifest that has no effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct UnenforcedField {
    /// Its name.
    pub field: String,
    /// Why, and what would change that.
    pub reason: String,
}
