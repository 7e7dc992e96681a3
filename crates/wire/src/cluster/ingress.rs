//! The routes of the ingress.

use serde::{Deserialize, Serialize};

/// One element of the body of `GET /cluster/v1/ingress/routes`, which is ordered by LRP.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct IngressRoute {
    /// The LRP that declares it.
    pub process_guid: String,
    /// The host name; null if the ingress leaves the route out.
    pub host: Option<String>,
    /// The URL, with the path prefix; null in the same case.
    pub url: Option<String>,
    /// The port of the proxies for a TCP route, which has no host; absent for HTTP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp_port: Option<u16>,
    /// The number of healthy instances that take its requests.
    pub instances: u64,
    /// Whether its requests still go to instances on unreachable nodes, because it has no others; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_unreachable_nodes: bool,
    /// The host to which it redirects; absent if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<String>,
    /// The networks of its `allow`; absent without one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// Whether its own `allow` or that of a shorter prefix refuses some visitors. Only the list of all routes has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restricted: bool,
    /// Why the ingress leaves it out; null if it does not.
    pub problem: Option<String>,
}
