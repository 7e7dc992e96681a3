//! Combines the routes of all LRPs: where the requests for each site go, and who may send them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{
    declared::{HOSTS, Route, Site},
    routes::{self, Backend},
    tcp,
};
use crate::{machine::state::State, processes::lrp::desired::DesiredRecord};

/// No visitor has the address of a broadcast.
const NOBODY: &str = "255.255.255.255/32";

/// Instances by the port of their containers, and by whether they speak HTTP/2. A proxy calls each group in its own way.
pub type BackendGroups = BTreeMap<(Option<u16>, bool), Vec<Backend>>;

/// The entries of all LRPs for one site.
#[derive(Debug, Default)]
pub struct SiteTarget {
    pub backends: BackendGroups,
    /// Lists of networks. A visitor must be in each.
    pub allow: BTreeSet<Vec<String>>,
    pub redirect: Option<String>,
}

/// The routed sites, each with its target.
#[derive(Debug)]
pub struct Sites(BTreeMap<Site, SiteTarget>);

impl Sites {
    /// Merges the valid routes of all LRPs into one target for each site. A route to the host of the web UI counts as
    /// invalid.
    pub fn of(state: &State) -> Self {
        let ui_host = state.certificates.config().map_or("", |config| &config.ui_host);
        let mut sites = BTreeMap::<Site, SiteTarget>::new();
        let mut domain_by_host = BTreeMap::new();
        let mut lrps_with_invalid_route = BTreeMap::new();
        for (desired, route) in routes::all(&state.lrps) {
            let Some(route) = route.ok().filter(|route| *route.site.host != *ui_host) else {
                lrps_with_invalid_route.insert(&desired.guid, desired);
                continue;
            };
            domain_by_host.insert(route.site.host.clone(), &desired.definition.domain);
            let backends = routes::backends(&state.lrps, &desired.guid, route.port);
            let Route { site, port, is_http2, allow, redirect, .. } = route;
            let target = sites.entry(site).or_default();
            target.backends.entry((port, is_http2)).or_default().extend(backends);
            if !allow.is_empty() {
                target.allow.insert(allow.iter().map(ToString::to_string).collect());
            }
            // The first redirect wins.
            target.redirect = target.redirect.take().or(redirect.as_deref().map(str::to_owned));
        }

        // Close the site of a wrong entry with `allow`. Otherwise a shorter prefix would serve its path to everybody.
        for desired in lrps_with_invalid_route.into_values() {
            let is_own = |site: &Site| domain_by_host.get(&site.host) == Some(&&desired.definition.domain);
            for site in restricted_sites(desired).filter(is_own) {
                let target = sites.entry(site).or_default();
                if target.allow.is_empty() {
                    target.allow.insert(vec![NOBODY.to_owned()]);
                }
            }
        }
        Self(sites)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Site, &SiteTarget)> {
        self.0.iter()
    }

    /// Returns the allow lists that apply to a site. A site without lists of its own inherits them from the site of
    /// the same host with the longest path prefix that has any.
    pub fn allow_lists(&self, site: &Site) -> Vec<&Vec<String>> {
        // Sites are sorted by host and path, so a backward scan finds longer prefixes first.
        let of_host = self.0.range(..=site).rev().take_while(|(other, _)| other.host == site.host);
        let mut above =
            of_host.filter(|(other, target)| site.is_below(&other.path) && !target.allow.is_empty());
        above.next().map(|(_, target)| target.allow.iter().collect()).unwrap_or_default()
    }

    /// Whether some visitors are refused.
    pub fn is_restricted(&self, site: &Site) -> bool {
        let is_listed = |list: &[String], range: &str| list.iter().any(|listed| listed == range);
        let admits_all = |list: &Vec<String>| is_listed(list, "0.0.0.0/0") && is_listed(list, "::/0");
        !self.allow_lists(site).into_iter().all(admits_all)
    }
}

/// Returns the backends for each TCP port of the proxies. A configured port without a route gets one empty group.
pub fn tcp_targets(state: &State) -> BTreeMap<u16, BackendGroups> {
    let ports = state.certificates.config().into_iter().flat_map(|config| &config.tcp_ports);
    let is_http2 = false;
    let no_backends = || BackendGroups::from([((None, is_http2), Vec::new())]);
    let mut targets = BTreeMap::from_iter(ports.map(|port| (*port, no_backends())));
    for (desired, route) in tcp::all(state) {
        let Ok(route) = route else { continue };
        let port = Some(route.container_port);
        let group = targets.entry(route.external_port).or_default().entry((port, is_http2)).or_default();
        group.extend(routes::backends(&state.lrps, &desired.guid, port));
    }
    targets
}

/// Returns the sites of all entries in `routes.hosts` that have the key `allow`. It reads the raw JSON, so that
/// entries which are otherwise invalid count too.
fn restricted_sites(desired: &DesiredRecord) -> impl Iterator<Item = Site> {
    let entries =
        desired.changeable.routes.get(HOSTS).and_then(|json| serde_json::from_str::<Vec<Value>>(json).ok());
    let restricted = entries.unwrap_or_default().into_iter().filter(|entry| entry.get("allow").is_some());
    restricted.filter_map(|entry| entry["host"].as_str()?.parse().ok())
}
