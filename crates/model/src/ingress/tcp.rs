//! TCP routes: from a port of the proxies to a port of an LRP's instances, from `routes.hosts` or Diego's `routes.tcp-router`.
//!
//! A port belongs to a domain as a [host](super::routes) does. An LRP in a project also needs the right to it. Released
//! APIs store any JSON in `tcp-router`, which may be meant for another router.

use std::{collections::BTreeMap, sync::Arc};

use capstan_types::short::DEFAULT_DOMAIN;
use serde::Deserialize;
use serde_json::Value;

use super::{
    declared::excerpt,
    port_entries::{self, PortEntry},
    routes,
};
use crate::{
    auth::projects::{ObjectKind, Projects},
    machine::state::State,
    processes::lrp::{
        definition::Definition, desired::DesiredRecord, guid::ProcessGuid, network_policy::NO_PROJECT,
    },
};

pub const TCP_ROUTER: &str = "tcp-router";
/// The most ports of the ingress for TCP routes.
pub const TCP_PORTS_MAX: usize = 200;

/// A route in the form of `routes.tcp-router`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct TcpRoute {
    pub external_port: u16,
    pub container_port: u16,
}

/// Why the ingress leaves a TCP route out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TcpRouteError {
    #[error("routes.tcp-router has {0}: write a list of {{external_port: PORT, container_port: PORT}}")]
    Form(String),
    #[error(
        "the ingress has no TCP port {0}: run capstan ingress set --tcp-port {0}, and repeat the option for its other ports"
    )]
    NotListed(u16),
    #[error("the ingress serves its sites at the port {0}: choose another port for the TCP route")]
    OfSites(u16),
    #[error(
        "project {project} has no right to the TCP port {port}: an admin can add it to capstan project set {project} --tcp-ports"
    )]
    NoRight { port: u16, project: String },
    #[error("the TCP port {port} belongs to project {project}: choose another port")]
    OfProject { port: u16, project: String },
    #[error("the TCP port {port} belongs to the LRP {lrp}: remove it there, or choose another port")]
    Taken { port: u16, lrp: String },
    #[error("the TCP port {0} leads to the port {1}, which the LRP does not have: add it to ports")]
    NoSuchPort(u16, u16),
}

/// The routes that an LRP declares. A wrong entry spoils no other.
pub fn declared(routes: &BTreeMap<Arc<str>, Arc<str>>) -> Vec<Result<TcpRoute, TcpRouteError>> {
    in_hosts(routes).map(Ok).chain(in_tcp_router(routes)).collect()
}

fn in_hosts(routes: &BTreeMap<Arc<str>, Arc<str>>) -> impl Iterator<Item = TcpRoute> {
    port_entries::all(routes).into_iter().filter_map(|entry| match entry {
        PortEntry::Tcp { tcp, port } => Some(TcpRoute { external_port: tcp, container_port: port }),
        PortEntry::Open { .. } => None,
    })
}

fn in_tcp_router(routes: &BTreeMap<Arc<str>, Arc<str>>) -> Vec<Result<TcpRoute, TcpRouteError>> {
    let Some(json) = routes.get(TCP_ROUTER) else { return Vec::new() };
    let read = |entry: &Value| TcpRoute::deserialize(entry).map_err(|_| TcpRouteError::Form(excerpt(entry)));
    match serde_json::from_str(json).unwrap_or_default() {
        Value::Array(entries) => entries.iter().map(read).collect(),
        // Go writes an empty list as null.
        Value::Null => Vec::new(),
        other => vec![Err(TcpRouteError::Form(excerpt(&other)))],
    }
}

/// The name under which LRPs claim a port. No host has it.
pub(super) fn claim(port: u16) -> Arc<str> {
    format!(":{port}").into()
}

/// All routes, ordered by LRP.
pub fn all(state: &State) -> impl Iterator<Item = (&DesiredRecord, Result<TcpRoute, TcpRouteError>)> {
    routes::routed(&state.lrps).flat_map(|desired| of(state, desired).map(move |route| (desired, route)))
}

/// The TCP routes of one LRP. While the ingress has no TCP ports, those in `tcp-router` are for another router.
pub fn of(state: &State, desired: &DesiredRecord) -> impl Iterator<Item = Result<TcpRoute, TcpRouteError>> {
    let has_ports = state.certificates.config().is_some_and(|config| !config.tcp_ports.is_empty());
    let routes = &desired.changeable.routes;
    let diego_routes = if has_ports { in_tcp_router(routes) } else { Vec::new() };
    let routes = in_hosts(routes).map(Ok).chain(diego_routes);
    routes.map(|route| {
        check_route(state, &state.auth.policy().projects, &desired.guid, &desired.definition, route?)
    })
}

/// Returns each LRP and TCP port of the ingress that the LRP could not use if the cluster had these `projects`.
pub fn ports_lost_under<'a>(
    state: &'a State,
    projects: &'a Projects,
) -> impl Iterator<Item = (&'a ProcessGuid, u16)> {
    all(state).filter_map(|(desired, route)| {
        let route = route.ok()?;
        let port = route.external_port;
        let is_lost = check_route(state, projects, &desired.guid, &desired.definition, route).is_err();
        is_lost.then_some((&desired.guid, port))
    })
}

/// Refuses a manifest whose route to a TCP port of the ingress would be left out. It accepts a route to any other port,
/// which may be meant for another router.
pub(super) fn check(
    state: &State,
    guid: &ProcessGuid,
    definition: &Definition,
    routes: &BTreeMap<Arc<str>, Arc<str>>,
) -> Result<(), TcpRouteError> {
    for route in declared(routes).into_iter().flatten() {
        match check_route(state, &state.auth.policy().projects, guid, definition, route) {
            Ok(_) | Err(TcpRouteError::NotListed(_) | TcpRouteError::OfSites(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Refuses a route unless the ingress has its port, the LRP may use that, and the container has the target port.
fn check_route(
    state: &State,
    projects: &Projects,
    guid: &ProcessGuid,
    definition: &Definition,
    route: TcpRoute,
) -> Result<TcpRoute, TcpRouteError> {
    let port = route.external_port;
    let config = state.certificates.config();
    if config.is_some_and(|config| [config.http_port, config.https_port].contains(&port)) {
        return Err(TcpRouteError::OfSites(port));
    }
    if !config.is_some_and(|config| config.tcp_ports.contains(&port)) {
        return Err(TcpRouteError::NotListed(port));
    }

    let port_project = projects.with_tcp_port(port).unwrap_or(NO_PROJECT);
    let project_of =
        |guid: &ProcessGuid| projects.owner(&ObjectKind::Lrp.named(guid.as_str())).unwrap_or(NO_PROJECT);
    let has_right = |guid: &ProcessGuid| project_of(guid) == port_project;
    if !has_right(guid) {
        return Err(match project_of(guid) {
            NO_PROJECT => TcpRouteError::OfProject { port, project: port_project.to_owned() },
            project => TcpRouteError::NoRight { port, project: project.to_owned() },
        });
    }

    // LRPs of one domain may share a port, except in the default domain, which unrelated applications have.
    let may_share_port = |other: &DesiredRecord| {
        let shares_domain =
            other.definition.domain == definition.domain && &*definition.domain != DEFAULT_DOMAIN;
        other.guid == *guid || shares_domain
    };
    let owner =
        routes::claimants(&state.lrps, &claim(port)).map(|(_, lrp)| lrp).find(|lrp| has_right(&lrp.guid));
    if let Some(owner) = owner.filter(|owner| !may_share_port(owner)) {
        return Err(TcpRouteError::Taken { port, lrp: owner.guid.to_string() });
    }

    let is_published = definition
        .publish
        .iter()
        .any(|published| published.is_endpoint() && published.port == route.container_port);
    if !is_published && !definition.ports.contains(&route.container_port) {
        return Err(TcpRouteError::NoSuchPort(port, route.container_port));
    }
    Ok(route)
}
