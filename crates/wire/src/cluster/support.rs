//! The release of a restored cluster, and the part of a support bundle that one node provides.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ClusterStatus, SettingEntry};
use crate::spin_cycle::UtcTime;

/// The response to `POST /cluster/v1/release`, which lets a cluster that was restored from a backup run work again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ClusterRelease {
    /// The ids of the nodes that take work now, ascending.
    pub nodes: Vec<u64>,
}

/// The response to `GET /cluster/v1/bundle`. No field has variables, args, environments, output or tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NodeBundle {
    /// The version of the node's binary, such as `0.2.0`.
    pub program: String,
    /// When the node responded, by its own clock.
    pub time: UtcTime,
    /// The cluster as the node sees it, with its members, its versions and the readiness of the node.
    pub status: ClusterStatus,
    /// The settings of the cluster.
    pub settings: Vec<SettingEntry>,
    /// The configuration of the node, without passwords and tokens.
    pub configuration: Value,
    /// The metrics of the node, in the text format of Prometheus.
    pub metrics: String,
    /// The newest lines of the node's log, at most 4 MiB.
    pub log: String,
}
