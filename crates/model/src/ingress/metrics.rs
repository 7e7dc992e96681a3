//! What the manifest of the proxies, their routes and the servers agree on, so that the servers can measure each site.

use super::{PROXY, is_proxy};
use crate::machine::state::State;

/// The path of Traefik's metrics at a proxy's own port.
pub const PATH: &str = "/metrics";
/// A proxy with this variable serves them.
pub const VARIABLE: &str = "TRAEFIK_METRICS_PROMETHEUS_ADDROUTERSLABELS";
/// The upper bounds of the buckets of latency. They include Traefik's own four, which dashboards may name.
pub const LATENCY_BOUNDS_MS: [u32; 17] =
    [5, 10, 25, 50, 100, 200, 300, 500, 800, 1_000, 1_200, 1_500, 2_000, 3_000, 5_000, 10_000, 30_000];

/// Whether the proxies count the requests of each site. Those that 0.5.0 has started do not.
pub fn are_measured(state: &State) -> bool {
    let proxy = state.lrps.desired(PROXY).filter(|proxy| is_proxy(state, &proxy.guid));
    proxy.is_some_and(|proxy| proxy.definition.env.iter().any(|variable| &*variable.name == VARIABLE))
}

/// The site in the name of a Traefik router. A site has up to four routers, for visitors with and without a load
/// balancer.
pub fn site_of_router(name: &str) -> Option<&str> {
    let name = name.strip_prefix("offloaded-").unwrap_or(name);
    name.strip_prefix("forwarded-").unwrap_or(name).strip_prefix("site-")
}
