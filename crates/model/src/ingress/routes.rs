//! The route table. A host belongs to the domain that named it first, for as long as one of its LRPs names it.
//!
//! Diego's API accepts a host of another domain. Such a claim waits behind the earlier ones, with a *rank* that its
//! LRP stores. Nearly all claims have the rank 0, which is not stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_types::short::DEFAULT_DOMAIN;
use imbl::OrdSet;

pub use super::declared::is_host_name;
use super::{
    declared::{self, HOSTS, Route, RouteError},
    tcp,
};
use crate::{
    machine::{rejection::Rejection, state::State, versions},
    processes::lrp::{
        Lrps, actual::ProxyPort, command::Apply, definition::Definition, desired::DesiredRecord, endpoints,
        guid::ProcessGuid,
    },
};

/// An index over the desired LRPs.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct HostClaims {
    /// By host and rank.
    claims: OrdSet<(Arc<str>, u64, ProcessGuid)>,
    /// The LRPs that declare a route, even a wrong one.
    routed: OrdSet<ProcessGuid>,
}

impl HostClaims {
    pub(crate) fn add(&mut self, desired: &DesiredRecord) {
        let has_tcp_routes = !tcp::declared(&desired.changeable.routes).is_empty();
        if has_tcp_routes || declared::all(&desired.changeable).next().is_some() {
            self.routed.insert(desired.guid.clone());
            self.claims.extend(ranks(desired).map(|(host, rank)| (host, rank, desired.guid.clone())));
        }
    }

    pub(crate) fn remove(&mut self, desired: &DesiredRecord) {
        if self.routed.remove(&desired.guid).is_some() {
            for (host, rank) in ranks(desired) {
                self.claims.remove(&(host, rank, desired.guid.clone()));
            }
        }
    }
}

/// The hosts and the TCP ports that an LRP claims, each with its rank.
fn ranks(desired: &DesiredRecord) -> impl Iterator<Item = (Arc<str>, u64)> {
    let hosts = declared::all(&desired.changeable).flatten().map(|route| route.site.host);
    let ports = tcp::declared(&desired.changeable.routes).into_iter().flatten();
    hosts.chain(ports.map(|route| tcp::claim(route.external_port))).map(|name| {
        let rank = desired.changeable.host_ranks.get(&name).copied().unwrap_or(0);
        (name, rank)
    })
}

/// Returns the LRPs that claim a host with their ranks, lowest rank first. The domain of the first LRP owns the host.
pub(super) fn claimants<'a>(
    lrps: &'a Lrps,
    host: &Arc<str>,
) -> impl DoubleEndedIterator<Item = (u64, &'a DesiredRecord)> + use<'a> {
    let first_key_of = |rank: u64| (host.clone(), rank, ProcessGuid::lowest());
    let claims = lrps.host_claims().claims.range(first_key_of(0)..first_key_of(u64::MAX));
    claims.filter_map(move |(_, rank, guid)| Some((*rank, &**lrps.desired(guid.as_str())?)))
}

/// Sets `has_route_options` of a new or changed LRP, which puts the options in its routes into effect. If its hosts
/// are unchanged, the flag keeps its value. So options from before cluster version 6 stay invalid until the hosts
/// change, because nobody has checked the right to use these hosts.
pub(crate) fn update_has_route_options(lrps: &Lrps, desired: &mut Arc<DesiredRecord>) {
    let routes = &desired.changeable.routes;
    let before = lrps.desired(desired.guid.as_str()).map(|before| &before.changeable);
    let has_options = match before.filter(|before| before.routes.get(HOSTS) == routes.get(HOSTS)) {
        Some(before) => before.has_route_options,
        None => declared::has_options(routes),
    };
    if has_options != desired.changeable.has_route_options {
        Arc::make_mut(desired).changeable.has_route_options = has_options;
    }
}

/// Sets the rank of each claim of an LRP that is about to be stored: its place in the queue for that host or TCP port.
/// A claim keeps its rank, shares that of its domain, or else goes to the end. Ports are ranked only with
/// `ranks_ports`, since cluster version 7.
pub(crate) fn rank(lrps: &Lrps, desired: &mut Arc<DesiredRecord>, ranks_ports: bool) {
    let is_same_domain = |other: &DesiredRecord| other.definition.domain == desired.definition.domain;
    let before = lrps.desired(desired.guid.as_str()).filter(|before| is_same_domain(before));
    let previous_ranks: BTreeMap<_, _> = before.into_iter().flat_map(|before| ranks(before)).collect();
    let is_port = |name: &str| name.starts_with(':');
    let rank_of = |host: &Arc<str>| {
        if let Some(rank) = previous_ranks.get(host) {
            return *rank;
        }
        let others = || claimants(lrps, host).filter(|(_, other)| other.guid != desired.guid);
        let can_share = !is_port(host) || &*desired.definition.domain != DEFAULT_DOMAIN;
        for (position, (rank, other)) in others().enumerate() {
            // Before cluster version 5, a waiting claim got the rank 0 too.
            let has_valid_rank = position == 0 || rank > 0;
            if can_share && is_same_domain(other) && has_valid_rank {
                return rank;
            }
        }
        others().next_back().map_or(0, |(last, _)| last + 1)
    };

    // The rank 0 is the default, and is not stored.
    let names = ranks(desired).map(|(name, _)| name).filter(|name| ranks_ports || !is_port(name));
    let ranked = names.map(|name| (name.clone(), rank_of(&name)));
    let ranked: BTreeMap<_, _> = ranked.filter(|(_, rank)| *rank > 0).collect();
    if ranked != desired.changeable.host_ranks {
        Arc::make_mut(desired).changeable.host_ranks = ranked;
    }
}

/// All routes, ordered by LRP.
pub fn all(lrps: &Lrps) -> impl Iterator<Item = (&DesiredRecord, Result<Route, RouteError>)> {
    routed(lrps).flat_map(move |desired| of(lrps, desired).map(move |route| (desired, route)))
}

/// The LRPs that declare a route of any kind.
pub(super) fn routed(lrps: &Lrps) -> impl Iterator<Item = &DesiredRecord> {
    lrps.host_claims().routed.iter().filter_map(move |guid| Some(&**lrps.desired(guid.as_str())?))
}

/// The routes of one LRP. Those that the ingress leaves out are errors.
pub fn of(lrps: &Lrps, desired: &DesiredRecord) -> impl Iterator<Item = Result<Route, RouteError>> {
    declared::all(&desired.changeable)
        .map(move |route| check_route(lrps, &desired.guid, &desired.definition, route?))
}

/// The hosts of all routes.
pub fn hosts(state: &State) -> BTreeSet<String> {
    all(&state.lrps).filter_map(|(_, route)| Some(route.ok()?.site.host.to_string())).collect()
}

/// Refuses a route whose host belongs to another domain, or whose port the LRP lacks.
fn check_route(
    lrps: &Lrps,
    guid: &ProcessGuid,
    definition: &Definition,
    route: Route,
) -> Result<Route, RouteError> {
    // An LRP that moves to another domain loses its rank.
    let keeps_claim =
        |other: &DesiredRecord| other.guid != *guid || other.definition.domain == definition.domain;
    let owner = claimants(lrps, &route.site.host).find(|(_, other)| keeps_claim(other));
    if let Some((_, owner)) = owner.filter(|(_, owner)| owner.definition.domain != definition.domain) {
        let lrp = owner.guid.to_string();
        let domain = owner.definition.domain.clone();
        return Err(RouteError::Taken { host: route.site.host, lrp, domain });
    }

    // A route without a port needs a default: the first of `ports`, or the only published one.
    let published_ports: BTreeSet<u16> = definition
        .publish
        .iter()
        .filter(|published| published.is_endpoint())
        .map(|published| published.port)
        .collect();
    match route.port {
        _ if route.redirect.is_some() => Ok(route),
        None if definition.ports.is_empty() && published_ports.len() != 1 => {
            Err(RouteError::NoPort(route.site))
        }
        Some(port) if !definition.ports.contains(&port) && !published_ports.contains(&port) => {
            Err(RouteError::NoSuchPort(route.site, port))
        }
        _ => Ok(route),
    }
}

/// Refuses a manifest with a wrong entry in `routes.hosts`, or with a TCP port that it cannot get.
pub(crate) fn check(state: &State, apply: &Apply) -> Result<(), Rejection> {
    let lrps = &state.lrps;
    let Apply { guid, definition, changeable, .. } = apply;
    let check_entry = |route: Result<Route, RouteError>| {
        // Accept a wildcard host, as 0.3.0 did, because another proxy may serve it. The ingress reports it as left out.
        if matches!(route, Err(RouteError::Wildcard(_))) && state.allows(versions::V6) {
            return Ok(());
        }
        let Route { site, .. } = check_route(lrps, guid, definition, route?)?;
        if state.certificates.config().is_some_and(|config| config.ui_host == *site.host) {
            return Err(RouteError::OfUi(site.host));
        }
        // LRPs of one domain may share a site, except in the default domain, which unrelated applications have.
        if &*definition.domain != DEFAULT_DOMAIN {
            return Ok(());
        }
        let has_site = |lrp: &DesiredRecord| of(lrps, lrp).flatten().any(|route| route.site == site);
        let had_site_before = lrps.desired(guid.as_str()).is_some_and(|before| has_site(before));
        if had_site_before {
            return Ok(());
        }
        let other_lrp = claimants(lrps, &site.host).find(|(_, other)| has_site(other));
        match other_lrp {
            Some((_, other_lrp)) => Err(RouteError::Duplicate { site, lrp: other_lrp.guid.to_string() }),
            None => Ok(()),
        }
    };

    let json = changeable.routes.iter().filter_map(|routes| routes.get(HOSTS));
    let checked: Result<(), RouteError> = json
        .flat_map(|json| declared::read_as(HOSTS, json, state.allows(versions::V6)))
        .try_for_each(check_entry);
    let invalid = |reason: String| Rejection::InvalidRoute { guid: guid.clone(), reason };
    checked.map_err(|error| invalid(error.to_string()))?;
    let Some(routes) = &changeable.routes else { return Ok(()) };
    tcp::check(state, guid, definition, routes).map_err(|error| invalid(error.to_string()))
}

/// An instance as the proxies call it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// `ADDRESS:PORT`.
    pub address: String,
    /// `None` if they call it in clear.
    pub tls: Option<Arc<ProxyPort>>,
}

/// Returns the addresses at which the proxies reach a container port of an LRP; `None` stands for its first port. They
/// are those of the healthy instances, and of the stranded ones that serve as a last resort.
pub fn backends(lrps: &Lrps, guid: &ProcessGuid, port: Option<u16>) -> Vec<Backend> {
    let healthy = lrps.groups_of(guid).filter_map(|(key, _)| endpoints::listed(lrps, key));
    let stranded = endpoints::last_resorts(lrps, guid).map(|(_, instance)| instance);
    let is_wanted = |container_port: u16| port.is_none_or(|port| port == container_port);
    let backends = healthy.chain(stranded).filter_map(|endpoints::Instance { net, .. }| {
        // An instance that does not map this port is not a backend.
        let mapping = net.ports.iter().find(|mapping| is_wanted(mapping.container_port))?;
        // One port with TLS serves all ports of a container, and the server name selects one of them.
        let host_port = net.proxy_port.as_ref().map_or(mapping.host_port, |tls| tls.port);
        let host = &net.address;
        let is_ipv6 = host.contains(':');
        let address = if is_ipv6 { format!("[{host}]:{host_port}") } else { format!("{host}:{host_port}") };
        Some(Backend { address, tls: net.proxy_port.clone() })
    });
    backends.collect()
}
