//! The routes and the proxy of the ingress, for people.

use std::collections::BTreeMap;

use capstan_model::{
    ids::NodeId,
    ingress::{
        PROXY,
        declared::{HOSTS, Route, RouteError, Site},
        is_proxy, routes,
        tcp::{self, TcpRoute, TcpRouteError},
        token_secret,
    },
    machine::{state::State, versions::V6},
    processes::lrp::{
        actual::{ActualKey, InstancePhase},
        desired::DesiredRecord,
    },
};
use capstan_types::{Image, cluster::IngressRoute};

use crate::context::Context;

/// Lists the HTTP and TCP routes of an LRP. Without the ingress, Diego's routes are for another router, and
/// are left out.
pub(crate) fn routes_of(state: &State, desired: &DesiredRecord) -> Vec<IngressRoute> {
    let has_sites = state.certificates.config().is_some() || desired.changeable.routes.contains_key(HOSTS);
    let sites =
        routes::of(&state.lrps, desired).filter(|_| has_sites).map(|route| to_wire(state, desired, route));
    sites.chain(tcp::of(state, desired).map(|route| tcp_to_wire(state, desired, route))).collect()
}

pub(crate) fn tcp_to_wire(
    state: &State,
    desired: &DesiredRecord,
    route: Result<TcpRoute, TcpRouteError>,
) -> IngressRoute {
    let mut shown = IngressRoute::default();
    shown.process_guid = desired.guid.to_string();
    match route {
        Err(error) => shown.problem = Some(error.to_string()),
        Ok(route) => {
            shown.tcp_port = Some(route.external_port);
            shown.url = Some(format!("tcp://*:{}", route.external_port));
            count_instances(state, desired, Some(route.container_port), &mut shown);
        }
    }
    shown
}

/// Sets the number of healthy instances behind a route, and whether the route falls back to unreachable nodes.
fn count_instances(state: &State, desired: &DesiredRecord, port: Option<u16>, shown: &mut IngressRoute) {
    // If no other instance serves, the proxies try those on unreachable nodes. These are not known to be healthy, and
    // are not counted.
    shown.uses_unreachable_nodes = state.lrps.last_resorts(&desired.guid).next().is_some();
    if !shown.uses_unreachable_nodes {
        shown.instances = routes::backends(&state.lrps, &desired.guid, port).len() as u64;
    }
}

/// Converts an HTTP route for the API. If the ingress cannot serve it, the result holds only the GUID and the problem.
pub(crate) fn to_wire(
    state: &State,
    desired: &DesiredRecord,
    route: Result<Route, RouteError>,
) -> IngressRoute {
    let mut wire_route = IngressRoute::default();
    wire_route.process_guid = desired.guid.to_string();
    match (route, state.certificates.config()) {
        (Err(error), _) => wire_route.problem = Some(error.to_string()),
        (Ok(route), None) => {
            wire_route.problem = Some(format!("{} needs capstan ingress enable", route.site));
        }
        (Ok(route), Some(config)) if config.ui_host == *route.site.host => {
            wire_route.problem = Some(RouteError::OfUi(route.site.host).to_string());
        }
        (Ok(route), Some(config)) => {
            let Site { host, path } = &route.site;
            wire_route.host = Some(host.to_string());
            wire_route.url = Some(config.origin(host) + path);
            wire_route.redirect = route.redirect.as_deref().map(str::to_owned);
            wire_route.allow = route.allow.iter().map(ToString::to_string).collect();
            count_instances(state, desired, route.port, &mut wire_route);
        }
    }
    wire_route
}

/// Returns why the ingress cannot serve: the proxy's LRP is missing, its token was revoked, or no instance is healthy.
/// `None` also if the ingress is disabled or the cluster is on hold.
pub(crate) fn proxy_problem(state: &State) -> Option<String> {
    if state.certificates.config().is_none() || state.is_held() {
        return None;
    }
    let Some(proxy) = state.lrps.desired(PROXY) else { return Some(format!("there is no LRP {PROXY}")) };
    let tokens = state.auth.tokens().filter(|token| &*token.caller == PROXY);
    let mut secrets = tokens.map(|token| token_secret(&token.id.to_string()));
    let has_valid_token =
        secrets.any(|secret| proxy.definition.secrets.values().any(|name| name.as_str() == secret));
    if !has_valid_token {
        return Some(format!("the token of {PROXY} was revoked"));
    }
    let mut records = state.lrps.groups_of(&proxy.guid).flat_map(|(_, group)| group.records());
    let is_healthy = records.any(|(_, actual)| actual.is_running());
    if is_healthy { None } else { Some(format!("no instance of {PROXY} is healthy")) }
}

/// Whether the ingress proxies are containers with a network of their own, although the cluster version lets them share
/// the network of their machines. Running `ingress enable` again would switch them over.
pub(crate) fn are_proxies_relayed(state: &State) -> bool {
    let proxy = state.lrps.desired(PROXY).filter(|proxy| is_proxy(state, &proxy.guid) && state.allows(V6));
    proxy.is_some_and(|proxy| {
        // A container with sockets shares the network of its machine.
        Image::from_rootfs(&proxy.definition.rootfs).is_some()
            && proxy.definition.sandbox.to_extras().sockets.is_empty()
    })
}

/// Maps the name of each machine that should run a proxy, but is down or cannot start it, to its address.
pub(crate) fn dead_proxies(state: &State) -> BTreeMap<String, String> {
    let proxy = state.lrps.desired(PROXY).filter(|proxy| is_proxy(state, &proxy.guid) && !state.is_held());
    let Some(proxy) = proxy else { return BTreeMap::new() };
    let name_and_address_if_dead = |node: NodeId| {
        if !state.is_known(node) {
            return None;
        }
        let record = state.record(node)?;
        // The index of a proxy is the id of its node.
        let group = state.lrps.group(&ActualKey::new(&proxy.guid, u32::try_from(node.0).ok()?));
        let instance = group.and_then(|group| group.instance.as_ref());
        let is_stuck = instance.is_none_or(|actual| match &actual.phase {
            InstancePhase::Crashed => true,
            InstancePhase::Unclaimed { placement_error } => !placement_error.is_empty(),
            InstancePhase::Claimed { .. } | InstancePhase::Running { .. } => false,
        });
        let is_dead = match state.lrps.cell_on(node) {
            Some(cell) => cell.silent || is_stuck,
            None => record.lost,
        };
        // The address of a worker has no port.
        let address = record.http_address.rsplit_once(':').map_or(&*record.peer_address, |(host, _)| host);
        is_dead.then(|| (state.name(node).to_string(), address.trim_matches(['[', ']']).to_owned()))
    };
    state.matching(proxy.definition.selector()).filter_map(name_and_address_if_dead).collect()
}

/// Returns the names of the machines whose proxy runs, but has not polled this node for its configuration lately.
pub(crate) fn machines_with_stale_proxies(api: &Context, state: &State) -> Vec<String> {
    let Some(proxy) = state.lrps.desired(PROXY) else { return Vec::new() };
    let groups = state.lrps.groups_of(&proxy.guid);
    let running = groups.filter(|(_, group)| group.records().any(|(_, actual)| actual.is_running()));
    let unheard = running.filter(|(key, _)| api.proxy_polls.is_stale(key.index));
    // The index of a proxy is the id of its node.
    unheard.map(|(key, _)| state.name(NodeId(key.index.into())).to_string()).collect()
}
